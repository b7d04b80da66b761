"""Assertions and record generators shared by the storage conformance checks."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from random import Random
from typing import NoReturn

from paxos.core.consensus.ballot import Ballot
from paxos.core.consensus.records import (
    AcceptedRecord,
    DecidedRecord,
    IssuedRecord,
    PromisedRecord,
    Record,
    WatermarkRecord,
)
from paxos.core.consensus.value import NOOP, Value
from paxos.storage.base import Storage, StorageError
from paxos.testing.storage_fixtures import IDENTITY, StorageFixture, StorageOperation

Check = Callable[[Callable[[], StorageFixture]], None]


class StorageBroken(AssertionError):
    """A back end violates the storage contract. The message describes how."""


def fail(text: str) -> NoReturn:
    """Raise ``StorageBroken`` with the given message."""
    raise StorageBroken(text)


def expect(condition: object, text: str) -> None:
    """Raise ``StorageBroken`` unless ``condition`` is true."""
    if not condition:
        fail(text)


def crash_states(
    fixture: StorageFixture, operations: Sequence[StorageOperation]
) -> Iterator[tuple[StorageFixture, int]]:
    """Yield ``fixture.crashes``, and fail if none of them could have lost a completed operation."""
    done_max = 0
    for crashed, done in fixture.crashes(operations):
        done_max = max(done_max, done)
        yield crashed, done
    expect(done_max, "the fixture's crashes() yields no crash after a completed operation")


def expect_raises(expected: type[StorageError], call: Callable[[], object], text: str) -> None:
    """Raise ``StorageBroken`` unless ``call`` raises ``expected`` with a non-empty message."""
    try:
        call()
    except expected as error:
        expect(str(error), f"{expected.__name__} has an empty message")
        return
    fail(text)


# --- records to store ---------------------------------------------------------------------------


def record_batches(rng: Random, batches: int, value_bytes_max: int = 2000) -> list[list[Record]]:
    """Return random but realistic batches of records, with increasing ballots and slots."""
    round_, slot, result = 1, 1, []
    for _ in range(batches):
        batch: list[Record] = []
        for _ in range(rng.randint(1, 4)):
            ballot = Ballot(round_, rng.randint(1, 3))
            match rng.randrange(8):
                case 0:
                    round_ += 1
                    batch.append(PromisedRecord(Ballot(round_, rng.randint(1, 3))))
                case 1:
                    round_ += 1
                    batch.append(IssuedRecord(Ballot(round_, IDENTITY.node)))
                case 2:
                    batch.append(WatermarkRecord(ballot, rng.randint(0, slot)))
                case 3:
                    batch.append(
                        DecidedRecord(rng.randint(1, slot), _random_value(rng, value_bytes_max))
                    )
                case _:
                    batch.append(AcceptedRecord(ballot, slot, _random_value(rng, value_bytes_max)))
                    slot += rng.randint(0, 2)
        result.append(batch)
    return result


def _random_value(rng: Random, bytes_max: int) -> Value:
    size = rng.choice((0, 1, 40, rng.randint(0, bytes_max)))
    match rng.randrange(4):
        case 0:
            return NOOP
        case 1:
            return Value(rng.randint(0, 2**50), bytes(size))  # whole sectors of zeros
        case _:
            return Value(rng.randint(0, 2**50), rng.randbytes(size))


def accepted_batch(slot: int, commands: bytes = b"command") -> list[Record]:
    """Return one accepted record, as a batch."""
    return [AcceptedRecord(Ballot(2, 1), slot, Value(slot, commands))]


def flatten(batches: Sequence[Sequence[Record]]) -> list[Record]:
    """Return the records of all batches."""
    return [record for batch in batches for record in batch]


def write(storage: Storage, batches: Sequence[Sequence[Record]]) -> None:
    """Append and sync each batch."""
    for batch in batches:
        storage.append(batch)
        storage.sync()


def read(fixture: StorageFixture, context: str) -> list[Record]:
    """Reopen the log, check that it reports no corruption, and return its records."""
    storage = fixture.open()
    loaded = storage.load()
    storage.close()
    expect(loaded.damage is None, f"{context}: false report of corruption: {loaded.damage}")
    return list(loaded.records)


def expect_records(fixture: StorageFixture, expected: Sequence[Record], context: str) -> None:
    """Raise ``StorageBroken`` unless the reopened log has exactly these records."""
    actual = read(fixture, context)
    expect(
        actual == list(expected),
        f"{context}: found {len(actual)} records instead of {len(expected)}:"
        f" [{'; '.join(map(str, actual))}] instead of [{'; '.join(map(str, expected))}]",
    )
