"""Real ``paxos serve`` processes with a peer list, and a writer whose history is checked."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import Any, TypeVar

import trio

import paxos
from benchmarks.support.processes import kill, spawn
from jepsen_like.checkers.linearizability import check
from jepsen_like.history import Entry
from paxos.testing.processes import free_base_port
from statemachines.edge_config.client import EdgeConfigClient
from tests.waiting import wait_until

T = TypeVar("T")

ROOT = Path(__file__).parents[2]
TIMEOUT_S = 90.0
OPERATION_PAUSE_S = 0.1
NAMES = "abcdef"

SHORT_TIMERS = {
    "member_rules.PROBATION_S": 1.0,
    "member_rules.AUDIT_INTERVAL_S": 1.0,
    "rules.UNLISTED_DELAY_S": 1.5,
    "driver.WAIT_LOGGING_DELAY_S": 0.2,
}
"""Timers that tests would otherwise wait out. ``test_rules.py`` checks the real lengths."""
NEVER_S = 3600.0
"""The length of a timer that must not expire during a test, however busy the machine is."""


def http_get(port: int, path: str) -> tuple[int, str]:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(f"http://127.0.0.1:{port}{path}", timeout=TIMEOUT_S) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()


class Deployment:
    """Hosts named a to f, each with a URL, a directory and a log file."""

    def __init__(self, root: Path, scheme: str = "tcp") -> None:
        self.root = root
        self.port = free_base_port(len(NAMES) + 2)
        self.urls = {n: f"{scheme}://127.0.0.1:{self.port + i}" for i, n in enumerate(NAMES)}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.peers = "abc"
        self.timers = dict(SHORT_TIMERS)
        self.variables: dict[str, str] = {}

    def listed(self, names: str) -> str:
        return ",".join(self.urls[name] for name in names)

    def environment(self, name: str, peers: str | None = None) -> dict[str, str]:
        """Return a host's variables. With ``peers=""``, it has no peer list at all."""
        listed = self.listed(self.peers if peers is None else peers)
        return {
            **os.environ,
            **self.variables,
            "PAXOS_DATA": str(self.root / name),
            "PAXOS_URL": self.urls[name[0]],
            **({"PAXOS_PEERS": listed} if listed else {}),
        }

    def start(
        self, names: Sequence[str], *options: str, peers: str | None = None, crash_after: int = 0
    ) -> None:
        for name in names:
            self.launch(name, ["serve", *options], self.environment(name, peers), crash_after)

    def launch(
        self, name: str, words: Sequence[str], environment: Mapping[str, str], crash_after: int = 0
    ) -> None:
        if "PYTHONSAFEPATH" in environment:  # it selects another release, which has no tests
            program = ["paxos.cli"]
        else:
            program = ["tests.formation.node", str(crash_after), json.dumps(self.timers)]
        log = self.root / f"{name}.log"
        self.processes[name] = spawn(
            [sys.executable, "-m", *program, *words], log, env=environment, cwd=ROOT
        )

    def exit_status(self, name: str) -> int:
        return self.processes[name].wait(TIMEOUT_S)

    def kill(self, names: Sequence[str]) -> None:
        kill(*map(self.processes.pop, names))

    def wipe(self, names: str) -> None:
        self.kill([name for name in names if name in self.processes])
        for name in names:
            shutil.rmtree(self.root / name)

    @contextmanager
    def paused(self, name: str) -> Iterator[None]:
        pid = self.processes[name].pid
        os.kill(pid, signal.SIGSTOP)
        yield
        os.kill(pid, signal.SIGCONT)

    def run(self, name: str, *words: str | Path, status: int | None = 0) -> str:
        """Run a command as in a shell on that host, and return what it prints."""
        self.launch("command", list(map(str, words)), self.environment(name))
        ended = self.exit_status("command")
        self.kill(["command"])
        assert status in (None, ended), self.log("command")
        return self.log("command")

    def transfer_leadership(self, node: int) -> None:
        """Repeat the transfer, which is refused until the leader has seen the node catch up."""

        def transfer() -> bool:
            words = ["transfer-leader", "--to", str(node), "--timeout", "60"]
            self.launch("command", words, self.environment("a"))
            status = self.exit_status("command")
            self.kill(["command"])
            assert status == 0 or "cannot lead now" in self.log("command"), self.log("command")
            return status == 0

        self.until(transfer)

    def log(self, name: str) -> str:
        return (self.root / f"{name}.log").read_text()

    def logs(self) -> str:
        """Return the end of every log, for a failure message."""
        paths = sorted(self.root.glob("*.log"))
        return "\n".join(f"--- {path.name}\n{path.read_text()[-3000:]}" for path in paths)

    def until(self, condition: Callable[[], T | None]) -> T:
        return wait_until(condition, lambda: f"a condition of the deployment\n{self.logs()}")

    def status(self, name: str) -> dict[str, Any] | str:
        try:
            return trio.run(paxos.node_status, self.urls[name])
        except paxos.NoReplicaReachable as error:
            return error.reason

    def waits(self, names: str, *facts: str) -> None:
        """Wait until each node refuses clients, and gives a reason with all these facts."""

        def says(name: str) -> bool:
            told = self.status(name)
            return isinstance(told, str) and all(fact in told for fact in ("waiting: ", *facts))

        self.until(lambda: all(map(says, names)))

    def members(self, name: str) -> list[dict[str, Any]]:
        status = self.status(name)
        return [] if isinstance(status, str) else status["configuration"]["members"]

    def voter_count(self, name: str) -> int:
        return sum(each["part"] == "voter" for each in self.members(name))

    def healthy(self, names: str, learners: str = "") -> tuple[str, dict[str, int]]:
        """Wait until exactly these hosts are members and vote. Return the cluster and node IDs."""
        parts = {name: "learner" if name in learners else "voter" for name in names}

        def look() -> tuple[str, dict[str, int]] | None:
            told = [each for each in map(self.status, names) if not isinstance(each, str)]
            if len(told) < len(names) or any(
                (self.root / n / "joining").exists() for n in names if n not in learners
            ):
                return None
            ids = {name: each["node"] for name, each in zip(names, told, strict=True)}
            wanted = {(ids[name], self.urls[name], parts[name]) for name in names}
            for each in told:
                members = each["configuration"]["members"]
                if {(m["node"], m["url"], m["part"]) for m in members} != wanted:
                    return None
            (cluster,) = {each["cluster_id"] for each in told}
            return (cluster, ids) if any(each["settled"] for each in told) else None

        began = time.monotonic()
        found = self.until(look)
        print(f"{names} healthy after {time.monotonic() - began:.1f} s")
        return found

    def candidate(self, name: str) -> dict[str, Any] | None:
        path = self.root / name / "candidate"
        return json.loads(path.read_text().splitlines()[0]) if path.exists() else None

    @contextmanager
    def writing(self, names: str = "abc") -> Iterator[Writer]:
        """Write and read throughout the block. The history must be linearizable."""
        writer = Writer(self, [self.urls[name] for name in names])
        thread = threading.Thread(target=trio.run, args=(writer.run,))
        thread.start()
        try:
            yield writer
        finally:
            writer.must_stop = True
            thread.join()
        if writer.acknowledged:
            result = check(writer.history, "cas-register")
            assert result.verdict == "yes", result.reason


class Writer:
    """Clients that write and read registers.

    Each operation uses a new client, which would accept a second cluster at the same URLs. Every
    write has a new key, and all keys are read again and again, so any lost write is seen.
    """

    def __init__(self, deployment: Deployment, urls: list[str]) -> None:
        self._deployment = deployment
        self._urls = urls
        self._numbers = count(1)
        self._written: list[str] = []
        self.history: list[Entry] = []
        self.must_stop = False

    @property
    def acknowledged(self) -> int:
        return len(self._written)

    def progresses(self) -> None:
        """Wait for new writes, and until every earlier write was read again."""
        earlier, since = set(self._written), len(self.history)
        self._deployment.until(lambda: self.acknowledged >= len(earlier) + 3)
        self._deployment.until(
            lambda: earlier <= {e.key for e in self.history[since:] if e[1:3] == ("ok", "read")}
        )

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._loop, self._write)
            nursery.start_soon(self._loop, self._read)

    async def _loop(self, operate: Callable[..., Any]) -> None:
        while not self.must_stop:
            self._urls.append(self._urls.pop(0))
            async with paxos.open_client(list(self._urls), timeout=1.5) as client:
                await operate(EdgeConfigClient(client))
            await trio.sleep(OPERATION_PAUSE_S)

    def _note(
        self, process: int, kind: Any, f: str, key: str, value: Any, error: Any = None
    ) -> None:
        self.history.append(Entry(process, kind, f, key, value, time.monotonic_ns(), error))

    async def _write(self, store: EdgeConfigClient) -> None:
        number = next(self._numbers)
        key = f"key/{number}"
        self._note(number, "invoke", "write", key, number)
        try:
            await store.put(key, b"%d" % number)
        except paxos.OutcomeUnknown as error:
            self._note(number, "info", "write", key, number, str(error))
        except paxos.RequestRefused as error:
            self._note(number, "fail", "write", key, number, str(error))
        else:
            self._note(number, "ok", "write", key, number)
            self._written.append(key)

    async def _read(self, store: EdgeConfigClient) -> None:
        reads = {key: next(self._numbers) for key in self._written}
        for key, process in reads.items():
            self._note(process, "invoke", "read", key, None)
        try:
            found = {item.key: int(item.value) async for item in store.items("key")}
        except (paxos.OutcomeUnknown, paxos.RequestRefused) as error:
            for key, process in reads.items():
                self._note(process, "fail", "read", key, None, str(error))
        else:
            for key, process in reads.items():
                self._note(process, "ok", "read", key, found.get(key))
