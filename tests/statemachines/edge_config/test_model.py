"""The configuration store against a naive reference model that keeps every past state.

The model has no version chains, indexes or pending watches. For any commands, the store must return
the model's results and errors. Every watcher must receive each event of the model's log once and in
order, across restores and compactions, or get an error.

Commands go through a replica's executor, alone or in batches. A batch may repeat requests of
earlier batches, as a client's retry does, and those must not be applied again.
"""

from __future__ import annotations

from dataclasses import dataclass, field

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)

from paxos.core.config import FEATURE
from paxos.core.consensus.value import Value
from paxos.core.messages import OpenSession, Result, Status, Submit
from paxos.core.serving.executor import Executor
from paxos.core.state_machine import CommandFailed, Stamp
from statemachines.edge_config import client, lease_requests
from statemachines.edge_config.client import Condition, Delete, Event, Get, KeyValue, Put
from statemachines.edge_config.format import BYTES, EdgeConfigLimits
from statemachines.edge_config.machine import EdgeConfig

KEYS = ("a", "a/1", "a/2", "ab", "b/1", "b/2/x", "b/@/2", "b/@/1", "b/@/shared-1", "b/@/shared-2")
PATTERNS = ("", "a", "a/", "ab", "b/", "b/2/", "c")
LIMITS = EdgeConfigLimits(keep_revisions=8, answer_items_max=4, answer_bytes_max=24, scan_max=12)

keys = st.sampled_from(KEYS)
values = st.sampled_from([b"on", b"off"]) | st.binary(max_size=6)
leases = st.integers(1, 4)
operations = st.lists(
    st.one_of(
        st.builds(Put, keys, values, lease=st.just(0) | leases),
        st.builds(Delete, keys),
        st.builds(Get, keys),
    ),
    max_size=5,
    unique_by=lambda operation: operation.key,
)
conditions = st.lists(
    st.one_of(
        st.builds(Condition, keys, st.just("value"), st.sampled_from("<>"), values),
        st.builds(
            Condition, keys, st.just("value"), st.sampled_from(["==", "!="]), values | st.none()
        ),
        st.builds(
            Condition,
            keys,
            st.sampled_from(["revision", "created", "version"]),
            st.sampled_from(["==", "!=", "<", ">"]),
            st.integers(0, 12),
        ),
    ),
    max_size=3,
)


@dataclass
class ReferenceModel:
    """The simplest possible implementation of the configuration store."""

    keep: int = LIMITS.keep_revisions
    oldest: int = 0
    states: list[dict[str, KeyValue]] = field(default_factory=lambda: [{}])
    events: list[list[Event]] = field(default_factory=lambda: [[]])
    granted: int = 0
    leases: dict[int, tuple[int, int]] = field(default_factory=dict)  # expiry time and length
    lease_of: dict[str, int] = field(default_factory=dict)

    @property
    def revision(self) -> int:
        return len(self.states) - 1

    @property
    def present(self) -> dict[str, KeyValue]:
        return self.states[-1]

    def change(self, operations: list[Put | Delete | Get], time: int) -> list[object]:
        state = dict(self.present)
        revision = self.revision + 1
        events: list[Event] = []
        results: list[object] = []
        for operation in operations:
            key = operation.key
            old = state.get(key)
            if not isinstance(operation, Get):
                self.lease_of[key] = operation.lease if isinstance(operation, Put) else 0
            if isinstance(operation, Get):
                results.append(old)
            elif isinstance(operation, Put):
                created = old.create_revision if old else revision
                version = old.version + 1 if old else 1
                state[key] = KeyValue(key, operation.value, BYTES, created, revision, version, time)
                events.append(
                    Event("put", key, operation.value, BYTES, revision, created, version, time)
                )
                results.append(True)
            else:
                results.append(old is not None)
                if old:
                    del state[key]
                    events.append(Event("delete", key, None, "", revision, 0, 0, time))
        if events:
            self.states.append(state)
            self.events.append(events)
            self.oldest = max(self.oldest, self.revision - self.keep)
        return results

    def attached(self, lease: int) -> tuple[str, ...]:
        return tuple(sorted(key for key, each in self.lease_of.items() if each == lease))

    def end(self, lease: int, time: int) -> int:
        self.leases.pop(lease, None)
        return len(self.change([Delete(key) for key in self.attached(lease)], time))

    def expire(self, time: int) -> None:
        for ends, lease in sorted((ends, lease) for lease, (ends, _) in self.leases.items()):
            if ends <= time:
                self.end(lease, time)

    def holds(self, condition: Condition) -> bool:
        item = self.present.get(condition.key)
        present: object
        if condition.field == "value":
            present = item.value if item else None
        elif item is None:
            present = 0
        else:
            names = {"revision": "mod_revision", "created": "create_revision"}
            present = getattr(item, names.get(condition.field, condition.field))
        if condition.comparison in ("==", "!="):
            return (present == condition.operand) == (condition.comparison == "==")
        if present is None:
            return False
        less = present < condition.operand  # type: ignore[operator]
        more = present > condition.operand  # type: ignore[operator]
        return bool(less if condition.comparison == "<" else more)

    def history(self, key: str) -> list[Event]:
        base = self.states[self.oldest].get(key)
        kept = [e for events in self.events[self.oldest + 1 :] for e in events if e.key == key]
        if base is not None:
            kept.insert(
                0,
                Event("put", key, base.value, base.content_type, base.mod_revision,
                      base.create_revision, base.version, base.time),
            )  # fmt: skip
        return kept


@dataclass
class Watcher:
    """A watcher of a key or prefix that has seen every event up to ``after``."""

    pattern: str
    exact: bool
    after: int
    is_waiting: bool = False


class StoreAgainstModel(RuleBasedStateMachine):
    """Random commands, restores and watchers."""

    def __init__(self) -> None:
        super().__init__()
        self.machine = EdgeConfig(LIMITS)
        self.model = ReferenceModel()
        self.watchers: list[Watcher] = []
        self.submission: object = OpenSession(1)
        self.executor = Executor({"config": self.machine}, lambda *_: [self.submission], 10, 10_000)
        self.slot = 1
        self.session = self.executor.apply(1, Value(10, b"x", calendar=10), FEATURE).opened[0][1]
        self.sent: list[tuple[bytes, Result]] = []

    def submit(self, commands: list[bytes], repeated: int = 0) -> list[Result]:
        """Apply a batch that starts with a retry of the last ``repeated`` requests."""
        retried = self.sent[len(self.sent) - min(repeated, len(self.sent)) :]
        batch = (*(command for command, _ in retried), *commands)
        first = len(self.sent) - len(retried) + 1
        self.submission = Submit(self.session, first, 0, "config", batch)
        time = self.tick()
        applied = self.executor.apply(self.slot, Value(time, b"x", calendar=time), FEATURE)
        results = applied.results[self.session]
        assert results[: len(retried)] == [result for _, result in retried]
        self.sent += zip(commands, results[len(retried) :], strict=True)
        return results[len(retried) :]

    def apply(self, command: bytes) -> bytes:
        """Apply a command. In every other slot, a no-op follows it, which makes it a batch."""
        result = self.submit([command] + [client.delete_command("absent")] * (self.slot % 2))[0]
        if result.status is not Status.DONE:
            raise CommandFailed(result.data.decode())
        return result.data

    def tick(self) -> int:
        self.slot += 1
        self.model.expire(self.slot * 10)
        return self.slot * 10

    @initialize()
    def start_with_leases(self) -> None:
        self.grant(400)
        self.grant(400)

    @rule(length=st.sampled_from([10, 40, 400]))
    def grant(self, length: int) -> None:
        answer = self.apply(lease_requests.grant_command(length / 1e6))
        self.model.granted += 1
        self.model.leases[self.model.granted] = self.slot * 10 + length, length
        assert lease_requests.decode_grant_response(answer).lease == self.model.granted

    @rule(lease=leases)
    def renew(self, lease: int) -> None:
        (result,) = self.submit([lease_requests.renew_command(lease)])
        assert (result.status is Status.DONE) == (lease in self.model.leases)
        if lease in self.model.leases:
            _, length = self.model.leases[lease]
            self.model.leases[lease] = self.slot * 10 + length, length

    @rule(lease=leases)
    def end(self, lease: int) -> None:
        ended = lease_requests.decode_revoke_response(
            self.apply(lease_requests.revoke_command(lease))
        )
        assert ended.deleted == self.model.end(lease, self.slot * 10)

    @precondition(lambda self: self.model.leases)
    @rule(attached=st.sets(keys, min_size=1), lease=leases)
    def attach(self, attached: set[str], lease: int) -> None:
        self.transaction([], [Put(key, b"", lease=lease) for key in sorted(attached)], [])

    @rule(key=keys, value=values)
    def put(self, key: str, value: bytes) -> None:
        result = client.decode_put(self.apply(client.put_command(key, value)))
        self.model.change([Put(key, value)], self.slot * 10)
        assert result.revision == self.model.revision

    @rule(
        writes=st.lists(st.tuples(keys, st.none() | values), min_size=1, max_size=12),
        repeated=st.integers(0, 3),
    )
    def write_together(self, writes: list[tuple[str, bytes | None]], repeated: int) -> None:
        commands = [
            client.delete_command(key) if value is None else client.put_command(key, value)
            for key, value in writes
        ]
        answers = [result.data for result in self.submit(commands, repeated)]
        for (key, value), answer in zip(writes, answers, strict=True):
            self.model.change([Delete(key) if value is None else Put(key, value)], self.slot * 10)
            decode = client.decode_delete if value is None else client.decode_put
            assert decode(answer).revision == self.model.revision

    @rule(key=keys)
    def delete(self, key: str) -> None:
        result = client.decode_delete(self.apply(client.delete_command(key)))
        assert [result.deleted] == self.model.change([Delete(key)], self.slot * 10)
        assert result.revision == self.model.revision

    @rule(key=keys, expected=st.none() | values | st.integers(0, 12), value=values)
    def compare_and_set(self, key: str, expected: int | bytes | None, value: bytes) -> None:
        command = client.compare_and_set_command(key, expected, value)
        result = client.decode_compare_and_set(self.apply(command))
        name = "revision" if isinstance(expected, int) else "value"
        succeeds = self.model.holds(Condition(key, name, "==", expected))
        current = None if succeeds else self.model.present.get(key)
        if succeeds:
            self.model.change([Put(key, value)], self.slot * 10)
        assert result == client.CompareAndSetResult(succeeds, self.model.revision, current)

    @rule(conditions=conditions, then=operations, otherwise=operations)
    def transaction(
        self,
        conditions: list[Condition],
        then: list[Put | Delete | Get],
        otherwise: list[Put | Delete | Get],
    ) -> None:
        command = client.transaction_command(conditions, then, otherwise)
        (answer,) = self.submit([command])
        succeeds = all(map(self.model.holds, conditions))
        branch = then if succeeds else otherwise
        reads = [self.model.present.get(o.key) for o in branch if isinstance(o, Get)]
        # After a failure, the invariants show that nothing has changed.
        if sum(len(item.value) for item in reads if item) > LIMITS.answer_bytes_max:
            assert b"reads too much" in answer.data
            return
        if {o.lease for o in branch if isinstance(o, Put)} - {0, *self.model.leases}:
            assert answer.data.endswith(b"has ended")
            return
        result = client.decode_transaction(answer.data)
        results = self.model.change(branch, self.slot * 10)
        assert result == client.TransactionResult(
            succeeds,
            self.model.revision,
            tuple(results),  # type: ignore[arg-type]
        )

    @rule(back=st.integers(-1, 10))
    def compact(self, back: int) -> None:
        revision = max(0, self.model.revision - back)
        command = client.compact_command(revision)
        (result,) = self.submit([command])
        if revision > self.model.revision:
            assert b"future revision" in result.data
            return
        self.model.oldest = max(self.model.oldest, revision)
        assert client.decode_retention(result.data).oldest_revision == self.model.oldest

    @rule(keep=st.integers(1, 12))
    def retain(self, keep: int) -> None:
        answer = self.apply(client.retain_command(keep))
        self.model.keep = keep
        self.model.oldest = max(self.model.oldest, self.model.revision - keep)
        assert client.decode_retention(answer).oldest_revision == self.model.oldest

    @rule()
    def restore(self) -> None:
        chunks = list(self.machine.snapshot())
        self.machine.restore(EdgeConfig(LIMITS).snapshot())
        self.machine.restore(chunks)
        assert list(self.machine.snapshot()) == chunks

    def is_pinned(self, prefix: str, revision: int) -> bool:
        """Return whether the node claims to retain a revision for a watch or a paged read."""
        return any(
            not exact and prefix.startswith(text) and pin.since <= revision
            for (text, exact), pin in self.machine._store.readers.pins.items()
        )

    @rule(prefix=st.sampled_from(PATTERNS), back=st.integers(0, 8), limit=st.integers(1, 5))
    def read_range(self, prefix: str, back: int, limit: int) -> None:
        revision = max(0, self.model.revision - back)
        if revision < self.model.oldest and not self.is_pinned(prefix, revision):
            with pytest.raises(CommandFailed, match=rf"kept revision is {self.model.oldest}$"):
                self.machine.query(client.range_query(prefix, revision=revision))
            return
        found: list[KeyValue] = []
        start: str | None = ""
        while start is not None:
            query = client.range_query(prefix, start=start, limit=limit, revision=revision)
            page = client.decode_page(self.machine.query(query))
            assert page.revision == revision
            found += page.items
            start = page.next_key
        state = self.model.states[revision]
        assert found == [state[key] for key in sorted(state) if key.startswith(prefix)]

    @rule(key=keys)
    def read_history(self, key: str) -> None:
        found: list[Event] = []
        after: int | None = 0
        while after is not None:
            page = client.decode_history(self.machine.query(client.history_query(key, after)))
            found += page.events
            after = page.next_after
        assert found == self.model.history(key)

    @rule(pattern=st.sampled_from(PATTERNS), exact=st.booleans(), back=st.integers(0, 8))
    def begin_watch(self, pattern: str, exact: bool, back: int) -> None:
        if len(self.watchers) < 6:
            after = max(0, self.model.revision - back)
            exact = exact and pattern in KEYS
            self.watchers.append(Watcher(pattern, exact, after))

    def matching(self, watcher: Watcher) -> list[Event]:
        return [
            event
            for events in self.model.events[watcher.after + 1 :]
            for event in events
            if (
                event.key == watcher.pattern
                if watcher.exact
                else event.key.startswith(watcher.pattern)
            )
        ]

    @rule(number=st.integers(0, 5))
    def follow_watch(self, number: int) -> None:
        if number >= len(self.watchers):
            return
        watcher = self.watchers[number]
        matching = self.matching(watcher)
        query = client.watch_query(watcher.pattern, watcher.after, watcher.exact)
        answer = None
        failure: CommandFailed | None = None
        try:
            answer = self.machine.watch(query)
        except CommandFailed as refused:
            failure = client.decode_failure(refused)
        if failure is not None:
            # Correct only if the revision was compacted, which ends the watch.
            assert isinstance(failure, client.RevisionCompacted)
            assert watcher.after < self.model.oldest == failure.oldest
            self.watchers.remove(watcher)
            return
        watcher.is_waiting = answer is None
        if answer is None:
            assert matching == []
            return
        batch = client.decode_watch(answer)
        assert batch.revision > watcher.after
        expected = [event for event in matching if event.revision <= batch.revision]
        assert list(batch.events) == expected
        watcher.after = batch.revision

    @rule()
    def poll_stirred_watches(self) -> None:
        """Poll as a replica with many watches does: a watch that is left out has no event."""
        stirred = self.machine.stirred_queries()
        for number, watcher in reversed(list(enumerate(self.watchers))):
            query = client.watch_query(watcher.pattern, watcher.after, watcher.exact)
            if watcher.is_waiting and stirred is not None and query not in stirred:
                assert self.matching(watcher) == []
            else:
                self.follow_watch(number)

    @invariant()
    def leases_are_right(self) -> None:
        for lease in range(1, self.model.granted + 1):
            found = lease_requests.decode_lease(
                self.machine.query(lease_requests.lease_query(lease))
            )
            assert (bool(found), found.keys) == (
                lease in self.model.leases,
                self.model.attached(lease),
            )
        assert self.machine.due() == min(
            (end for end, _ in self.model.leases.values()), default=None
        )

    @invariant()
    def wait_queue_is_right(self) -> None:
        queued = sorted(
            (item.create_revision, key) for key, item in self.model.present.items() if "@" in key
        )
        for created, key in queued:
            query = lease_requests.position_query(key, "b/@/")
            ahead = [
                k for at, k in queued if at < created and not ("shared" in k and "shared" in key)
            ]
            assert lease_requests.decode_position(
                self.machine.query(query)
            ) == lease_requests.Position(
                self.model.revision, len(ahead), ahead[-1] if ahead else None, len(queued)
            )

    @invariant()
    def counts_are_right(self) -> None:
        stats = client.decode_stats(self.machine.query(client.stats_query()))
        model = self.model
        kept = sum(map(len, model.events[model.oldest + 1 :])) + len(model.states[model.oldest])
        expected = (model.revision, model.oldest, len(model.present), kept, model.keep)
        assert stats == client.Stats(*expected)

    @invariant()
    def present_is_right(self) -> None:
        for key in KEYS:
            found = client.decode_get(self.machine.query(client.get_query(key)))
            assert found.item == self.model.present.get(key)


@pytest.mark.gate
@pytest.mark.slow
def test_store_agrees_with_its_model() -> None:
    run_state_machine_as_test(StoreAgainstModel, settings=settings(stateful_step_count=60))


def test_paged_read_keeps_its_revision_readable_after_compaction() -> None:
    state = StoreAgainstModel()
    state.start_with_leases()
    state.attach(attached={"a", "a/1"}, lease=1)
    state.retain(keep=1)
    revision = state.model.revision
    state.read_range(prefix="a", back=0, limit=1)
    state.delete(key="a")
    state.delete(key="a/1")
    assert revision < state.model.oldest
    assert state.is_pinned("a/", revision)
    assert not state.is_pinned("", revision)
    for prefix in PATTERNS:
        state.read_range(prefix=prefix, back=2, limit=1)


@given(
    writes=st.lists(st.tuples(st.sampled_from(KEYS), st.integers(0, 12)), min_size=1, max_size=80),
    pattern=st.sampled_from(PATTERNS),
    batch=st.integers(1, 7),
)
def test_long_poll_loop_sees_every_event_once_across_compactions(
    writes: list[tuple[str, int]], pattern: str, batch: int
) -> None:
    machine = EdgeConfig(LIMITS)
    expected: list[tuple[int, str]] = []
    seen: list[tuple[int, str]] = []
    after = 0
    for number, (key, compaction) in enumerate(writes, 1):
        machine.apply(client.put_command(key, b""), Stamp(number, 0, 0))
        if key.startswith(pattern):
            expected.append((number, key))
        if number % batch:
            continue
        # As a replica does: after a batch, ask again until there is nothing new.
        while (answer := machine.watch(client.watch_query(pattern, after))) is not None:
            found = client.decode_watch(answer)
            seen += [(event.revision, event.key) for event in found.events]
            after = found.revision
        assert seen == expected
        if compaction == 0:
            machine.apply(client.compact_command(number), Stamp(number, 1, 0))
