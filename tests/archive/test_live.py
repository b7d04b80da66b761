"""Real processes with the real delays, under kills, partitions, a wiped disk and an outage."""

from __future__ import annotations

import json
import random
import secrets
import shutil
import subprocess
import sys
import threading
import time
from collections import deque
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

import pytest

import paxos
from benchmarks.support.processes import kill, spawn
from paxos import typed
from paxos.archive.replay import Replay
from paxos.archive.sources import open_archive
from paxos.archive.timeline import Timeline
from paxos.input.quantities import timestamp_text
from tests.archive import bank
from tests.archive.clusters import restore, restored_money
from tests.archive.links import Link
from tests.archive.s3_server import BUCKET, point_at
from tests.cli.replicas import json_lines, replicas
from tests.cli.replicas import paxos as run_command
from tests.formation.deployment import Deployment, http_get

ROOT = Path(__file__).parents[2]
NAMES = "abc"
MACHINE = ("--machine", "bank=tests.archive.bank:machine")


class LiveRun(Deployment):
    """Three nodes with a proxy on each link, and a client that writes all the time."""

    def __init__(self, root: Path, archive: str, stack: ExitStack) -> None:
        super().__init__(root)
        self.archive = archive
        self.children: dict[str, subprocess.Popen[bytes]] = {}
        self.acknowledged: list[float] = []  # the time of each write, which adds 1 to ann
        self.links = {
            (a, b): stack.enter_context(closing(Link(self.port + NAMES.index(b))))
            for a in NAMES
            for b in NAMES.replace(a, "")
        }
        stack.callback(lambda: self.kill(list(self.children)))

    def environment(self, name, peers=None):
        return super().environment(name, peers) | {"PAXOS_ARCHIVE": self.archive}

    def start(self, names):
        for name in names:
            proxies = {
                self.urls[b]: f"tcp://127.0.0.1:{link.port}"
                for (a, b), link in self.links.items()
                if a == name
            }
            digests = self.root / f"{name}-{secrets.token_hex(4)}.digests"
            command = [sys.executable, "-m", "tests.archive.node_program", digests]
            self.children[name] = spawn(
                [*command, json.dumps(proxies)],
                self.root / f"{name}.log",
                append=True,
                env=self.environment(name),
                cwd=ROOT,
            )

    def kill(self, names):
        kill(*map(self.children.pop, names))

    def leader(self) -> str:
        def leads(name):
            status = self.status(name)
            return not isinstance(status, str) and status["role"] == "leader"

        return self.until(lambda: next(filter(leads, self.children), None))

    def isolate(self, name: str, is_cut: bool) -> None:
        for ends, link in self.links.items():
            if name in ends:
                link.cut(is_cut)

    def write_for(self, seconds: float) -> None:
        """Wait until a write is acknowledged that much later than now."""
        end = time.time() + seconds
        self.until(lambda: self.acknowledged and self.acknowledged[-1] > end)

    @contextmanager
    def load(self):
        stop = threading.Event()

        def write():
            urls = [self.urls[name] for name in NAMES]
            with paxos.blocking.open_client(urls, timeout=2) as client:
                accounts = typed.BlockingClient(client, "bank")
                while not stop.wait(0.01):  # a steady rate, not a wait for something
                    with suppress(paxos.RequestRefused, paxos.OutcomeUnknown):  # during a fault
                        balance = accounts.submit(bank.Add("ann", 1))
                        self.acknowledged += [time.time()] * (balance - len(self.acknowledged))

        thread = threading.Thread(target=write)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()

    def states(self) -> dict[int, list]:
        """Return the time, digest and accounts that the nodes noted after each slot."""
        states: dict[int, list] = {}
        for path in self.root.glob("*.digests"):
            for line in path.read_text().split("\n")[:-1]:
                slot, *state = json.loads(line)
                assert states.setdefault(slot, state) == state
        return states


@pytest.fixture(params=["directory", "s3"])
def archive(request, tmp_path, monkeypatch):
    """An archive's location, and a function that makes it unreachable or reachable again."""
    if request.param == "s3":
        with closing(Link(request.getfixturevalue("s3_port"))) as link:
            point_at(monkeypatch, link.port)
            yield f"s3://{BUCKET}/{secrets.token_hex(4)}", link.cut
        return

    def cut(is_cut: bool) -> None:
        (tmp_path / "next").symlink_to(tmp_path / ("file" if is_cut else "volume"))
        (tmp_path / "next").replace(tmp_path / "mount")

    (tmp_path / "volume").mkdir()
    (tmp_path / "file").touch()
    cut(False)
    yield str(tmp_path / "mount" / "shop"), cut


@pytest.mark.parametrize(
    ("rounds", "outage_s", "samples", "loss_s_max"),
    [
        pytest.param(1, 5, 5, None, marks=pytest.mark.slow, id="short"),
        # The bound on lost time holds only on a machine that keeps up, so this case runs alone.
        pytest.param(4, 60, 50, 5.0, marks=[pytest.mark.nightly, pytest.mark.alone], id="full"),
    ],
)
def test_archive_restores_random_times_after_faults(
    tmp_path, archive, rounds, outage_s, samples, loss_s_max
):
    location, cut_archive = archive
    with ExitStack() as stack:
        run = LiveRun(tmp_path, location, stack)
        run.start(NAMES)
        run.healthy(NAMES)
        with run.load():
            for _ in range(rounds):
                run.write_for(1)
                run.kill(leader := run.leader())
                run.write_for(1)
                run.start(leader)
                run.healthy(NAMES)
                run.isolate(leader := run.leader(), True)
                run.write_for(2)
                run.isolate(leader, False)
            run.kill(leader := run.leader())
            shutil.rmtree(tmp_path / leader)
            run.start(leader)
            run.healthy(NAMES)
            cut_archive(True)
            run.write_for(outage_s / 2)
            run.kill(leader := run.leader())
            run.start(leader)
            run.write_for(outage_s / 2)
            run.until(lambda: run.status(run.leader())["archive"]["error"])
            cut_archive(False)
            run.until(lambda: run.status(run.leader())["archive"]["lag_s"] < 2)
            # A snapshot is due after an amount of log, which a slow machine has not written yet.
            run.until(lambda: any(file.is_snapshot for file in open_archive(location).files))
            if loss_s_max:
                run.write_for(2 * loss_s_max)
                archived_at = run.acknowledged[-1] - loss_s_max
            else:
                archived_at = time.time()
                run.until(lambda: paxos.open_history(location).ranges[0].until > archived_at * 1e6)
            run.kill(NAMES)
        for name in NAMES:
            shutil.rmtree(tmp_path / name)

    required = sum(at < archived_at for at in run.acknowledged)
    assert restored_money(location, tmp_path / "end", *MACHINE)["ann"] >= required > 0
    whole, *rest = paxos.open_history(location).ranges
    # A snapshot of the last second may have arrived before its log.
    assert whole.first == 1 and all(each.since > archived_at * 1e6 for each in rest)
    assert whole.until > archived_at * 1e6
    assert any(file.is_snapshot for file in open_archive(location).files)
    states, seed = run.states(), secrets.randbits(32)
    print(f"seed {seed}")
    for at in random.Random(seed).sample(range(whole.since, whole.until), samples):
        slot = min(slot for slot, (batch_at, *_) in states.items() if (batch_at or 0) > at) - 1
        _, digest, money = states[slot]
        timeline, text = Timeline(open_archive(location)), timestamp_text(at)
        assert timeline.resolve(text) == slot
        replay = Replay(timeline, lambda: {"bank": bank.machine()}, slot)
        deque(replay.advance(slot), maxlen=0)
        assert replay.executor.digest().hex() == digest
        # A new cluster has no sessions, so its digest differs by design.
        assert restored_money(location, tmp_path / "r", "--until", text, *MACHINE) == money
        assert paxos.open_history(tmp_path / "r").ranges[-1].last == slot
        shutil.rmtree(tmp_path / "r")


@pytest.mark.slow
@pytest.mark.parametrize(
    "archive", ["directory", pytest.param("s3", marks=pytest.mark.gate)], indirect=True
)
def test_serve_shows_its_archive_and_a_restore_has_its_last_write(tmp_path, archive):
    location, _ = archive
    hosts = Deployment(tmp_path)
    hosts.peers, http = "a", hosts.port + 7
    try:
        hosts.start("a", "--archive", location, "--http", f"127.0.0.1:{http}")
        hosts.healthy("a")
        assert f"archive: {location}, lag " in hosts.run("a", "status")
        assert "has no archive" not in hosts.run("a", "doctor", status=None)
        assert json.loads(http_get(http, "/status.json")[1])["archive"]["location"] == location
        hosts.run("a", "config", "put", "last", "word")
        hosts.processes["a"].terminate()
        assert hosts.exit_status("a") == 0, hosts.log("a")
    finally:
        hosts.kill(list(hosts.processes))
    assert paxos.open_history(location).state("config") == {"last": "word"}
    result = restore(location, tmp_path / "r")
    assert result.exit_code == 0, result.output
    with paxos.blocking.open_node(tmp_path / "r" / "cluster.toml", 1) as node:
        assert node.client.config.get("last").value == "word"


@pytest.mark.slow
def test_secure_cluster_records_the_caller_and_is_restored_with_its_acl(tmp_path, monkeypatch):
    monkeypatch.setenv("PAXOS_ARCHIVE", archive := str(tmp_path / "archive"))
    with replicas(tmp_path / "c", "tcp", 1, "segments", "--secure") as cluster:
        cluster.start(1)
        for words in ("access grant admin administer", "config put key value"):
            result = cluster(*words.split())
            assert result.exit_code == 0, result.output
        assert cluster.end(1) == 0
    last = json_lines(run_command("inspect", archive, "--since", "1", "--json"))[-1]
    assert (last["machine"], last["caller"]) == ("config", "admin")
    result = restore(archive, tmp_path / "r")
    assert "tls://" in result.stdout and "restored these grants" in result.stdout
