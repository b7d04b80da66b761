"""An import with several transactions in flight says exactly what it has written."""

from __future__ import annotations

import asyncio

import pytest
from trio.testing import trio_test

import paxos
from paxos.fleet.schemas import Schemas
from paxos.fleet.validating_store import ValidatingStore, ValueRefused
from statemachines.common.client import BatchOutcome
from statemachines.edge_config.client import EdgeConfigClient, Put
from statemachines.edge_config.format import JSON
from tests.fleet.fake_store import FakeConnection, FakeStore

ENTRIES = [Put(f"k/{number:04}", b"5", JSON) for number in range(1280)]


class Distant(FakeConnection):
    """Each round takes a round trip. ``faults`` has an error or a schema by transaction number."""

    def __init__(self, faults):
        super().__init__(FakeStore())
        self.faults, self.rounds = faults, []

    async def _execute_batch(self, machine, commands):
        outcomes = []
        for number, command in enumerate(commands, sum(self.rounds)):
            fault = self.faults.get(number)
            if isinstance(fault, dict):
                await Schemas(self).set("k", fault)
            is_error = isinstance(fault, Exception)
            outcomes.append(fault if is_error else await self.execute(machine, command))
        self.rounds.append(len(commands))
        return BatchOutcome(outcomes, 0.15, 10)


@trio_test
async def test_failure_in_a_round_stops_the_import_and_names_the_written_keys():
    connection, counts = Distant({4: paxos.CommandFailed("no")}), []
    store = EdgeConfigClient(connection)
    with pytest.raises(paxos.CommandFailed) as raised:
        await store.import_entries(ENTRIES, counts.append)
    assert connection.rounds == [1, 2, 4]
    assert raised.value.__notes__ == [
        "written: 512 keys, k/0000 to k/0511",
        "not written: 128 keys, k/0512 to k/0639",
        "written: 256 keys, k/0640 to k/0895",
        "not written: 384 keys, k/0896 to k/1279",
    ]
    assert [int(e.key[2:]) async for e in store.items("k/")] == [*range(512), *range(640, 896)]
    assert counts == [128, 256, 384, 512]


@pytest.mark.parametrize("error", [paxos.CommandFailed("no"), paxos.OutcomeUnknown("timeout")])
@pytest.mark.parametrize("number", range(10))
@trio_test
async def test_import_resumed_at_the_last_count_writes_every_key(number, error):
    store, counts = EdgeConfigClient(Distant({number: error})), [0]
    with pytest.raises(type(error)):
        await store.import_entries(ENTRIES, counts.append)
    assert counts[-1] == number * 128
    await store.import_entries(ENTRIES[counts[-1] :])
    assert len([item async for item in store.items("k/")]) == len(ENTRIES)


@trio_test
async def test_progress_includes_later_transactions_once_the_gap_is_filled():
    connection, counts = Distant({4: {"maximum": 9}}), []
    await ValidatingStore(connection).import_entries(ENTRIES, counts.append)
    assert counts == list(range(128, 1281, 128))


@trio_test
async def test_unknown_outcome_is_not_hidden_by_an_earlier_refusal():
    connection = Distant({1: paxos.RequestRefused("busy"), 2: paxos.OutcomeUnknown("timeout")})
    with pytest.raises(paxos.OutcomeUnknown) as raised:
        await EdgeConfigClient(connection).import_entries(ENTRIES)
    assert "unknown: 128 keys, k/0256 to k/0383" in raised.value.__notes__


@trio_test
async def test_compatible_schema_set_during_a_round_lets_every_key_be_written_once():
    store = ValidatingStore(Distant({4: {"maximum": 9}}))
    assert (await store.import_entries(ENTRIES)).entries == len(ENTRIES)
    assert [item.version async for item in store.items("k/")] == [1] * len(ENTRIES)


@trio_test
async def test_stricter_schema_set_during_a_round_stops_the_transactions_in_flight():
    store = ValidatingStore(Distant({4: {"maximum": 9}}))
    with pytest.raises(ValueRefused) as raised:
        await store.import_entries([*ENTRIES[:600], Put("k/large", b"10", JSON), *ENTRIES[600:]])
    assert raised.value.__notes__[0] == "written: 512 keys, k/0000 to k/0511"
    assert len([item async for item in store.items("k/")]) == 512


def test_asyncio_client_imports_every_key():
    async def main():
        async with paxos.open_local() as client:
            store = EdgeConfigClient(client)
            assert (await store.import_entries(ENTRIES)).entries == len(ENTRIES)
            assert len([item async for item in store.items("k/")]) == len(ENTRIES)

    asyncio.run(main())
