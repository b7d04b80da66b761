"""``submit_many`` of the typed clients, and the recipe that imports a table with it."""

from __future__ import annotations

import asyncio
import sqlite3
import subprocess
import sys
import weakref
from contextlib import closing
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path

import pytest
import trio

import paxos
from examples import import_table as recipe
from paxos import typed
from paxos.testing.processes import free_base_port
from statemachines.typed.bulk import BYTES_MAX, COMMANDS_MAX
from tests.waiting import HANG_GUARD_S


@dataclass
class Numbers(typed.State):
    seen: dict[int, int] = field(default_factory=dict)


class Negative(paxos.CommandFailed):
    pass


@dataclass(frozen=True)
class Add(typed.Command[Numbers, int]):
    number: int
    padding: str = ""

    def apply(self, state, at):
        if self.number < 0:
            raise Negative("it is negative")
        state.seen[len(state.seen)] = self.number
        return 2 * self.number


@dataclass(frozen=True)
class Unlisted(Add):
    pass


@dataclass(frozen=True)
class Seen(typed.Query[Numbers, list[int]]):
    def answer(self, state):
        return list(state.seen.values())


MACHINES = {"numbers": lambda: typed.Machine(Numbers, Add, Seen)}


@pytest.fixture
def numbers():
    with paxos.blocking.open_local(MACHINES, replicas=1) as client:
        yield typed.BlockingClient(client, "numbers")


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("run", [trio.run, lambda f: asyncio.run(f())], ids=["trio", "asyncio"])
def test_async_client_applies_any_iterable_in_order(run, is_async):
    async def generate():
        for n in range(600):
            yield Add(n)

    async def main():
        async with paxos.open_local(MACHINES, replicas=1) as client:
            numbers, results = typed.Client(client, "numbers"), []
            commands = generate() if is_async else map(Add, range(600))
            applied = await numbers.submit_many(commands, on_result=lambda *a: results.append(a))
            assert (applied, results) == (600, [(Add(n), 2 * n) for n in range(600)])
            assert await numbers.submit_many([]) == 0
            with pytest.raises(typed.SubmitIncomplete) as caught:
                await numbers.submit_many([Add(-1)])
            assert isinstance(caught.value.__cause__, Negative)
            with pytest.raises(ZeroDivisionError):
                await numbers.submit_many(Add(600 // n) for n in (1, 0))
            assert await numbers.read(Seen()) == list(range(601))

    run(main)


@pytest.mark.parametrize(("padding", "limit"), [(0, COMMANDS_MAX), (BYTES_MAX // 2, 2)])
def test_only_one_batch_is_kept_in_memory(numbers, padding, limit):
    alive, sizes = weakref.WeakSet(), []

    def generate():
        for n in range(3 * limit):
            sizes.append(len(alive))
            alive.add(command := Add(n, "x" * padding))
            yield command

    assert numbers.submit_many(generate()) == 3 * limit
    assert limit - 1 <= max(sizes) <= limit


def test_rejection_stops_an_endless_iterable_and_accounts_for_every_command(numbers):
    commands = (Add(-n if n in (5, 7) else n) for n in count())
    with pytest.raises(typed.SubmitIncomplete, match="Add: Negative: it is negative") as caught:
        numbers.submit_many(commands)
    error = caught.value
    assert [c.number for c, e in error.failures if isinstance(e, Negative)] == [-5, -7]
    taken = next(commands).number
    assert numbers.read(Seen()) == [n for n in range(taken) if n not in (5, 7)]
    assert error.succeeded == taken - 2


@pytest.mark.parametrize("earlier", [0, 2])
@pytest.mark.parametrize(
    ("command", "expected"),
    [
        (Add(-1), Negative),
        (Unlisted(1), typed.RequestNotKnown),
        (Add(1, "x" * 3_000_000), paxos.PayloadTooLarge),
    ],
    ids=["rejected", "unlisted", "too large"],
)
def test_failure_has_the_error_of_submit(numbers, earlier, command, expected):
    with pytest.raises(typed.SubmitIncomplete) as caught:
        numbers.submit_many([*map(Add, range(earlier)), command])
    assert caught.value.succeeded == earlier
    assert isinstance(caught.value.failures[0][1], expected)


@pytest.mark.parametrize(
    ("make_last", "expected"),
    [
        (lambda: 1 / 0, ZeroDivisionError),
        (lambda: Add("3"), paxos.RequestInvalid),
        (Seen, TypeError),
    ],
)
def test_bad_input_is_raised_after_the_commands_before_it(numbers, make_last, expected):
    with pytest.raises(expected) as caught:
        numbers.submit_many(Add(n) if n != 3 else make_last() for n in range(9))
    assert "applied 3 earlier commands" in caught.value.__notes__[-1]
    assert numbers.read(Seen()) == [0, 1, 2]


def test_callback_that_raises_hides_no_failure_of_its_batch(numbers):
    numbers.submit(Add(0))  # until it knows the cluster's encoding, a batch has one command
    with pytest.raises(typed.SubmitIncomplete) as caught:
        numbers.submit_many([Add(1), Add(-1), Add(2)], on_result=lambda *_: 1 / 0)
    assert (caught.value.succeeded, len(caught.value.failures)) == (2, 1)
    assert "ZeroDivisionError" in caught.value.__notes__[0]


def test_closed_client_lists_the_commands_that_were_taken():
    with paxos.blocking.open_local(MACHINES, replicas=1) as client:
        numbers = typed.BlockingClient(client, "numbers")
        numbers.submit(Add(0))
    with pytest.raises(typed.SubmitIncomplete) as caught:
        numbers.submit_many([Add(1), Add(2)])
    assert [command for command, _ in caught.value.failures] == [Add(1), Add(2)]


def test_mistaken_arguments_submit_nothing(numbers):
    async def on_result(command, result):
        pass

    with pytest.raises(TypeError, match="not async"):
        numbers.submit_many([Add(1)], on_result=on_result)
    with pytest.raises(TypeError, match="not iterable"):
        numbers.submit_many(Add(1))
    assert numbers.read(Seen()) == []


async def test_lost_quorum_lists_the_commands_whose_outcome_is_unknown(autojump_clock):
    cluster = paxos.memory_cluster(2)
    async with paxos.open_node(cluster, 1, machines=MACHINES) as node:
        numbers = typed.Client(node.client, "numbers")
        async with paxos.open_node(cluster, 2, machines=MACHINES):
            await numbers.submit(Add(0))
        with pytest.raises(typed.SubmitIncomplete) as caught:
            await numbers.submit_many(map(Add, count()), timeout=1)
    assert (caught.value.succeeded, len(caught.value.failures)) == (0, COMMANDS_MAX)
    assert {type(error) for _, error in caught.value.failures} == {paxos.OutcomeUnknown}


IMPORTER = """
import os, sqlite3, sys
import paxos
from examples import import_table as recipe

data, url, database, dies_at = sys.argv[1:]
with paxos.blocking.open_node(data=data, url=url, machines={"shop": recipe.machine}) as node:
    def report(position):
        print(position, flush=True)
        if position == int(dies_at):
            os._exit(9)
    shop = paxos.typed.BlockingClient(node.client, "shop")
    recipe.import_table(shop, sqlite3.connect(database), report)
"""


@pytest.mark.slow
def test_import_continues_after_a_crash(tmp_path):
    url, path = f"tcp://127.0.0.1:{free_base_port(1)}", tmp_path / "shop.db"
    with closing(sqlite3.connect(path)) as database:
        recipe.create_sample(database, 10_000)

    def run(dies_at):
        command = [sys.executable, "-c", IMPORTER, tmp_path / "a", url, path, str(dies_at)]
        options = {"capture_output": True, "timeout": HANG_GUARD_S}
        child = subprocess.run(
            command, cwd=Path(recipe.__file__).parents[1], check=False, **options
        )
        return child.returncode, list(map(int, child.stdout.split()))

    assert run(3000) == (9, list(range(100, 3001, 100)))
    status, positions = run(0)
    assert (status, positions[0] > 3000, positions[-1]) == (0, True, 10_000)
    machines = {"shop": (machine := recipe.machine())}
    with paxos.blocking.open_node(data=tmp_path / "a", url=url, machines=machines) as node:
        typed.BlockingClient(node.client, "shop").read(recipe.ImportedThrough())
    assert list(machine.state.customers) == list(range(1, 10_001))


def test_import_skips_repeated_rows_and_refuses_a_gap():
    with closing(sqlite3.connect(":memory:")) as database:
        recipe.create_sample(database, 300)
        first, second, third = recipe.read_table(database, 0)
    shop, at = recipe.Shop(), paxos.Stamp(1, 0, 0)
    first.apply(shop, at)
    del shop.customers[1]
    assert (first.apply(shop, at), 1 in shop.customers) == (100, False)
    with pytest.raises(paxos.CommandFailed):
        third.apply(shop, at)
    assert [each.apply(shop, at) for each in (second, third)] == [200, 300]
