"""Below feature level 7, etcd's commands have the same results and effects as on release 0.5.0."""

from __future__ import annotations

import subprocess
import sys
from random import Random

import pytest

from jepsen_like.checkers.kv_commands import encode
from jepsen_like.checkers.kv_model import KvModel
from jepsen_like.sim.clients.kv_requests import RequestGenerator
from statemachines.edge_config.kv import types as kv
from tests.golden import release

REPLICA = """
import sys
from paxos.core.acl import Grant
from tests.statemachines.acl_cluster import AclCluster

grants = [Grant("alice", right, "", "a") for right in ("read", "write", "lease")]
cluster = AclCluster(*grants, feature=6)
for line in sys.stdin:
    for name in ("admin", "alice", "stranger"):
        print(name, cluster.attempt(name, "config", bytes.fromhex(line)))
    print(cluster.executor.digest().hex())
"""


@pytest.mark.slow
@pytest.mark.gate
def test_etcd_commands_at_feature_level_6_behave_as_in_release_0_5(tmp_path):
    requests = RequestGenerator(Random(0), KvModel())
    commands = [encode(requests.command()) for _ in range(200)]
    commands += [encode(kv.Put(b"k" * 5000, b"v" * 1_200_000)), commands[0][:-1], b"\x91\x02"]
    root = release.GOLDEN.parents[1]
    released, current = (
        subprocess.run(
            [sys.executable, "-c", REPLICA],
            env=release.environment(first) | {"PYTHONPATH": f"{first}:{root}"},
            input="".join(f"{command.hex()}\n" for command in commands),
            capture_output=True,
            text=True,
            check=True,
        ).stdout.splitlines()
        for first in (release.V0_5.unpack(tmp_path), root)
    )
    assert sum("unknown format" in line for line in released) > len(commands)
    assert current == released
