"""Nodes and dates work while a test freezes time, or the error names freezegun."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from typing import Any
from zoneinfo import ZoneInfo

import pytest
import trio
from freezegun import freeze_time

import paxos
from paxos import typed
from paxos.testing.processes import free_base_port
from tests.waiting import wait_until

pytestmark = pytest.mark.slow

FROZEN = "2020-06-01"


@dataclass(frozen=True)
class Entry:
    when: datetime
    day: date | None
    extra: Any


@dataclass
class Diary(typed.State):
    entries: dict[datetime, Entry] = field(default_factory=dict)
    days: set[date] = field(default_factory=set)
    by_time = typed.Index("entries", "when")


@dataclass(frozen=True)
class Add(typed.Command[Diary, tuple[Entry, datetime]]):
    entry: Entry

    def apply(self, diary, at):
        diary.entries[self.entry.when] = self.entry
        diary.days |= {self.entry.day, date(2000, 1, 1)}
        assert list(diary.days) == sorted(diary.days)
        return diary.entries[self.entry.when], at.now


@dataclass(frozen=True)
class Never(typed.Watch[Diary, int]):
    def answer(self, diary):
        return None


MACHINES = {"m": lambda: typed.Machine(Diary, Add, Never)}


def make_entry():
    now = datetime.now(ZoneInfo("Europe/Paris"))
    return Entry(now, now.date(), [now])


def follows_the_clock(client):
    sent = make_entry()
    entry, now = typed.BlockingClient(client, "m").submit(Add(sent))
    assert (entry, entry.when.tzinfo) == (sent, sent.when.tzinfo)
    assert now.year >= 2020
    return abs(now - datetime.now(UTC)) < timedelta(hours=1)


def test_cluster_that_opens_while_frozen_follows_the_frozen_date():
    with freeze_time(FROZEN) as frozen, paxos.blocking.open_local(MACHINES) as client:
        assert follows_the_clock(client)
        frozen.move_to("2021-06-01")
        wait_until(lambda: follows_the_clock(client))


def test_running_node_follows_a_freeze_and_a_thaw(tmp_path):
    url = f"tcp://127.0.0.1:{free_base_port(1)}"
    with paxos.blocking.open_node(data=tmp_path, url=url, peers=[], machines=MACHINES) as node:
        assert follows_the_clock(node.client)
        with freeze_time(FROZEN):
            assert follows_the_clock(node.client)
        assert follows_the_clock(node.client)


def test_timeout_expires_while_frozen():
    with freeze_time(FROZEN), paxos.blocking.open_local(MACHINES, 1) as client:
        diary = typed.BlockingClient(client, "m")
        with pytest.raises(paxos.RequestRefused, match="deadline"):
            diary.watch(Never(), timeout=0.01)


async def add_entry():
    async with paxos.open_local(MACHINES) as client:
        return await typed.Client(client, "m").submit(Add(make_entry()))


def test_cluster_works_in_asyncio_while_frozen():
    with freeze_time(FROZEN):
        assert asyncio.run(add_entry())[1].year == 2020


def test_cluster_works_in_trio_if_freezegun_ignores_it():
    with freeze_time(FROZEN, ignore=["trio"]):
        assert trio.run(add_entry)[1].year == 2020


def test_node_refuses_the_frozen_clock_of_trio():
    with freeze_time(FROZEN), pytest.raises(paxos.ConfigurationInvalid, match="freezegun"):
        trio.run(add_entry)


def test_node_stops_if_the_clock_of_trio_is_frozen_later():
    async def freeze_later():
        async with paxos.open_local(MACHINES) as client:
            diary = typed.Client(client, "m")
            await diary.submit(Add(make_entry()))
            with freeze_time(FROZEN):
                await diary.submit(Add(make_entry()))

    with pytest.raises(paxos.ConfigurationInvalid, match="freezegun"):
        trio.run(freeze_later)


def test_library_that_is_imported_while_frozen_works_after_the_thaw():
    program = f"""
import freezegun
with freezegun.freeze_time({FROZEN!r}):
    from tests.statemachines.typed.values.test_freezegun import MACHINES, follows_the_clock, paxos
    client = paxos.blocking.open_local(MACHINES, 1)
    assert follows_the_clock(client)
with client:
    assert follows_the_clock(client)
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=120)
