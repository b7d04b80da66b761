"""``typed.publish``, which mirrors a dictionary into the configuration store."""

from __future__ import annotations

import asyncio
import enum
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import date
from itertools import groupby
from operator import attrgetter
from uuid import UUID

import pydantic
import pytest
import trio
from trio.testing import MockClock

import paxos
from paxos import typed
from statemachines.common.quota import quota_command
from statemachines.typed import publishing
from tests.statemachines.typed.feed.tenants import PREFIX, Block, machine, publish, published
from tests.waiting import until, wait_until

MACHINES = {"tenants": machine}


def in_virtual_time(test):
    def run(caplog, monkeypatch):
        async def main():
            async with paxos.open_local(MACHINES, replicas=1, builtins=True) as client:
                await test(client, typed.Client(client, "tenants"), caplog, monkeypatch)

        trio.run(main, clock=MockClock(autojump_threshold=0))

    return run


@asynccontextmanager
async def publishers(client, count=1):
    async with trio.open_nursery() as nursery:
        for _ in range(count):
            nursery.start_soon(publish, client)
        yield
        nursery.cancel_scope.cancel()


async def reaches(client, expected):
    async def is_equal():
        return await published(client) == expected

    with trio.fail_after(5):
        await until(is_equal)


@in_virtual_time
async def test_several_publishers_write_each_command_once_in_order_at_one_revision(
    client, tenants, *_
):
    await tenants.submit(Block({"old": "x"}))
    async with publishers(client, 3):
        await reaches(client, {"old": "x"})
        events = await client.config.watch(PREFIX)
        for number in range(8):
            await tenants.submit(Block({"a": str(number), "b": str(number)}))
            await trio.sleep(0.1)
        await tenants.submit(Block({"old": None}))
        seen = []
        while not (event := await anext(events)).deleted:
            seen.append(event)
    revisions = [[e.value for e in each] for _, each in groupby(seen, attrgetter("revision"))]
    assert revisions == [[str(number)] * 2 for number in range(8)]


@in_virtual_time
async def test_successor_continues_and_splits_a_command_with_too_many_keys(client, tenants, *_):
    async with publishers(client):
        await tenants.submit(Block({"a": "x"}))
        await reaches(client, {"a": "x"})
    many = {f"t{number}": "x" for number in range(300)}
    await tenants.submit(Block({"a": None} | many))
    async with publishers(client):
        await reaches(client, many)


@in_virtual_time
async def test_refused_keys_and_values_are_logged_and_block_no_other(client, tenants, caplog, _):
    await client.schemas.set(PREFIX, {"type": "string", "maxLength": 5})
    await tenants.submit(Block({"a//b": "x", "first": "x"}))
    async with publishers(client):
        await reaches(client, {"first": "x"})
        await tenants.submit(Block({"first": "too long", "b/": "x", "second": "x"}))
        await tenants.submit(Block({"a//b": None, "third": "x"}))
        await reaches(client, {"first": "x", "second": "x", "third": "x"})
    for key in "a//b", "first", "b/":
        assert f"'{PREFIX}{key}' was not published" in caplog.text


@in_virtual_time
async def test_repair_undoes_foreign_writes_and_retries_what_a_quota_has_refused(
    client, tenants, caplog, monkeypatch
):
    monkeypatch.setattr(publishing, "REPAIR_INTERVAL_S", 2)
    await tenants.submit(Block({"a": "x", "b": "x"}))
    async with publishers(client):
        await reaches(client, {"a": "x", "b": "x"})
        await client.submit("config", quota_command(1, None))
        await tenants.submit(Block({"large": "x" * 9000, "b": None}))
        await reaches(client, {"a": "x"})
        assert "quota exceeded" in caplog.text
        await client.submit("config", quota_command(50_000, None))
        await client.config.transaction({}, put={f"{PREFIX}z": 1}, delete=[f"{PREFIX}a"])
        await trio.sleep(2)
        await tenants.submit(Block({"c": "x"}))
        await reaches(client, {"a": "x", "c": "x", "large": "x" * 9000})


@in_virtual_time
async def test_prefix_with_other_keys_or_another_owner_is_refused(client, tenants, *_):
    await client.config.put("shared/mine/key", 1)
    with pytest.raises(paxos.RequestInvalid, match="already has keys, such as shared/mine/key"):
        await publish(client, "shared/mine/")
    assert [each.key for each in await client.config.list()] == ["shared/mine/key"]
    async with publishers(client):
        await until(lambda: client.config.get(".published/shared/blocked"))
    for prefix in "shared/", f"{PREFIX}more/":
        with pytest.raises(paxos.RequestInvalid, match="overlaps the published prefix"):
            await publish(client, prefix)
    with pytest.raises(paxos.RequestInvalid, match=r"published from 'tenants\.blocked'"):
        await typed.publish(client, "other", machine(), "blocked", PREFIX)


@in_virtual_time
async def test_one_of_two_overlapping_prefixes_that_start_together_is_refused(client, tenants, *_):
    await tenants.submit(Block({"a": "x"}))
    refused = []

    async def run(prefix):
        with pytest.raises(paxos.RequestInvalid, match="overlaps the published prefix"):
            await publish(client, prefix)
        refused.append(prefix)

    with trio.move_on_after(2):
        async with trio.open_nursery() as nursery:
            for prefix in "shared/", PREFIX:
                nursery.start_soon(run, prefix)
    assert len(refused) == len(await client.config.list(publishing.CURSOR_PREFIX)) == 1


@pytest.mark.parametrize(
    ("field", "prefix", "text"),
    [
        ("next_id", PREFIX, "not a dictionary"),
        ("pardon_at", PREFIX, "not a field of this feed"),
        *(("blocked", each, "bad prefix") for each in ("", "shared", ".schemas/", "a//b/", None)),
    ],
)
def test_invalid_argument_is_refused_at_once(field, prefix, text):
    with pytest.raises(paxos.RequestInvalid, match=text):
        typed.publish(None, "tenants", machine(), field, prefix)


class Plan(enum.Enum):
    FREE = "free"


class Limits(pydantic.BaseModel):
    until: date


@dataclass
class Tenant:
    plan: Plan
    limits: Limits
    regions: set[str]


def test_keys_become_paths_and_records_become_json():
    assert publishing._key_text((Plan.FREE, 7, UUID(int=1))) == f"free/7/{UUID(int=1)}"
    with pytest.raises(ValueError, match="cannot contain a slash"):
        publishing._key_text(("a/b", "c"))
    with pytest.raises(TypeError, match="a key must be"):
        publishing._key_text(1.5)
    tenant = Tenant(Plan.FREE, Limits(until=date(2030, 1, 2)), {"us", "eu"})
    assert publishing._store_value(tenant) == {
        "plan": "free",
        "limits": {"until": "2030-01-02"},
        "regions": ["eu", "us"],
    }


def test_asyncio_task_publishes():
    async def main():
        async with paxos.open_local(MACHINES, replicas=1, builtins=True) as client:
            task = asyncio.create_task(publish(client))
            await typed.Client(client, "tenants").submit(Block({"a": "x"}))
            assert await until(lambda: published(client)) == {"a": "x"}
            task.cancel()
            await asyncio.wait([task])

    asyncio.run(main())


def test_thread_publishes_until_its_blocking_client_is_closed(caplog):
    with ThreadPoolExecutor(1) as pool:
        with paxos.blocking.open_local(MACHINES, replicas=1, builtins=True) as client:
            running = pool.submit(publish, client)
            typed.BlockingClient(client, "tenants").submit(Block({"a": "x"}))
            assert wait_until(lambda: client.config.get(f"{PREFIX}a")).value == "x"
        assert running.result() is None  # a plain thread would print a traceback at every shutdown
    assert "has stopped" not in caplog.text


def test_failure_is_logged_although_nobody_awaits_the_task(caplog):
    async def main():
        async with paxos.open_local(MACHINES, replicas=1, builtins=True) as client:
            await client.config.put(f"{PREFIX}key", 1)
            task = asyncio.create_task(publish(client))
            await asyncio.wait([task])
            (message,) = [each.message for each in caplog.records if each.levelname == "ERROR"]
            assert f"publishing {PREFIX} has stopped" in message
            assert "already has keys" in message
            assert isinstance(task.exception(), paxos.RequestInvalid)

    asyncio.run(main())


@in_virtual_time
async def test_typed_client_is_refused_with_the_fix(_client, tenants, *_):
    with pytest.raises(TypeError, match="the client that it wraps"):
        await publish(tenants)
