"""Administrative tasks, scheduled through the same mechanism as faults."""

from __future__ import annotations

from functools import partial

from jepsen_like.sim.admin_steps import TASKS
from jepsen_like.sim.faults.targets import Begin, Strike, Undo


def _begin(kind: str, strike: Strike) -> Undo | None:
    task, effect = TASKS[kind]
    admin = strike.site.administrator
    if admin is None:
        return None
    taken = admin.take(partial(task, admin, strike.rng), partial(strike.effect, effect))
    strike.episode.target = "the administrator" if taken else ""
    return None


KINDS: dict[str, Begin] = {kind: partial(_begin, kind) for kind in TASKS}
