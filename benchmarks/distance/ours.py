"""The bulk transfers to and from a cluster of one voter, with default settings."""

from __future__ import annotations

import json
import os
import subprocess
from contextlib import ExitStack
from functools import partial
from itertools import islice

import paxos
from benchmarks.distance import meter
from benchmarks.distance.bucket import serve_bucket
from benchmarks.distance.link import TIMEOUT_S, Link
from benchmarks.peers.ours import PAXOS, run_paxos
from benchmarks.support.children import HOST, Children, ClusterFailed, free_ports
from benchmarks.support.cluster import wait_until
from paxos import blocking, typed

VALUE_BYTES, SMALL_VALUE_BYTES = 100_000, 200
CONCURRENCY = 4


class Voter:
    """A ``paxos serve`` process."""

    def __init__(self, owned: Children, *options: str) -> None:
        self._owned = owned
        self.url = f"tcp://{HOST}:{free_ports(1)[0]}"
        self._command = [*PAXOS, "serve", "--data", "voter", "--url", self.url, *options]
        self.start()

    def start(self) -> None:
        """Start it, and wait until it serves."""
        self._process: subprocess.Popen[str] = self._owned.serve("voter", self._command)
        self.run("config", "put", "started", "yes", "--timeout", "60")

    def stop(self) -> None:
        """Kill it."""
        self._owned.end(self._process)

    def run(self, *argv: str) -> str:
        """Run a ``paxos`` command against it."""
        return run_paxos(self._owned.directory, *argv, "--endpoints", self.url)

    def fill(self, prefix: str, size: int) -> str:
        """Write incompressible values, and return the last key."""
        with blocking.open_client(self.url) as client:
            for number in range(size // VALUE_BYTES):
                client.config.put(key := f"{prefix}/{number}", os.urandom(VALUE_BYTES))
        return key


def measure_state(link: Link, owned: Children, megabytes: int) -> None:
    """Time a backup, a join, and the catch-up of a learner that was briefly offline."""
    voter = Voter(owned)
    key = voter.fill("state", megabytes * 10**6)
    with link.timing(f"backup, {megabytes} MB"):
        voter.run("backup", "state.backup")
    url = f"tcp://{HOST}:{free_ports(1)[0]}"

    def time_learner(row: str, last_key: str) -> None:
        with ExitStack() as stack, link.timing(row):
            data, peers = owned.directory / "learner", [voter.url, url]
            node = stack.enter_context(blocking.open_node(data=data, url=url, peers=peers))
            wait_until(TIMEOUT_S, lambda: node.client.config.get(last_key, level="local"), last_key)

    time_learner(f"join, {megabytes} MB", key)
    size = min(megabytes, 8) * 10**6  # within ``kept_bytes``
    time_learner(f"restart and catch-up, {size / 1e6:g} MB of log", voter.fill("log", size))


def measure_keys(link: Link, owned: Children, keys: int) -> None:
    """Time an import, an export, a watch of the same keys, and their restore from an archive."""
    archive = owned.directory / "archive"
    voter = Voter(owned, "--archive", str(archive))
    document = {f"k/{n:06}": os.urandom(SMALL_VALUE_BYTES // 2).hex() for n in range(keys)}
    (owned.directory / "in.json").write_text(json.dumps(document))
    with link.timing(f"import, {keys:,} keys"):
        slot = json.loads(voter.run("config", "import", "in.json", "--json"))["slot"]
    with link.timing(f"export, {keys:,} keys"):
        voter.run("config", "export", "--output", "out.json")
    with blocking.open_client(voter.url) as client, link.timing(f"watch replay, {keys:,} keys"):
        seen = {event.key for event in islice(client.config.watch("k/", after=1), keys)}
    if seen != document.keys():
        raise ClusterFailed("the watch missed keys")
    wait_until(TIMEOUT_S, lambda: paxos.open_history(archive).ranges[-1].last >= slot, "archive")
    voter.stop()
    with serve_bucket(archive) as bucket, link.timing(f"restore from S3, {keys:,} keys"):
        run_paxos(owned.directory, "restore", bucket, "restored", "--replicas", "1")


def measure_commands(link: Link, owned: Children, keys: int) -> None:
    """Time ``submit_many``, a worker, and the uploads of an edge that was offline."""
    voter = Voter(owned, "--machine", f"meter={meter.__name__}:machine")
    count, tasks, value = keys // 10, keys // 100, "x" * SMALL_VALUE_BYTES
    row = f"typed `submit_many`, {count:,} commands"
    with blocking.open_client(voter.url) as client, link.timing(row):
        typed.BlockingClient(client, "meter").submit_many([meter.Record(value)] * count)
    with blocking.open_client(voter.url) as client:
        handles = client.tasks.submit_many([meter.pause.call() for _ in range(tasks)])
        row = f"a worker with {CONCURRENCY} slots, {tasks} tasks of {meter.TASK_MS} ms"
        with ExitStack() as stack, link.timing(row):
            stack.enter_context(client.tasks.worker(meter.pause, concurrency=CONCURRENCY))
            handles[-1].result(timeout=TIMEOUT_S)
    open_edge = partial(
        blocking.open_edge, voter.url, owned.directory / "edge", site="s", scope=["s/"]
    )
    with open_edge() as edge:
        typed.BlockingClient(edge.client, "meter").send(meter.Record("")).result(timeout=TIMEOUT_S)
    for kind in ("puts", "commands"):
        voter.stop()
        with open_edge() as edge:
            readings = typed.BlockingClient(edge.client, "meter")
            for number in range(count):
                if kind == "puts":
                    edge.client.config.put(f"s/{number}", value)
                else:
                    readings.send(meter.Record(value))
        voter.start()
        with ExitStack() as stack, link.timing(f"an edge's upload, {count:,} {kind}"):
            local = stack.enter_context(open_edge()).client
            if kind == "puts":
                far = stack.enter_context(blocking.open_client(voter.url))
                next(iter(far.config.watch(f"s/{count - 1}", after=1)))
            else:
                typed.BlockingClient(local, "meter").send(meter.Record("")).result(
                    timeout=TIMEOUT_S
                )
