"""An edge's partial copy of the configuration: it matches the source, or reports why it cannot."""

from __future__ import annotations

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from benchmarks.support.call_counter import CallCounter
from paxos.core.state_machine import CommandFailed, StateMachine, Watchable
from statemachines.common.snapshot_records import SnapshotDamaged
from statemachines.config_copy.machine import MODE_REPAIR, MODE_REPLACE, MODE_UPDATE, ConfigCopy
from statemachines.config_copy.requests import (
    CopyPosition,
    KeyInfo,
    apply_changes_command,
    changes_since_query,
    decode_changes,
    decode_digest,
    decode_key_infos,
    decode_status,
    digest_query,
    key_info_query,
    status_query,
    switch_state_commands,
)
from statemachines.edge_config import client
from statemachines.edge_config.client import Delete, Put
from statemachines.edge_config.format import EdgeConfigLimits
from statemachines.edge_config.machine import EdgeConfig
from tests.statemachines.config_copy.replication import SCOPE, at, follow, items_of

KEYS = st.sampled_from(["a/1", "a/2", "b/1", "b/2", "g/1"])


def copy_of(source: EdgeConfig) -> ConfigCopy:
    copy = ConfigCopy()
    follow(source, copy)
    return copy


def test_config_copy_is_a_watchable_state_machine() -> None:
    assert isinstance(ConfigCopy(), StateMachine)
    assert isinstance(ConfigCopy(), Watchable)


def test_read_before_the_first_sync_fails_instead_of_reporting_absent() -> None:
    with pytest.raises(CommandFailed, match="has not reached the cluster"):
        ConfigCopy().query(client.get_query("a/1"))
    with pytest.raises(CommandFailed, match="has not reached the cluster"):
        ConfigCopy().watch(client.watch_query("a/", 0))


@pytest.mark.parametrize(
    "query",
    [
        client.get_query("b/1"),
        client.range_query("b/"),
        client.history_query("b/1"),
        changes_since_query(("a/", "b/"), 0),
    ],
)
def test_read_outside_the_scope_fails_instead_of_reporting_absent(query: bytes) -> None:
    copy = copy_of(EdgeConfig())
    with pytest.raises(CommandFailed, match="is not in the scope of this edge, which is a/, g/"):
        copy.query(query)
    with pytest.raises(CommandFailed, match="not in the scope"):
        copy.watch(client.watch_query("b/", 0))


def test_listing_all_keys_fails_and_reports_the_available_prefixes() -> None:
    with pytest.raises(CommandFailed, match="a part only: name a prefix, such as a/, g/"):
        copy_of(EdgeConfig()).query(client.range_query(""))


def test_changes_after_a_revision_gap_are_rejected() -> None:
    copy = copy_of(EdgeConfig())
    for of in (
        CopyPosition("one", SCOPE, 5),
        CopyPosition("two", SCOPE, 0),
        CopyPosition("one", ("a/",), 0),
    ):
        with pytest.raises(CommandFailed, match="not where these changes begin"):
            copy.apply(apply_changes_command(of, 9, []), at())


def test_resync_with_a_missing_or_misordered_chunk_is_rejected() -> None:
    copy = copy_of(EdgeConfig())
    item = ("a/1", b"v", client.BYTES, 1, 1, 1, 5)
    first, last = switch_state_commands(CopyPosition("one", SCOPE, 7), [item], MODE_UPDATE)
    with pytest.raises(CommandFailed, match="parts are missing"):
        copy.apply(last, at())
    copy.apply(first, at())
    with pytest.raises(CommandFailed, match="a part out of place"):
        copy.apply(first.replace(b"\x29\x00", b"\x29\x03", 1), at())
    copy.apply(last, at())
    assert [each.key for each in items_of(copy, "a/")] == ["a/1"]


def test_copy_rejects_an_older_revision_of_the_same_cluster() -> None:
    source = EdgeConfig()
    for _ in range(5):
        source.apply(client.put_command("a/1", b""), at())
    copy = copy_of(source)
    commands = list(switch_state_commands(CopyPosition("one", SCOPE, 3), [], MODE_REPLACE))
    copy.apply(commands[0], at())
    with pytest.raises(CommandFailed, match="has a later revision"):
        copy.apply(commands[1], at())


def test_range_digests_match_exactly_when_the_replicated_keys_do() -> None:
    source = EdgeConfig(EdgeConfigLimits(answer_items_max=2))
    for key in ("a/1", "a/2", "a/3", "b/1"):
        source.apply(client.put_command(key, b"v"), at())
    copy = copy_of(source)
    copy.apply(client.put_command("a/1", b"waits"), at())
    revision, digest, stop = decode_digest(source.query(digest_query("a/", "", None, None)))
    assert (revision, stop) == (4, "a/3")
    assert decode_digest(copy.query(digest_query("a/", "", stop, 4))) == (4, digest, None)
    source.apply(client.put_command("a/2", b"w"), at())
    assert decode_digest(source.query(digest_query("a/", "", stop, None)))[1] != digest
    assert decode_digest(source.query(digest_query("a/", "", stop, 4)))[1] == digest


def test_key_listing_at_an_edge_excludes_pending_writes() -> None:
    source = EdgeConfig()
    source.apply(client.put_command("a/1", b"v"), at())
    copy = copy_of(source)
    copy.apply(client.put_command("a/1", b"waits"), at())
    copy.apply(client.put_command("a/2", b"waits"), at())
    query = key_info_query("a/", "", 9, None)
    assert decode_key_infos(copy.query(query)) == decode_key_infos(source.query(query))
    assert decode_key_infos(copy.query(query)) == (1, [KeyInfo("a/1", 1, 1)], None)


def test_repair_rolls_the_copy_back_and_cancels_watches_ahead_of_it() -> None:
    source = EdgeConfig()
    for _ in range(5):
        source.apply(client.put_command("a/1", b""), at())
    copy = copy_of(source)
    item = ("a/1", b"v", client.BYTES, 1, 3, 3, 5)
    for command in switch_state_commands(CopyPosition("one", SCOPE, 3), [item], MODE_REPAIR):
        copy.apply(command, at())
    assert [each.value for each in items_of(copy, "a/")] == [b"v"]
    with pytest.raises(CommandFailed, match="compacted"):
        copy.watch(client.watch_query("a/", 5))
    assert copy.watch(client.watch_query("a/", 3)) is None


def test_new_cluster_id_replaces_the_whole_copy() -> None:
    source, other = EdgeConfig(), EdgeConfig()
    source.apply(client.put_command("a/1", b""), at())
    source.apply(client.put_command("a/1", b""), at())
    copy = copy_of(source)
    other.apply(client.put_command("a/2", b""), at())
    assert not follow(other, copy, life="two")
    assert items_of(copy, "a/") == items_of(other, "a/")


def test_snapshot_of_another_state_machine_is_rejected() -> None:
    with pytest.raises(SnapshotDamaged):
        ConfigCopy().restore(EdgeConfig().snapshot())


class CopyMatchesSource(RuleBasedStateMachine):
    """Writes, compactions, restarts and catching up, in any order."""

    def __init__(self) -> None:
        super().__init__()
        self.source = EdgeConfig(EdgeConfigLimits(keep_revisions=6, answer_items_max=2))
        self.copy = ConfigCopy(EdgeConfigLimits(keep_revisions=4))
        self.time = 1
        self.told: list[tuple[str, int]] = []  # by a watch of the copy
        self.watched = 0

    def write(self, command: bytes) -> None:
        self.time += 1
        self.source.apply(command, at(self.time))

    @rule(key=KEYS, value=st.binary(max_size=2))
    def put(self, key: str, value: bytes) -> None:
        self.write(client.put_command(key, value))

    @rule(key=KEYS)
    def delete(self, key: str) -> None:
        self.write(client.delete_command(key))

    @rule(one=KEYS, other=KEYS)
    def transact(self, one: str, other: str) -> None:
        if one != other:
            self.write(client.transaction_command((), [Put(one, b"t"), Delete(other)]))

    @rule()
    def follow(self) -> None:
        follow(self.source, self.copy)
        self.watch()
        for prefix in SCOPE:
            assert items_of(self.copy, prefix) == items_of(self.source, prefix)

    def watch(self) -> None:
        """Watch the copy as a client does, and check that each event really happened."""
        while True:
            try:
                answer = self.copy.watch(client.watch_query("a/", self.watched))
            except CommandFailed as failure:
                compacted = client.decode_failure(failure)
                assert isinstance(compacted, client.RevisionCompacted)
                self.watched = compacted.oldest
                continue
            if answer is None:
                return
            batch = client.decode_watch(answer)
            for event in batch.events:
                assert event.revision > self.watched
                if (
                    event.revision
                    > client.decode_stats(self.source.query(client.stats_query())).oldest_revision
                ):
                    found = self.source._store.log[event.revision]
                    assert next(version for version, _ in found if version[0] == event.key) == (
                        event.key,
                        event.value,
                        event.content_type,
                        event.create_revision,
                        event.revision,
                        event.version,
                        event.time,
                    )
            self.watched = batch.revision

    @rule()
    def restart(self) -> None:
        chunks = list(self.copy.snapshot())
        self.copy = ConfigCopy(EdgeConfigLimits(keep_revisions=4))
        self.copy.restore(chunks)
        assert list(self.copy.snapshot()) == chunks

    @invariant()
    def copy_is_never_ahead(self) -> None:
        about = decode_status(self.copy.query(status_query())).position
        assert (
            about.revision <= client.decode_stats(self.source.query(client.stats_query())).revision
        )


TestCopyMatchesSource = pytest.mark.slow(CopyMatchesSource.TestCase)


def test_scope_watch_reports_exactly_the_changes_in_scope() -> None:
    cluster = EdgeConfig()
    cluster.apply(client.put_command("a/1", b"0"), at())
    told = []
    through = 1
    for number, key in enumerate(("a/1", "c/1", "b/1", "c/2", "a/2")):
        query = changes_since_query(("a/", "b/"), through)
        assert cluster.watch(query) is None
        cluster.apply(client.put_command(key, b"%d" % number), at())
        answer = cluster.watch(query)
        assert (answer is None) == key.startswith("c/")
        if answer is not None:
            assert answer == cluster.query(query)
            through, items = decode_changes(answer)
            told += [item[0] for item in items]
    assert told == ["a/1", "b/1", "a/2"]


def test_skipping_revisions_without_changes_has_constant_cost() -> None:
    def calls(through: int) -> int:
        copy = ConfigCopy(EdgeConfigLimits(keep_revisions=100))
        for command in switch_state_commands(CopyPosition("one", SCOPE, 1), [], MODE_REPLACE):
            copy.apply(command, at())
        assert copy.watch(changes_since_query(SCOPE, 1)) is None
        item = ("a/1", b"new", "t", through, through, 1, 0)
        with CallCounter() as counter:
            copy.apply(apply_changes_command(CopyPosition("one", SCOPE, 1), through, [item]), at())
            told = copy.watch(changes_since_query(SCOPE, 1))
        assert told is not None
        assert decode_changes(told) == (through, [item])
        return counter.calls

    assert calls(1_000) == calls(1_000_000)
