"""The fork server needs no extra that the chain does not use."""

import subprocess
import sys

import pytest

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
