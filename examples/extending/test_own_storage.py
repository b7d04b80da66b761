import contextlib
import itertools
import threading
from collections.abc import Iterator, Sequence

import pytest
from own_storage import Store, StoreLog, key_of

import paxos
from jepsen_like.harness import World, app_test
from paxos.core.messages import SnapshotName
from paxos.storage.base import Identity, StorageFailed
from paxos.testing import storage_suite
from paxos.testing.storage_suite import StorageFixture, StorageOperation


class StoreFixture(Store):
    """A store with fault injection. Its writes are atomic, so a crash falls between two of them."""

    def __init__(self, writes_left: int = 2**62) -> None:
        super().__init__(storage_suite.IDENTITY)
        self.identity, self.writes_left = self.owner, writes_left

    def put(self, key: str, value: bytes) -> None:
        self.count_write()
        super().put(key, value)

    def delete(self, key: str) -> None:
        self.count_write()
        super().delete(key)

    def count_write(self) -> None:
        self.writes_left -= 1
        if self.writes_left == -1:
            raise OSError("injected failure")

    def open(self, expected: Identity | None = None) -> StoreLog:
        return StoreLog(self, expected or self.identity)

    def kill(self) -> None:
        self.lock = threading.Lock()

    def power_cut(self) -> None:
        self.kill()

    def crashes(self, acts: Sequence[StorageOperation]) -> Iterator[tuple[StorageFixture, int]]:
        for writes in itertools.count():
            fixture, done = StoreFixture(writes), 0
            with contextlib.suppress(StorageFailed):
                storage = fixture.open()
                storage.load()
                for act in acts:
                    act(storage)
                    done += 1
            fixture.writes_left = 2**62
            fixture.kill()
            yield fixture, done
            if done == len(acts):
                return

    def spoil_snapshot(self, name: SnapshotName) -> None:
        self.values[key_of(name)] += b"?"

    def break_sync(self) -> None:
        self.writes_left = 0

    def fill(self, full: bool) -> None:
        self.free_bytes = 0 if full else 2**40

    def flips(self) -> Iterator[tuple[str, StorageFixture]]:
        for key, value in self.values.items():
            fixture = StoreFixture()
            fixture.values = self.values | {key: bytes([value[0] ^ 1]) + value[1:]}
            yield key, fixture


@pytest.mark.parametrize("check", storage_suite.CHECKS, ids=lambda check: check.__name__)
def test_store_log_keeps_the_contract(check: storage_suite.Check) -> None:
    check(StoreFixture)


@app_test(machines={}, storage=StoreFixture, examples=30)
async def test_cluster_on_the_store_loses_no_write(world: World) -> None:
    acknowledged = []
    async with paxos.open_client() as client:
        async with world.faults():
            for key in map(str, range(40)):
                with contextlib.suppress(paxos.OutcomeUnknown, paxos.RequestRefused):
                    await client.config.put(key, True)
                    acknowledged.append(key)
        assert [key for key in acknowledged if not (await client.config.get(key)).value] == []
