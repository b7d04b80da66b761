"""``paxos serve`` loads only what its node runs, because imports are most of a restart."""

import json
import subprocess
import sys

import pytest

from paxos import cluster
from paxos.cluster.machines import DEFAULT_MACHINES
from paxos.testing.processes import free_base_port
from tests.selection import ROOT

pytestmark = pytest.mark.slow

NEVER = (
    "paxos.archive.uploader",
    "paxos.development.startup",
    "paxos.edge",
    "paxos.embedding",
    "paxos.gateway",
    "paxos.monitoring.dashboard",
    "paxos.tasks",
    "rich",
    "statemachines.worker",
)
FORMATION = ("paxos.peer_node", "paxos.formation.rules", "paxos.operations")
CODE_CHECKS = ("paxos.cluster.code_checks", "paxos.replay.recorder", "statemachines.typed")
BUILT_INS = ("statemachines.edge_config", "statemachines.placement", "statemachines.task_log")

PROGRAM = """
import json, os, sys
from paxos.cli import lazy_commands, main

def report(_node):
    os.write(1, json.dumps(list(sys.modules)).encode())
    os._exit(0)

lazy_commands.load_command("paxos.cli.cluster.serve:serve")
sys.modules["paxos.cli.cluster.serve"]._print_ready = report
main()
"""


def list_loaded_modules(*arguments):
    command = [sys.executable, "-c", PROGRAM, "serve", *map(str, arguments)]
    return set(json.loads(subprocess.check_output(command, cwd=ROOT, timeout=60)))


def start_from_file(directory, machines):
    port = free_base_port(1)
    made = cluster.bootstrap_cluster(directory, replicas=1, base_port=port, machines=machines)
    return list_loaded_modules("--config", made.path, "--node", 1)


def test_node_with_built_in_machines_loads_no_checks_of_application_code(tmp_path):
    loaded = start_from_file(tmp_path, DEFAULT_MACHINES)
    assert loaded >= set(BUILT_INS)
    assert not loaded & {*NEVER, *FORMATION, *CODE_CHECKS}


def test_node_with_a_typed_machine_loads_no_built_in_one(tmp_path):
    loaded = start_from_file(tmp_path, {"stock": "benchmarks.support.inventory:machine"})
    assert loaded >= set(CODE_CHECKS)
    assert not loaded & {*NEVER, *FORMATION, *BUILT_INS}


def test_node_with_a_peer_list_loads_no_development_mode(tmp_path):
    url = f"tcp://127.0.0.1:{free_base_port(1)}"
    loaded = list_loaded_modules("--data", tmp_path / "data", "--url", url)
    assert loaded >= set(FORMATION)
    assert not loaded & {*NEVER, *CODE_CHECKS}
