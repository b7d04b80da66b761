"""A log and its snapshots in a key-value store, and a node that uses them."""

import hashlib
import threading
from collections.abc import Sequence

import trio

import paxos
from paxos import EdgeConfig, codec
from paxos.core.consensus.records import Record
from paxos.core.messages import SnapshotName
from paxos.storage import base
from paxos.storage.batch_body import retained_records


class Store:
    """A stand-in for your database. Each ``put`` and ``delete`` must be atomic and durable."""

    def __init__(self, owner: base.Identity) -> None:
        self.owner, self.lock, self.free_bytes = owner, threading.Lock(), 2**40
        self.values: dict[str, bytes] = {}

    def keys(self, prefix: str) -> list[str]:
        return sorted(key for key in list(self.values) if key.startswith(prefix))

    def put(self, key: str, value: bytes) -> None:
        self.values[key] = value

    def delete(self, key: str) -> None:
        self.values.pop(key, None)


class StoreLog:
    """One value per batch of records, and one per snapshot. Each key ends with a checksum."""

    sync_method = "one atomic put per batch"

    def __init__(self, store: Store, identity: base.Identity) -> None:
        if identity != store.owner:
            raise base.WrongIdentity(f"the store belongs to {store.owner}")
        if not store.lock.acquire(blocking=False):
            raise base.DirectoryInUse("another process uses the store")
        self.identity, self._store = identity, store
        self._staged: list[Record] = []
        self._corrupt: set[SnapshotName] = set()
        self._batch = self._compacted = self._compact_to = 0
        self._failed = self._closed = False

    @property
    def disk_bytes(self) -> int:
        return sum(map(len, list(self._store.values.values())))

    @property
    def room_bytes(self) -> int:
        return 0 if self._failed else self._store.free_bytes

    def load(self) -> base.Loaded:
        records = self._read_log()
        for name in self.snapshots:
            if digest(self._store.values[key_of(name)]) != name.digest:
                self._corrupt.add(name)
        findings = tuple(f"snapshot {name} is corrupt" for name in self._corrupt)
        damage = base.Damage((), False, findings) if findings else None
        usable = [name for name in self.snapshots if name.through >= self._compacted]
        return base.Loaded(records, damage, max(usable, default=None), self._compacted)

    def _read_log(self) -> list[Record]:
        records: list[Record] = []
        for key in self._store.keys("log/"):
            _, batch, compacted, checksum = key.split("/")
            data, start = self._store.values[key], 0
            if digest(data).hex() != checksum:
                raise base.DataDamaged(f"{key} is corrupt")
            if int(compacted) > self._compacted:
                records = []  # this batch replaces all earlier ones
            self._batch, self._compacted = int(batch), int(compacted)
            while start < len(data):
                end = start + 4 + int.from_bytes(data[start : start + 4])
                records.append(codec.decode_record(data[start + 4 : end]))
                start = end
        return records

    def append(self, records: Sequence[Record]) -> None:
        self._check()
        self._staged += records

    def compact(self, through: int) -> None:
        self._compact_to = max(self._compact_to, through)

    def sync(self) -> None:
        self._check()
        records, replaced = self._staged, []
        if self._compact_to > self._compacted:
            records = retained_records([*self._read_log(), *records], self._compact_to)
            replaced, self._compacted = self._store.keys("log/"), self._compact_to
        elif not records:
            return
        data = b"".join(len(each).to_bytes(4) + each for each in map(codec.encode_record, records))
        self._batch, self._staged = self._batch + 1, []
        try:
            self._store.put(f"log/{self._batch:020}/{self._compacted}/{digest(data).hex()}", data)
            for key in replaced:
                self._store.delete(key)
        except OSError as error:
            self._failed = True  # never retry: the write may or may not be durable
            raise base.StorageFailed(f"cannot write to the store: {error}") from error

    def _check(self) -> None:
        if self._failed:
            raise base.StorageFailed("an earlier write to the store failed")

    def reserve(self) -> None:
        if not self._store.free_bytes:
            raise base.StorageFull("the store is full")

    @property
    def snapshots(self) -> tuple[SnapshotName, ...]:
        parts = (key.split("/") for key in self._store.keys("snapshot/"))
        names = {SnapshotName(int(at), int(size), bytes.fromhex(d)) for _, at, size, d in parts}
        return tuple(sorted(names - self._corrupt)[-2:])

    def begin_snapshot(self, through: int) -> base.SnapshotWriter:
        return Upload(self, through)

    def publish(self, name: SnapshotName, data: bytes) -> None:
        self.reserve()
        try:
            self._store.put(key_of(name), data)
            self._corrupt.discard(name)
            for key in set(self._store.keys("snapshot/")) - set(map(key_of, self.snapshots)):
                self._store.delete(key)
        except OSError as error:
            raise base.StorageFailed(f"cannot write to the store: {error}") from error

    def read_snapshot(self, name: SnapshotName, offset: int, length: int) -> bytes:
        data = self._store.values[key_of(name)]  # a KeyError is a LookupError
        if digest(data) != name.digest:
            self._corrupt.add(name)
            raise base.DataDamaged(f"snapshot {name} is corrupt")
        return data[offset : offset + length]

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            self._store.lock.release()


class Upload:
    """A snapshot that is collected in memory, and stored when it is finished."""

    def __init__(self, log: StoreLog, through: int) -> None:
        self._log, self._through, self._data, self._abandoned = log, through, bytearray(), False

    @property
    def size(self) -> int:
        return len(self._data)

    @property
    def digest(self) -> bytes:
        return digest(bytes(self._data))

    def write(self, data: bytes) -> None:
        self._data += data

    def finish(self) -> SnapshotName:
        if self._abandoned:
            raise ValueError("the snapshot was abandoned")
        name = SnapshotName(self._through, self.size, self.digest)
        self._log.publish(name, bytes(self._data))
        return name

    def abandon(self) -> None:
        self._abandoned = True


def digest(data: bytes) -> bytes:
    return hashlib.blake2b(data, digest_size=16).digest()


def key_of(name: SnapshotName) -> str:
    return f"snapshot/{name.through}/{name.size}/{name.digest.hex()}"


async def main() -> None:
    file = paxos.memory_cluster(replicas=1)
    store = Store(file.identity(1))
    for _ in range(2):  # the second start recovers the counter from the store
        storage = StoreLog(store, file.identity(1))
        machines = {"config": EdgeConfig}
        async with paxos.open_node(file, 1, machines=machines, storage=storage) as node:
            print(await node.client.counter("starts").add(1))


if __name__ == "__main__":
    trio.run(main)
