"""Spans, as a real OpenTelemetry SDK records them."""

import subprocess
import sys
from contextlib import AsyncExitStack
from dataclasses import dataclass

import anyio
import pytest
import trio
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import (
    INVALID_SPAN,
    NonRecordingSpan,
    SpanContext,
    SpanKind,
    StatusCode,
    TraceFlags,
    use_span,
)
from trio.testing import MockClock

import paxos
from paxos import typed
from paxos.client.bookmark import CURRENT, Bookmark, Claim
from paxos.tasks import task
from tests.client.flavors import FLAVORS, Awaited

SECRET = "ann@example.org"


@dataclass
class Club(typed.State):
    members: int = 0


class Banned(paxos.CommandFailed):
    pass


@dataclass(frozen=True)
class Join(typed.Command[Club, str]):
    email: str
    is_banned: bool = False

    def apply(self, club, at):
        if self.is_banned:
            raise Banned(self.email)
        club.members += 1
        return self.email


@dataclass(frozen=True)
class Members(typed.Query[Club, int]):
    def answer(self, club):
        return club.members


def machine():
    return typed.Machine(Club, Join, Members)


def local(module):
    return module.open_local({"club": machine}, replicas=1, builtins=True)


class Traces:
    def __init__(self):
        self._exporter, self.provider = InMemorySpanExporter(), TracerProvider()
        self.provider.add_span_processor(SimpleSpanProcessor(self._exporter))
        self.span = self.provider.get_tracer("test").start_as_current_span

    @property
    def spans(self):
        spans = self._exporter.get_finished_spans()
        assert not [each for each in spans if SECRET in each.to_json()]
        return spans

    def tree(self):
        """Return the name of each span, and that of its parent."""
        names = {each.context.span_id: each.name for each in self.spans}
        return [(each.name, each.parent and names[each.parent.span_id]) for each in self.spans]


@pytest.fixture
def traces():
    traces = Traces()
    paxos.tracing.instrument(traces.provider)
    yield traces
    paxos.tracing.uninstrument()
    traces.provider.shutdown()


def club_of(client):
    if isinstance(client, Awaited):
        return Awaited(typed.BlockingClient(client._blocking, "club"))
    return typed.Client(client, "club")


@pytest.mark.parametrize("flavor", FLAVORS)
def test_each_call_is_one_child_of_the_callers_span(traces, flavor):
    async def scenario(client):
        club = club_of(client)
        await client.config.put("outside", 1)
        with traces.span("request"):
            await club.submit(command=Join(SECRET), key=SECRET)
            token = CURRENT.set(Bookmark(Claim()))  # its barrier is part of the read
            await club.read(Members(), max_age=1)
            CURRENT.reset(token)
            await club.submit_many([Join(SECRET)] * 3)
            await client.config.put(SECRET, SECRET)
            await client.config.get(SECRET)
            await client.read_many(machine="absent", queries=[b"", b""])
            await client.read_barrier()
            with pytest.raises(Banned):
                await club.submit(Join(SECRET, is_banned=True))
        assert dict(traces.spans[0].attributes) == {
            "db.system.name": "multipaxos",
            "db.namespace": client.cluster,
            "db.collection.name": "club",
            "db.operation.name": "Join",
        }

    FLAVORS[flavor](scenario, local)
    calls = ["Join club", "Members club", "BATCH submit club", "submit config", "read config"]
    calls += ["BATCH read absent", "read_barrier", "Join club"]
    assert traces.tree() == [*((name, "request") for name in calls), ("request", None)]
    spans = traces.spans[:-1]
    assert {each.kind for each in spans} == {SpanKind.CLIENT}
    assert spans[2].attributes["db.operation.batch.size"] == 3
    failed = [each for each in spans if each.status.status_code is StatusCode.ERROR]
    assert [each.attributes["error.type"] for each in failed] == ["RequestFailed", "Banned"]


@pytest.mark.slow
def test_commands_of_a_web_request_are_children_of_its_span(traces):
    import httpx
    from fastapi import FastAPI

    app = FastAPI()
    app.add_middleware(paxos.web.Bookmarks)

    @app.post("/members")
    async def join():
        await app.state.club.submit(Join(SECRET))
        return await app.state.club.read(Members(), max_age=1)

    async def traced(scope, receive, send):
        with traces.span("POST /members", kind=SpanKind.SERVER):
            await app(scope, receive, send)

    async def main():
        async with local(paxos) as client:
            app.state.club = typed.Client(client, "club")
            web = httpx.AsyncClient(transport=httpx.ASGITransport(traced))
            async with anyio.create_task_group() as group:
                for _ in range(5):
                    group.start_soon(web.post, "http://club/members")

    anyio.run(main)
    requests = [each for each in traces.spans if each.kind is SpanKind.SERVER]
    assert len(requests) == 5
    for request in requests:
        children = [each.name for each in traces.spans if each.parent == request.context]
        assert children == ["Join club", "Members club"]


@pytest.mark.parametrize("flavor", FLAVORS)
def test_untyped_call_has_a_span_under_an_ended_or_remote_parent(traces, flavor):
    remote = SpanContext(1, 2, is_remote=True, trace_flags=TraceFlags(TraceFlags.SAMPLED))
    with traces.span("ended") as ended:
        parents = [ended, NonRecordingSpan(remote)]

    async def scenario(client):
        await client.config.put("key", 0)  # a client's first write also reads
        for parent in parents:
            with use_span(parent):
                await client.config.put("key", 1)

    FLAVORS[flavor](scenario, local)
    calls = [(each.name, each.parent) for each in traces.spans[1:]]
    assert calls == [("submit config", each.get_span_context()) for each in parents]


@pytest.mark.slow
def test_trio_worker_adds_nothing_to_the_trace_in_which_it_starts(traces):
    async def main():
        async with local(paxos) as client:
            handle = await client.tasks.submit(bounce, SECRET)
            with traces.span("startup"):
                async with client.tasks.worker(bounce):
                    with use_span(INVALID_SPAN), pytest.raises(paxos.PaxosError, match="Lookup"):
                        await handle.result()

    trio.run(main)
    assert traces.tree() == [("process bounce", None), ("startup", None)]


@pytest.mark.slow
def test_lease_renewals_do_not_extend_a_trace_that_has_ended(traces):
    async def main():
        async with local(paxos) as client, AsyncExitStack() as stack:
            with traces.span("startup"):
                await stack.enter_async_context(client.lock("leader"))
            count = len(traces.spans)
            await trio.sleep(60)
            assert len(traces.spans) == count

    trio.run(main, clock=MockClock(autojump_threshold=0))


CLIENTS = []


@task(attempts=1)
def welcome(email: str) -> None:
    CLIENTS[0].submit(Join(email))


@task(attempts=1)
async def bounce(email: str) -> None:
    raise LookupError(email)


@pytest.mark.slow
def test_task_run_starts_a_trace_and_its_worker_starts_none(traces):
    with local(paxos.blocking) as client:
        CLIENTS[:] = [typed.BlockingClient(client, "club")]
        handles = [client.tasks.submit(each, SECRET) for each in (welcome, bounce)]
        with traces.span("startup"):
            worker = client.tasks.worker(welcome, bounce)
        with worker:
            handles[0].result()
            with pytest.raises(paxos.PaxosError, match="LookupError"):
                handles[1].result()
    assert sorted(traces.tree(), key=str) == [
        ("Join club", "process welcome"),
        ("process bounce", None),
        ("process welcome", None),
        ("startup", None),
    ]
    (failed,) = (each for each in traces.spans if each.name == "process bounce")
    assert (failed.kind, failed.attributes["error.type"]) == (SpanKind.CONSUMER, "LookupError")
    assert not failed.links


def test_each_attempt_links_to_the_span_that_submitted_its_task(traces):
    with local(paxos.blocking) as client, client.tasks.worker(bounce):
        with traces.span("request"):
            handle = client.tasks.submit(bounce.options(attempts=2, backoff=0), SECRET)
        with pytest.raises(paxos.PaxosError, match="LookupError"):
            handle.result()
    (request,) = (each.context.span_id for each in traces.spans if each.name == "request")
    attempts = [each for each in traces.spans if each.name == "process bounce"]
    assert [link.context.span_id for each in attempts for link in each.links] == [request] * 2


@pytest.mark.slow
def test_replay_at_a_restart_emits_nothing(traces, paxos_node):
    for expected in (1, 2):
        with (
            traces.span("run"),
            paxos.blocking.open_node(machines={"club": machine}, dev=False) as node,
        ):
            club = typed.BlockingClient(node.client, "club")
            club.submit(Join(SECRET))
            assert club.read(Members()) == expected
    assert [name for name, _ in traces.tree()] == ["Join club", "Members club", "run"] * 2


def test_uninstrument_restores_the_methods_also_after_two_calls():
    classes = (typed.Client, typed.BlockingClient, paxos.Client, paxos.blocking.Client)
    before = [dict(vars(each)) for each in classes]
    for _ in range(2):
        paxos.tracing.instrument()
    assert all(dict(vars(cls)) != old for cls, old in zip(classes, before, strict=True))
    paxos.tracing.uninstrument()
    assert [dict(vars(each)) for each in classes] == before


@pytest.mark.slow
def test_only_instrument_needs_the_extra_and_its_error_names_it():
    program = "import sys; sys.modules['opentelemetry'] = None; from paxos import *; print('ok')\n"
    command = [sys.executable, "-c", f"{program}tracing.instrument()"]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.stdout == "ok\n" and "multipaxos[tracing]" in result.stderr
