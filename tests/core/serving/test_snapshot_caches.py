"""The executor captures a state machine's cache with its snapshot, and passes it to a restore."""

from paxos.core.serving import hooks
from paxos.core.snapshot import SnapshotCache


class Caching:
    def __init__(self, cache=None):
        self.cache, self.restored = cache, None

    def restore(self, chunks):
        self.restored = list(chunks), None

    def _capture_cache(self):
        return self.cache

    def _restore_with_cache(self, chunks, cache):
        self.restored = list(chunks), list(cache)
        return self.cache


class Derived(Caching):
    """It may have another snapshot than its base class."""


def test_only_machines_with_their_own_hook_and_a_cache_are_captured():
    machines = {"a": Caching([b"pages"]), "b": Caching(), "c": Derived([b"pages"])}
    assert hooks.capture_caches(machines).unsaved == {"a": [b"pages"]}


def test_restore_reads_the_stored_cache_and_leaves_a_rebuilt_one_to_be_saved():
    cache = SnapshotCache({}, lambda name: [name.encode()])
    machines = {"a": Caching([b"rebuilt"]), "b": Caching(), "c": Derived([b"rebuilt"])}
    for name, machine in machines.items():
        hooks.restore(name, machine, [b"state"], cache)
    assert [each.restored[1] for each in machines.values()] == [[b"a"], [b"b"], None]
    assert cache.unsaved == {"a": [b"rebuilt"]}
