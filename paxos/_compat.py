"""Import paths of earlier releases, which keep working after their modules have moved.

An old path imports the same module object as the new one, so ``isinstance`` and monkeypatching work
across both. There is no deprecation warning, because some programs treat warnings as errors. Type
checkers cannot see import hooks, so the wheel contains a stub for each path (``hatch_build.py``).
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import FunctionType, ModuleType

ALIASES = {
    "paxos.client.outcomes": "paxos.errors",
    "paxos.core.acceptor": "paxos.core.consensus.acceptor",
    "paxos.core.ballot": "paxos.core.consensus.ballot",
    "paxos.core.learner": "paxos.core.consensus.learner",
    "paxos.core.proposer": "paxos.core.consensus.proposer",
    "paxos.core.quorum": "paxos.core.consensus.quorum",
    "paxos.core.records": "paxos.core.consensus.records",
    "paxos.core.rights": "paxos.core.acl",
    "paxos.core.value": "paxos.core.consensus.value",
    "paxos.doorbell": "paxos.net.poller",
    "paxos.edge.judging": "paxos.edge.conflicts",
    "paxos.fleet.checked_store": "paxos.fleet.validating_store",
    "paxos.fleet.fitting": "paxos.fleet.json_schema",
    "paxos.operations.plans": "paxos.operations.membership_plans",
    "paxos.runtime.admin": "paxos.client.admin.requests",
    "paxos.runtime.client": "paxos.client._legacy",
    "paxos.runtime.first_execution": "paxos.runtime.user_code.first_execution",
    "paxos.security.revoked": "paxos.security.revocation",
    "paxos.storage.past": "paxos.storage.rollback_detection",
    "paxos.testing.storage_benches": "paxos.testing.storage_fixtures",
    "statemachines.config_store": "statemachines.edge_config.json_client",
    "statemachines.edge_config_client": "statemachines.edge_config.client",
    "statemachines.edge_config_format": "statemachines.edge_config.format",
    "statemachines.edge_config_lease_requests": "statemachines.edge_config.lease_requests",
    "statemachines.machine_requests": "statemachines.common.requests",
    "statemachines.placement_assignment": "statemachines.placement.assignment",
    "statemachines.placement_shares": "statemachines.placement.load_split",
    "statemachines.snapshot_records": "statemachines.common.snapshot_records",
    "statemachines.task_handlers": "statemachines.worker.handlers",
    "statemachines.task_log_answers": "statemachines.task_log.responses",
    "statemachines.task_log_client": "statemachines.task_log.client",
    "statemachines.task_log_format": "statemachines.task_log.format",
    "statemachines.task_log_requests": "statemachines.task_log.requests",
    "statemachines.task_outbox": "statemachines.worker.outbox",
    "statemachines.task_pipelines": "statemachines.worker.pipelines",
    "statemachines.task_worker": "statemachines.worker.worker",
    "statemachines.task_worker_events": "statemachines.worker.events",
    "statemachines.typed.record_serializers": "statemachines.typed.codec.record_serializers",
    "statemachines.typed.serialization": "statemachines.typed.codec.serialization",
    # These were private, but their objects reach the user's code; see ``keep_qualified_names``.
    "statemachines.typed.cells": "statemachines.typed.store.cells",
    "statemachines.typed.encoding": "statemachines.typed.values.encoding",
    "statemachines.typed.idempotency": "statemachines.typed.requests.idempotency",
    "statemachines.typed.index": "statemachines.typed.indexes.index",
    "statemachines.typed.lazy_state": "statemachines.typed.store.lazy_state",
    "statemachines.typed.legacy": "statemachines.typed.older_formats.legacy",
    "statemachines.typed.ordered_sets": "statemachines.typed.codec.ordered_sets",
    "statemachines.typed.ranges": "statemachines.typed.values.ranges",
    "statemachines.typed.sorted_map": "statemachines.typed.values.sorted_map",
    "statemachines.typed.state": "statemachines.typed.values.state",
    "statemachines.typed.table": "statemachines.typed.store.table",
    "statemachines.typed.table_views": "statemachines.typed.store.table_views",
    "statemachines.typed.zones": "statemachines.typed.values.zones",
}
"""The current path for each old one. This project's own code must use the current paths."""


def keep_qualified_names(package: str) -> None:
    """Give the classes and functions of a package's moved modules their old ``__module__``.

    A command can store that name, as in ``str(type(state.orders))``, and its log must replay with
    the same result. A program's cache may also hold pickles, which two releases read in an upgrade.
    """
    for old, new in ALIASES.items():
        parent, _, name = old.rpartition(".")
        if parent == package:
            # ``typing`` and ``inspect`` expect a class's module to be imported.
            sys.modules[old] = module = import_module(new)
            setattr(sys.modules[package], name, module)
            for value in vars(module).values():
                if isinstance(value, type | FunctionType) and value.__module__ == new:
                    value.__module__ = old


class _AliasImporter:
    """A finder and loader for the paths in ``ALIASES``."""

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        return ModuleSpec(name, self) if name in ALIASES else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        # The import system returns what is in ``sys.modules`` after this call, not ``module``.
        sys.modules[module.__name__] = import_module(ALIASES[module.__name__])


sys.meta_path.append(_AliasImporter())
