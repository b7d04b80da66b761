"""Test support: replicas of a typed machine without a node, and a consumer that keeps a copy."""

from __future__ import annotations

from contextlib import suppress
from hashlib import blake2b

from jepsen_like.node_sim.feed.shop import make_machine
from paxos import CommandFailed, Stamp, typed
from statemachines.typed.changes import FeedReader
from statemachines.typed.interface import own_schema


class Replica:
    """Calls a machine's hooks in the order of the executor."""

    def __init__(self, machine=None, cluster="a", version=1):
        self.machine = machine or make_machine(3, 1 << 20)
        self.slot, self.digest, self.time, self.version = 0, b"", 0, version
        self.machine._set_cluster_id(cluster)
        self.machine.adopt(version, own_schema(self.machine, version))
        self.apply()

    def apply(self, *commands, seconds=0):
        """Apply one slot."""
        self.slot += 1
        self.time += seconds * 1_000_000
        for position, each in enumerate(commands):
            with suppress(CommandFailed):
                self.machine.apply(typed.request_bytes(each), Stamp(self.slot, position, self.time))
        effect = self.machine._paxos_take_effect()
        self.digest = blake2b(
            b"%s %d %d" % (self.digest, self.slot, effect), digest_size=16
        ).digest()
        self.end_slot()

    def end_slot(self):
        if observe := self.machine._find_slot_observer():
            observe(self.slot, self.digest, self.time, self.time)

    def switch(self, version):
        """Activate a version at the start of the next slot."""
        for each in range(self.version + 1, version + 1):
            self.machine.migrate(Stamp(self.slot + 1, 0, self.time).at_version(each))
        self.machine.adopt(version, own_schema(self.machine, version))
        self.version = version

    def snapshot(self, has_feed=True):
        return [*self.machine.snapshot(), *(self.machine._capture_feed() if has_feed else ())]

    def restored(self, machine=None, cluster="a", chunks=None):
        """Return a replica that starts from a snapshot of this one."""
        other = Replica(machine, cluster, self.version)
        other.machine.restore(self.snapshot() if chunks is None else chunks)
        other.slot, other.digest, other.time = self.slot, self.digest, self.time
        other.end_slot()
        return other


class Consumer:
    """Starts from its cursor for each batch, as after a crash."""

    def __init__(self, machine=None, fields=None):
        self.machine, self.fields = machine or make_machine(3, 1 << 20), fields
        self.cursor, self.tables = None, {}

    def step(self, replica):
        reader, batch = FeedReader("shop", self.machine, self.fields, self.cursor), None
        while batch is None:
            batch = reader.take(replica.machine.query(reader.request()))
        for each in batch.changes:
            if each.kind == "reset":
                self.tables[each.field] = {}
            elif each.kind == "delete":
                self.tables[each.field].pop(each.key, None)
            else:
                self.tables[each.field][each.key] = each.value
        self.cursor = batch.cursor
        return batch

    def catch_up(self, replica):
        """Return the kind, field and key of each change until nothing is left."""
        found = []
        while (batch := self.step(replica)).changes or not batch.is_complete:
            found += [each[:3] for each in batch.changes]
        return found
