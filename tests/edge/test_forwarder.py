"""An edge forwards requests for other state machines, such as the task log, to the cluster."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path

import pytest
import trio
from trio.testing import trio_test

import paxos
import transports
from paxos import cluster, service
from paxos.client.admin.node_connection import NodeConnection, connect_to_node
from paxos.core.ids import CLOSE_REQUEST
from paxos.core.messages import (
    FreshRead,
    Level,
    OpenSession,
    Read,
    ReadAnswer,
    Results,
    SessionOpened,
    Status,
    Submit,
)
from paxos.core.serving.purge import PURGE_COMMAND, PURGE_MACHINE
from paxos.edge.site import open_edge
from tests.cli.replicas import Replicas, json_lines, replicas
from tests.cli.replicas import paxos as command
from tests.cli.workers import Worker, worker
from tests.edge.loopback import ANY_PORT, SCOPE, Cluster
from tests.waiting import HANG_GUARD_S, until, wait_until

SiteSetup = tuple[Cluster, Path]


class Counter:
    """Counts commands, which reveals a command that is applied twice."""

    total = 0

    def apply(self, command: bytes, at: object) -> bytes:
        self.total += 1
        return self.query(command)

    def query(self, query: bytes) -> bytes:
        if query == b"crash":
            raise KeyError(query)
        return b"%d" % self.total

    def snapshot(self) -> list[bytes]:
        return [self.query(b"")]

    def restore(self, chunks: list[bytes]) -> None:
        self.total = int(b"".join(chunks))


@pytest.fixture
def site(tmp_path: Path) -> SiteSetup:
    """A cluster with a counter, and the data directory for its edge."""
    main = Cluster(tmp_path / "cluster")
    machines = {**main.file.machines, "counter": f"{__name__}:Counter"}
    main.file = cluster.bootstrap_cluster(tmp_path / "counting", replicas=1, machines=machines)
    return main, tmp_path / "edge"


@asynccontextmanager
async def edge(site: SiteSetup) -> AsyncIterator[str]:
    main, data = site
    async with open_edge([main.url], data, scope=SCOPE, listen=ANY_PORT) as node:
        yield node.url


async def answer_to(talk: NodeConnection, *messages: object) -> object:
    for message in messages:
        talk.send(message)
    with trio.fail_after(HANG_GUARD_S):
        return await talk.receive()


@pytest.mark.slow
@trio_test
async def test_command_that_a_site_sends_twice_is_applied_once_in_the_cluster(
    site: SiteSetup,
) -> None:
    async with site[0].up() as client:
        async with edge(site) as url, connect_to_node(url, transports.transport_for) as talk:

            async def submit_in_new_session() -> tuple[Submit, Results] | None:
                opened = await answer_to(talk, OpenSession(7))
                assert isinstance(opened, SessionOpened)
                submit = Submit(opened.session, 1, 0, "counter", (b"", b""))
                answer = await answer_to(talk, submit)
                if isinstance(answer, Results) and answer.results[0].status != Status.EXPIRED:
                    return submit, answer
                return None

            submit, first = await until(submit_in_new_session)
            async with connect_to_node(url, transports.transport_for) as again:
                assert await answer_to(again, submit) == first
            assert [each.data for each in first.results] == [b"1", b"2"]
        async with edge(site) as url, connect_to_node(url, transports.transport_for) as talk:

            async def resubmit() -> Results | None:
                answer = await answer_to(talk, submit)
                return answer if isinstance(answer, Results) else None

            expired = await until(resubmit, "the edge has started")
            assert {each.status for each in expired.results} == {Status.EXPIRED}
        assert (await client.read("counter", b"")).data == b"2"


@pytest.mark.slow
@pytest.mark.parametrize("is_closed", [False, True], ids=["next command", "closed session"])
@trio_test
async def test_delayed_duplicate_of_an_acknowledged_command_is_not_forwarded(
    site: SiteSetup, is_closed: bool
) -> None:
    async with site[0].up() as cluster, edge(site) as url, service.open_client([url]) as client:
        await client.submit("counter", b"")  # it has started
        async with connect_to_node(url, transports.transport_for) as talk:
            opened = await answer_to(talk, OpenSession(7))
            assert isinstance(opened, SessionOpened)
            first = Submit(opened.session, 1, 0, "counter", (b"",))
            await answer_to(talk, first)
            if is_closed:
                talk.send(Submit(opened.session, CLOSE_REQUEST, 1, "", (b"",)))
            else:
                await answer_to(talk, Submit(opened.session, 2, 1, "counter", (b"",)))
            talk.send(first)
            await answer_to(talk, Read(1, Level.LOCAL, "counter", b"", 0))  # it has arrived
        await client.submit("counter", b"")
        assert (await cluster.read("counter", b"")).data == (b"3" if is_closed else b"4")


@trio_test
async def test_state_machine_exception_in_a_forwarded_command_raises_command_crashed(
    site: SiteSetup,
) -> None:
    async with site[0].up(), edge(site) as url, service.open_client([url]) as client:
        for call in (client.submit, client.read):
            with pytest.raises(paxos.CommandCrashed) as caught:
                await call("counter", b"crash")
            assert caught.value.reason == "KeyError"


@pytest.mark.slow
@trio_test
async def test_forwarded_command_waits_for_the_uplink_until_its_timeout(site: SiteSetup) -> None:
    async with site[0].up(), edge(site):
        pass
    async with edge(site) as url, service.open_client([url]) as client:
        with pytest.raises(paxos.RequestRefused, match="cannot reach the cluster"):
            await client.submit("counter", b"", timeout=2.5)
        with pytest.raises(paxos.RequestRefused, match="cannot reach the cluster"):
            await client.read("counter", b"", level="session")
        is_done = trio.Event()

        async def submit() -> None:
            assert (await client.submit("counter", b"", timeout=60)).data == b"1"
            is_done.set()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(submit)
            async with site[0].up():
                await is_done.wait()


@pytest.mark.slow
@trio_test
async def test_session_read_of_the_local_copy_works_after_a_forwarded_command(
    site: SiteSetup,
) -> None:
    async with site[0].up() as main:
        await main.config.put("site-7/fps", 25)
        for _ in range(30):
            await main.submit("counter", b"")
        async with edge(site) as url, service.open_client([url]) as client:
            assert (await client.submit("counter", b"")).slot > 20
            got = await client.config.get("site-7/fps", level="session")
            assert got.value == 25
            assert (await client.read("counter", b"", max_age=60)).data == b"31"
            with pytest.raises(paxos.CommandFailed, match="nothing"):
                await client.read("nothing", b"")


@trio_test
async def test_edge_survives_an_oversized_state_machine_name_and_a_huge_staleness_bound(
    site: SiteSetup,
) -> None:
    async with (
        site[0].up(),
        edge(site) as url,
        service.open_client([url]) as client,
        connect_to_node(url, transports.transport_for) as talk,
    ):
        await client.submit("counter", b"")  # it has started
        long = await answer_to(talk, Read(1, Level.LINEARIZABLE, "x" * 300, b"", 0))
        assert isinstance(long, ReadAnswer)
        assert long.status == Status.FAILED
        old = await answer_to(talk, FreshRead(2, Level.LINEARIZABLE, "counter", b"", 0, 2**60))
        assert isinstance(old, ReadAnswer)
        assert old.data == b"1"


# --- workers, with real processes ----------------------------------------------------------------


@contextmanager
def edge_process(main: Replicas, data: Path) -> Iterator[tuple[str, subprocess.Popen[bytes]]]:
    """Run ``paxos edge``; the value is its URL and its process."""
    program = [sys.executable, "-m", "paxos.cli", "edge", "--upstream", str(main.config)]
    options = ["--scope", "site-7/", "--data", str(data), "--listen", ANY_PORT]
    with subprocess.Popen(
        [*program, *options], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
    ) as process:
        assert process.stdout is not None
        try:
            yield json.loads(process.stdout.readline())["listen"], process
        finally:
            process.kill()


def start_blocked_task(url: str, directory: Path, script: str) -> None:
    """Submit a task at the edge that waits for a file, and wait until it runs."""
    text = f"touch began; while ! test -e go; do sleep 0.05; done; {script}"
    done = command(
        *("task", "submit", "t", f"cd {directory}; {text}"),
        *("--kind", "script", "--endpoints", url),
    )
    assert done.exit_code == 0, done.output
    wait_until((directory / "began").exists, "the task runs")


def wait_for_task(main: Replicas) -> dict[str, object]:
    assert main("task", "watch", "t").exit_code == 0
    return json_lines(main("task", "show", "t", "--json"))[0]


@pytest.mark.slow
def test_task_finished_offline_is_reported_once_after_reconnect(tmp_path: Path) -> None:
    outbox = ["--outbox", str(tmp_path / "outbox"), "--lease", "60s", "--exec", "sh"]
    with replicas(tmp_path / "cluster", count=1) as main:
        main.start(1)
        with edge_process(main, tmp_path / "edge") as (url, _):
            options = ["--endpoints", url, *outbox]
            with worker(main, tmp_path, "e1", *options) as first:
                start_blocked_task(url, tmp_path, "echo ran >> ran; echo kept")
                main.kill(1)
                (tmp_path / "go").touch()
                file = tmp_path / "outbox" / "outbox"
                wait_until(lambda: b"kept" in file.read_bytes(), "the result is on disk")
                first.process.kill()
            second = Worker(main, tmp_path / "second", "e1", *options)
            try:
                main.start(1)
                task = wait_for_task(main)
                assert (task["result"], task["attempt"]) == ("kept\n", 1)
                second.wait_event("done")
                second.wait_event("registered")
            finally:
                second.process.kill()
                second.wait_end()
    assert (tmp_path / "ran").read_text() == "ran\n"


@pytest.mark.slow
def test_worker_is_notified_of_a_task_lost_while_disconnected(tmp_path: Path) -> None:
    with replicas(tmp_path / "cluster", count=1) as main:
        main.start(1)
        with edge_process(main, tmp_path / "edge") as (url, edge):
            options = ["--endpoints", url, "--lease", "1s", "--exec", "sh"]
            with worker(main, tmp_path, "e1", *options) as running:
                start_blocked_task(url, tmp_path, "echo ran >> ran")
                main.kill(1)
                running.wait_event("cut off")
                (tmp_path / "go").touch()
                wait_until((tmp_path / "ran").exists, "the task has ended")
                # A lease does not run while all members are down, so keep the link cut.
                edge.send_signal(signal.SIGSTOP)
                main.start(1)
                wait_until(
                    lambda: "t" in main("task", "list", "--state", "ready", "--ids").stdout.split(),
                    "the lease has expired",
                )
                edge.send_signal(signal.SIGCONT)
                lost = running.wait_event("lost")
                assert lost["task"] == "t"
                assert wait_for_task(main)["attempt"] == 2


@pytest.mark.slow
@trio_test
async def test_edge_does_not_lend_its_identity_to_a_purge(site: SiteSetup) -> None:
    async with site[0].up(), edge(site) as url, service.open_client([url]) as client:
        with pytest.raises(paxos.RequestForbidden, match="an edge does not purge"):
            await client.submit(PURGE_MACHINE, PURGE_COMMAND)
