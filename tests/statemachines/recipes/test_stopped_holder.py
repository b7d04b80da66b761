"""A lock holder that is paused past its lease, and then resumes writing."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

import paxos.blocking
from tests.cli.replicas import replicas


class Holder:
    """The process of ``tests.statemachines.recipes.holder``."""

    def __init__(self, config: Path) -> None:
        command = [sys.executable, "-m", "tests.statemachines.recipes.holder", str(config)]
        self.process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )

    def begin(self) -> None:
        assert self.process.stdin is not None
        self.process.stdin.write("again\n")
        self.process.stdin.flush()

    def told(self) -> dict[str, Any]:
        assert self.process.stdout is not None
        line = self.process.stdout.readline()
        assert line, "the holder ended"
        told: dict[str, Any] = json.loads(line)
        return told


@contextmanager
def holder(config: Path) -> Iterator[Holder]:
    made = Holder(config)
    with made.process:
        try:
            yield made
        finally:
            made.process.kill()


@pytest.mark.parametrize(
    "times",
    [pytest.param(10, marks=pytest.mark.slow), pytest.param(200, marks=pytest.mark.nightly)],
)
def test_holder_paused_past_its_lease_is_fenced_once_another_has_the_lock(
    times: int, tmp_path: Path
) -> None:
    with (
        replicas(tmp_path / "cluster", count=1) as cluster,
        holder(cluster.config) as stopped,
        paxos.blocking.open_client(cluster.config) as client,
    ):
        cluster.start(1)
        client.config.put("it", "nobody's")
        for _ in range(times):
            stopped.begin()
            token = stopped.told()["token"]
            stopped.process.send_signal(signal.SIGSTOP)
            with client.lock("it", wait=60) as lock:
                assert lock.token > token
                # The token is no bound: it dates from joining the queue, when the other still held
                # the lock and may have had a write in flight.
                last_write = client.config.get("it").changed
                mine = client.config.transaction(lock.guard, put={"it": "mine"})
                assert mine.succeeded
                stopped.process.send_signal(signal.SIGCONT)
                told = stopped.told()
                assert told["written"] <= last_write
                assert not told["held"]
                entry = client.config.get("it")
                assert (entry.value, entry.changed) == ("mine", mine.revision)
