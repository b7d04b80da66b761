"""``paxos status --check`` while a disk hangs, but its node still responds."""

from __future__ import annotations

import threading
from dataclasses import replace
from functools import partial

import pytest
import trio

from paxos.operations import diagnostics
from tests.archive.clusters import add, create, running
from tests.cli.replicas import paxos
from tests.waiting import until


@pytest.mark.slow
async def test_check_fails_while_a_followers_fsync_does_not_return(tmp_path, monkeypatch):
    made = create(tmp_path / "c", replicas=3)
    made = replace(made, serving=replace(made.serving, sync="thread"))
    check = partial(trio.to_thread.run_sync, paxos, "status", "--check", "--config", str(made.path))
    async with running(made, None) as nodes:
        await add(nodes[0], "ann", 1)
        follower = next(each for each in nodes if not each.is_leader)
        writer, released = follower._writer, threading.Event()
        sync = writer._storage.sync
        monkeypatch.setattr(writer._storage, "sync", lambda: (released.wait(), sync()))
        try:
            await add(next(each for each in nodes if each is not follower), "ann", 2)
            await until(lambda: writer.sync_in_flight_s > 0.1)
            with monkeypatch.context() as patch:
                patch.setattr(diagnostics, "SYNC_HUNG_S", 0.1)
                seen = await check()
        finally:
            released.set()
        assert seen.exit_code == 1 and f"node {follower.id}: its disk hangs" in seen.stderr
        await until(lambda: not writer.sync_in_flight_s)
