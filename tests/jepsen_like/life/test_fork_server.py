"""The fork server needs no extra that the chain does not use, and exits with its client."""

import json
import subprocess
import sys

import pytest

from benchmarks.support.processes import spawn, wait_or_kill
from tests.waiting import HANG_GUARD_S

PROGRAM = """
import sys
sys.modules.update(dict.fromkeys(["yaml", "dotenv", "jsonschema", "prometheus_client", "obstore"]))
from jepsen_like.life.programs import fork_server
fork_server.main()
print("paxos.cli.cluster.status" in sys.modules)
"""


@pytest.mark.slow
def test_server_without_optional_packages_preloads_the_other_modules():
    assert subprocess.check_output([sys.executable, "-c", PROGRAM], input=b"") == b"True\n"


@pytest.mark.slow
def test_server_whose_client_dies_during_a_request_kills_its_child_and_exits_quietly(tmp_path):
    (tmp_path / "idle.py").write_text(
        f"import signal; signal.alarm({2 * HANG_GUARD_S:.0f}); signal.pause()"
    )
    command = [sys.executable, "-m", "jepsen_like.life.programs.fork_server"]
    server = spawn(command, tmp_path / "log", stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    server.stdout.close()
    request = {"number": 0, "start": [["idle"], {"SHOP_CODE": str(tmp_path)}, []]}
    server.stdin.write(json.dumps(request).encode() + b"\n")
    server.stdin.close()
    # The server exits only after its children.
    assert (wait_or_kill(server, HANG_GUARD_S), (tmp_path / "log").read_text()) == (0, "")
