"""Released import paths still work, wherever their names have moved.

The names are those of the release's manual and examples, and what one needs to handle the errors
that its manual names. Every name that a released module listed in ``__all__`` counts too.
"""

from __future__ import annotations

import ast
import zipfile
from collections import defaultdict
from importlib import import_module

import pytest

import paxos
from tests.golden import release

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


def released_exports() -> dict[str, set[str]]:
    """Return every name that a module of any recorded wheel has in ``__all__``, by module."""
    exports = defaultdict(set)
    for recorded in release.RELEASES:
        with zipfile.ZipFile(recorded.wheel) as wheel:
            sources = {path: wheel.read(path) for path in wheel.namelist() if path.endswith(".py")}
        for path, source in sources.items():
            module = path.removesuffix(".py").removesuffix("/__init__").replace("/", ".")
            for node in ast.parse(source).body if b"__all__" in source else ():
                match node:
                    case (
                        ast.Assign(targets=[ast.Name("__all__")])
                        | ast.AnnAssign(target=ast.Name("__all__"))
                        | ast.AugAssign(target=ast.Name("__all__"))
                    ):
                        exports[module].update(ast.literal_eval(node.value))
    return exports


@pytest.mark.slow
@pytest.mark.gate
def test_every_name_in_a_released_export_list_is_still_exported() -> None:
    exports = released_exports()
    assert "holds" in exports["statemachines.edge_config"]
    missing = set()
    for module_name, names in exports.items():
        module = import_module(module_name)
        exported = {name for name in getattr(module, "__all__", names) if hasattr(module, name)}
        missing |= {f"{module_name}:{name}" for name in names - exported}
    assert not missing
