"""Administrative tasks, scheduled through the same mechanism as faults."""

from __future__ import annotations

from functools import partial

from jepsen_like.sim.admin.admin_steps import ADMIN_TASKS
from jepsen_like.sim.faults.targets import ActiveFault, FaultInjector, HealCallback


def _enqueue_admin_task(kind: str, fault: ActiveFault) -> HealCallback | None:
    task, effect = ADMIN_TASKS[kind]
    admin = fault.context.administrator
    if admin is None:
        return None
    is_queued = admin.enqueue(partial(task, admin, fault.rng), partial(fault.count_effect, effect))
    fault.fault_record.target = "the administrator" if is_queued else ""
    return None


KINDS: dict[str, FaultInjector] = {kind: partial(_enqueue_admin_task, kind) for kind in ADMIN_TASKS}
