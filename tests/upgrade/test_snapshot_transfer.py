"""Backups and joins over a long link, to and from the latest release."""

from __future__ import annotations

import os
import random
from contextlib import ExitStack
from pathlib import Path

import pytest
import trio
from trio.testing import trio_test

import paxos
from benchmarks.support.processes import kill, spawn
from jepsen_like.live.network import Link, LinkConditions
from jepsen_like.live.proxy import open_proxy
from paxos.testing.processes import free_base_port
from tests.golden import release
from tests.waiting import until

pytestmark = pytest.mark.slow

THIS_TREE = Path(paxos.__file__).parents[1]


@pytest.mark.parametrize("scheme", ["tcp", "ws"])
@pytest.mark.parametrize("sender", ["release", "tree"])
@trio_test
async def test_snapshot_crosses_releases(sender, scheme, unpacked, tmp_path):
    old = unpacked(release.LATEST)
    sending, receiving = (old, THIS_TREE) if sender == "release" else (THIS_TREE, old)
    values = {f"k{n}": os.urandom(100_000) for n in range(60)}

    def serve(code, name, *options):
        command = release.command("serve", "--data", str(tmp_path / name), *options)
        environment = release.environment(code) | {"PAXOS_KEPT_ENTRIES": "1"}
        process = spawn(command, tmp_path / f"{name}.log", env=environment)
        stack.callback(kill, process)
        return process

    async def run(code, *arguments):
        command = release.command(*arguments, "--endpoints", url, "--timeout", "60")
        await trio.run_process(command, env=release.environment(code))

    port = free_base_port(2)
    listen, learner_url = (f"{scheme}://127.0.0.1:{port + n}" for n in (0, 1))
    async with open_proxy({1: ("127.0.0.1", port)}, ["c1"], random.Random(0)) as proxy:
        url = "{}://{}:{}".format(scheme, *proxy.address("c1", 1))
        with ExitStack() as stack:
            # The release creates the cluster, so that it can run the feature level.
            founder = serve(old, "voter", "--url", url, "--listen", listen)
            async with paxos.open_client([url], timeout=60) as client:
                for key, value in values.items():
                    await client.config.put(key, value)
            kill(founder)
            serve(sending, "voter", "--url", url, "--listen", listen)
            await run(sending, "config", "put", "restarted", "yes")
            conditions = LinkConditions(delay_s=0.04, jitter_s=0.01)
            proxy.set_conditions([Link("c1", "n1"), Link("n1", "c1")], conditions)

            await run(receiving, "backup", str(tmp_path / "backup"))
            assert values.items() <= paxos.open_history(tmp_path / "backup").state("config").items()

            serve(receiving, "learner", "--url", learner_url, "--peers", f"{url},{learner_url}")
            log = (tmp_path / "learner.log").read_text
            await until(lambda: "snapshot_fetched" in log(), log)  # its digest has matched
