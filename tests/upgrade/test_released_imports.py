"""Released import paths still work, wherever their names have moved.

The names are those of the release's manual and examples, and what one needs to handle the errors
that its manual names.
"""

from __future__ import annotations

from importlib import import_module

import pytest

import paxos

PUBLIC = """
    Answer Client ClusterFile ClusterFileInvalid CommandFailed ConfigurationInvalid Done Failed
    InvariantBroken MachineInvalid NoReplicaReachable Node Numbered Outcome OutcomeUnknown
    PaxosError Refused RequestFailed RequestRefused Stamp StateMachine StorageError TransportError
    Unknown Watchable memory_cluster node_status open_client open_local open_node serve
"""

MODULES = {
    "paxos.cluster": "load ClusterFile",
    "paxos.operations.changes": "Changes",
    "paxos.operations.live": "LiveCluster",
    "paxos.runtime.admin": "AdminDone AdminRefused",
    "paxos.runtime.client": """Answer Client NoReplicaReachable OutcomeUnknown RequestFailed
        RequestRefused node_status""",
    "paxos.testing.disk": "ModelDisk",
    "paxos.testing.state_machine_suite": "Exercise check_state_machine",
    "statemachines.edge_config": "EdgeConfig",
    "statemachines.edge_config_client": "EdgeConfigClient put_command",
    "statemachines.placement": "UNIT Curve Job Node Policy decimal explain",
    "statemachines.placement_assignment": "UnitCosts assign weighted_costs",
    "statemachines.placement_shares": "Split split_by_cost split_by_energy",
    "statemachines.task_handlers": "Handler Job Work in_executor in_thread",
    "statemachines.task_log": "TaskLog",
    "statemachines.task_log_answers": "decode_claim decode_get decode_register",
    "statemachines.task_log_client": "TaskLogClient",
    "statemachines.task_log_requests": "micro node_spec task_spec",
    "statemachines.task_outbox": "Done FileOutbox",
    "statemachines.task_pipelines": "DataReference Step edge_to_cloud execute execute_pipeline",
    "statemachines.task_worker": "TaskWorker",
}


def test_released_public_names_are_still_exported() -> None:
    assert set(PUBLIC.split()) <= set(paxos.__all__)
    assert all(getattr(paxos, name) is not None for name in PUBLIC.split())


@pytest.mark.parametrize("module", MODULES)
def test_released_import_paths_still_resolve(module: str) -> None:
    found = import_module(module)
    assert [name for name in MODULES[module].split() if not hasattr(found, name)] == []
