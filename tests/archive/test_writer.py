"""The writer's decisions, on virtual time with the real intervals."""

from __future__ import annotations

import copy
from itertools import count

import pytest

from paxos.archive import admin, verification
from paxos.archive.coverage import log_chain, restorable_ranges
from paxos.archive.errors import ArchiveUnreachable
from paxos.archive.format import describe_entries, encode_entries
from paxos.archive.owner import KEYS_MAX
from paxos.archive.verification import find_corrupt
from tests.archive.fake_node import CLUSTER, FakeCluster

WRITE = b"w" * 100


@pytest.fixture(autouse=True)
def short_delays():
    """Keep the real intervals."""


def started(size=3, **options):
    cluster = FakeCluster(size=size, **options)
    for place in "abc"[:size]:
        cluster.start(place)
    cluster.run(5, WRITE)
    cluster.run(5)
    return cluster


def restart(cluster, place="a", **options):
    return cluster.start(place, cluster.nodes.pop().keys, **options)


def fork(cluster):
    """Return a stopped cluster with the same log and the same archive."""
    return FakeCluster(cluster.store, [], list(cluster.log), cluster.size)


def read_all(archive, files=None):
    entries = {}
    for file in log_chain(archive.list_log() if files is None else files, 0, 2**62):
        entries |= {each.slot: each for each in archive.read_log(file)[1]}
    return list(entries.values())


def assert_healthy(cluster):
    cluster.run(5)
    assert [(n.status["error"], n.status["lag_s"]) for n in cluster.nodes] == [("", 0)] * len(
        cluster.nodes
    )
    assert read_all(cluster.archive) == cluster.log


def refuse(*kinds):
    def before(kind, key):
        if kind in kinds:
            raise ArchiveUnreachable(f"{kind} is denied")

    return before


def corrupt(cluster, file):
    key = f"{CLUSTER}/{file.key}"
    cluster.store.objects[key] = cluster.store.objects[key][:-2] + b"?!"


# --- one writer ---


def test_followers_neither_list_nor_upload():
    cluster, kinds = started(), set()
    for node in cluster.nodes[1:]:
        node.store.before = lambda kind, key: kinds.add((kind, key))
    cluster.run(130, WRITE)
    assert kinds == {("GET", "owner")}
    assert_healthy(cluster)


@pytest.mark.slow
def test_requests_for_one_write_a_second_stay_within_the_monthly_budget():
    # The prices of S3 Standard. The budget is a third of the cost if every node listed the bucket.
    dollars_per_million = {"PUT": 5.0, "LIST": 5.0, "GET": 0.4}
    dollars_per_month_max, month_s = 8.35, 30 * 86_400
    cluster, seconds = started(), 3600
    cluster.store.requests.clear()
    cluster.run(seconds, WRITE)
    requests = cluster.store.requests
    dollars = sum(requests[kind] * price / 1e6 for kind, price in dollars_per_million.items())
    assert dollars * month_s / seconds <= dollars_per_month_max
    assert len(cluster.store.objects) < 400  # far fewer than uploads, because files are merged
    assert requests["GET"] < requests["PUT"]
    assert_healthy(cluster)


@pytest.mark.parametrize("has_stopped", [False, True])
def test_follower_uploads_within_its_delay_when_the_leader_cannot(has_stopped):
    cluster = started()
    cluster.run(70, WRITE)
    cluster.nodes[0].store.before = refuse("GET", "LIST", "PUT")
    if has_stopped:
        del cluster.nodes[0]
    for _ in range(10):
        cluster.run(1, WRITE)
        assert len(read_all(cluster.archive)) >= len(cluster.log) - 3


def test_follower_fills_in_the_slots_that_the_leader_never_saw():
    cluster = started()
    cluster.decide()
    follower = cluster.nodes.pop()
    cluster.decide()
    follower.writer.backlog.append(cluster.log[-1], cluster.now)
    cluster.nodes.clear()
    cluster.decide()
    cluster.start("c", follower.keys, compacted=len(cluster.log) - 1)
    cluster.start("b")
    cluster.run(20)
    assert_healthy(cluster)
    assert not cluster.nodes[0].status["gaps"]


# --- the fence ---


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("is_running", [False, True])
def test_copy_writes_nothing_whether_or_not_the_original_runs(size, is_running):
    cluster = started(size)
    keys, staging = [node.keys for node in cluster.nodes], fork(cluster)
    before = dict(cluster.store.objects)
    for place, each in zip("xyz", keys, strict=False):
        staging.start(place, each)
    staging.run(70, b"staging")
    assert cluster.store.objects == before
    for node in staging.nodes:
        assert node.status["is_failing"] and "paxos archive take-over" in node.status["error"]
    if not is_running:
        cluster.nodes.clear()
        for place, each in zip("abc", keys, strict=False):
            cluster.start(place, each)
    cluster.run(3, WRITE)
    assert_healthy(cluster)


@pytest.mark.parametrize(("size", "age_s"), [(1, 60), (3, 120)])
def test_clone_at_the_same_place_is_refused_once_the_key_has_rotated(size, age_s):
    cluster = started(size)
    keys, clone = [node.keys for node in cluster.nodes], fork(cluster)
    cluster.run(age_s)
    before = dict(cluster.store.objects)
    for place, each in zip("abc", keys, strict=False):
        clone.start(place, each)
    clone.run(10, b"staging")
    assert cluster.store.objects == before


def test_cluster_of_one_that_grows_fails_over():
    cluster = started(1)
    cluster.size = 3
    cluster.start("b"), cluster.start("c")
    cluster.run(5)
    del cluster.nodes[0]
    cluster.run(3, WRITE)
    assert_healthy(cluster)


def test_members_that_replace_all_others_get_the_key_from_them():
    cluster = started()
    for place in "xyz":
        cluster.start(place)
        cluster.run(2, WRITE)
        del cluster.nodes[0]
    cluster.run(2, WRITE)
    assert_healthy(cluster)


def test_take_over_admits_a_moved_cluster_and_refuses_the_old_one():
    old = started(1)
    moved = fork(old)
    node = moved.start("x", old.nodes[0].keys)
    moved.run(3, WRITE)
    admin.take_over(moved.archive, int(node.status["next_key"]))
    assert_healthy(moved)
    old.run(10)
    old.run(3, b"old")
    assert "another deployment" in old.nodes[0].status["error"]
    assert read_all(moved.archive) == moved.log


def test_start_at_a_wrong_place_does_not_lose_the_key():
    cluster = started(1)
    restart(cluster, "x")
    cluster.run(3, WRITE)
    restart(cluster, "a")
    assert_healthy(cluster)


@pytest.mark.parametrize("size", [1, 3])
def test_long_outage_of_puts_never_locks_the_cluster_out(size):
    cluster = started(size)
    for node in cluster.nodes:
        node.store.before = refuse("PUT")
    cluster.run(60 + 2 * KEYS_MAX)
    for node in cluster.nodes:
        node.store.before = refuse()
    cluster.run(1, WRITE)
    assert_healthy(cluster)


class Crash(BaseException):
    pass


def crash_at(node, number):
    """Stop a node before or after a request, counting both."""
    points = count()

    def point(*_):
        if next(points) == number:
            raise Crash

    node.store.before = node.store.after = point


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("age_s", [0, 59])
def test_crash_at_any_request_never_locks_the_cluster_out(size, age_s):
    for number in range(12):
        cluster = FakeCluster(size=size)
        leader, *_ = [cluster.start(place) for place in "abc"[:size]]
        cluster.run(age_s)
        crash_at(leader, number)
        with pytest.raises(Crash):
            cluster.run(20, WRITE)
        del cluster.nodes[0]
        if size == 1:
            cluster.start("a", leader.keys)
        assert_healthy(cluster)


@pytest.mark.parametrize("place", ["a", "x"])
def test_vanished_archive_is_not_recreated_until_it_is_taken_over(place):
    cluster = started(1)
    cluster.store.objects.clear()
    node = restart(cluster, place)
    cluster.run(5, WRITE)
    assert not cluster.store.objects and "Mount its volume" in node.status["error"]
    admin.take_over(cluster.archive, int(node.status["next_key"]))
    assert_healthy(cluster)


def test_deleted_owner_record_is_recreated_by_the_owner_only():
    cluster = started(1)
    del cluster.store.objects[f"{CLUSTER}/owner"]
    staging = fork(cluster)
    staging.start("x", cluster.nodes[0].keys)
    staging.run(5, b"staging")
    cluster.run(10, WRITE)
    assert_healthy(cluster)


def test_follower_that_does_not_see_the_archive_reports_it():
    cluster = started()
    follower = cluster.nodes[1]
    follower.store.objects = {}
    cluster.run(61)
    assert follower.status["is_failing"] and not follower.store.objects


@pytest.mark.parametrize("has_conditional_puts", [False, True])
def test_store_without_conditional_puts_is_noticed_and_still_used(has_conditional_puts):
    store = FakeCluster().store
    store.has_conditional_puts = has_conditional_puts
    cluster = started(store=store)
    assert cluster.nodes[0].status["has_conditional_puts"] is has_conditional_puts
    assert_healthy(cluster)


# --- health ---


def test_corrupt_snapshot_is_found_and_replaced():
    cluster = FakeCluster(size=1)
    for _ in range(5):
        cluster.decide()
    cluster.start("a", compacted=4)
    cluster.run(5)
    (snapshot,) = cluster.archive.list_snapshots()
    corrupt(cluster, snapshot)
    assert list(find_corrupt(cluster.archive.verify, cluster.archive.list_files())) == [snapshot]
    cluster.run(65)
    assert [f["file"] for e, f in cluster.nodes[0].events if "corrupt" in e] == [snapshot.key]
    assert not find_corrupt(cluster.archive.verify, cluster.archive.list_files())
    assert not cluster.nodes[0].status["error"]


def test_unrestorable_archive_fails_until_a_snapshot_has_repaired_it():
    cluster = started(1)
    (node,) = cluster.nodes
    corrupt(cluster, cluster.archive.list_log()[1])
    node.snapshot = lambda _: None
    cluster.run(65)
    assert node.status["is_failing"] and "nothing after" in node.status["error"]
    del node.snapshot
    cluster.run(5)
    assert not node.status["is_failing"] and len(node.status["gaps"]) == 1


def test_denied_downloads_fail_an_idle_cluster():
    cluster = started(1)
    (node,) = cluster.nodes
    node.store.before = lambda kind, key: key == "owner" or refuse("GET")(kind, key)
    cluster.run(61)
    assert node.status["is_failing"] and "GET is denied" in node.status["error"]


def test_follower_that_may_only_read_fails_before_it_has_to_take_over():
    cluster = started()
    follower = cluster.nodes[1]
    follower.store.before = refuse("PUT")
    cluster.run(670)
    assert follower.status["is_failing"] and "PUT is denied" in follower.status["error"]


def test_slow_listing_does_not_delay_the_first_snapshot():
    cluster = FakeCluster(size=1)
    for _ in range(5):
        cluster.decide()
    node = cluster.start("a", compacted=4)
    node.store.before = lambda kind, _: setattr(cluster, "now", cluster.now + 3 * (kind == "LIST"))
    node.snapshot = lambda _: None
    cluster.run(2)
    assert node.status["is_failing"]
    del node.snapshot
    cluster.run(2)
    assert cluster.archive.list_snapshots() and not node.status["is_failing"]


def test_archive_that_hangs_fails_an_idle_cluster():
    cluster = started(1)
    cluster.now += 200  # no task returns
    assert "has not responded" in cluster.nodes[0].status["error"]


@pytest.mark.parametrize("index", [0, 1])
@pytest.mark.parametrize("damage", ["deleted", "corrupt"])
def test_gap_is_remembered_until_it_is_accepted(index, damage):
    cluster = started(1)
    restart(cluster)  # adds a snapshot, so that the latest state does not need the file
    cluster.run(5)
    file = cluster.archive.list_log()[index]
    cluster.archive.delete([file]) if damage == "deleted" else corrupt(cluster, file)
    cluster.run(310)
    (gap,) = cluster.nodes[0].status["gaps"]
    node = restart(cluster, compacted=len(cluster.log) - 1)
    cluster.run(1)
    assert node.status["gaps"] == [gap]
    assert len(admin.accept_gaps(cluster.archive)) == 1
    cluster.run(310)
    assert not node.status["gaps"]


def test_longer_retention_makes_no_gap_of_what_has_expired():
    cluster = started(1, retention_us=30 * 10**6)
    cluster.run(200, WRITE)
    assert restorable_ranges(cluster.archive.list_files())[0].first > 1
    cluster.retention_us *= 1000
    node = restart(cluster, compacted=len(cluster.log) - 1)
    cluster.run(10)
    assert not node.status["gaps"] and not node.status["error"]


def test_denied_deletion_is_an_error_but_no_failure():
    cluster = started(1, retention_us=30 * 10**6)
    cluster.nodes[0].store.before = refuse("DELETE")
    cluster.run(200, WRITE)
    assert (cluster.nodes[0].status["error"], cluster.nodes[0].status["is_failing"]) == (
        "DELETE is denied",
        False,
    )


def test_verification_of_a_large_snapshot_is_paced_by_its_size():
    cluster = FakeCluster(size=1)
    cluster.decide()
    node, reads = cluster.start("a"), []
    node.writer.require_snapshot(1)
    read = node.snapshot(1)
    node.snapshot = lambda _: lambda: (read()[0], [bytes(4_000_000)])
    node.store.before = lambda kind, key: kind == "GET" and "snapshot" in key and reads.append(key)
    cluster.run(900)
    assert 1 <= len(reads) <= 2


# --- merging ---


def test_merged_file_has_every_slot_and_digest_and_serves_an_earlier_listing():
    cluster = started(1)
    cluster.run(280, WRITE)
    reader = cluster.archive
    parts = {file: reader.read_log(file) for file in reader.list_log()}
    cluster.run(630)
    assert len(reader.list_log()) == 1
    for file, (header, entries) in parts.items():
        merged_header, merged_entries = reader.read_log(file)
        assert (merged_header[1:], merged_entries) == (header[1:], entries)
        assert reader.verify(file).cluster_file == header.cluster_file
    assert_healthy(cluster)


@pytest.mark.parametrize("cause", ["purge", "settings"])
def test_merged_file_ends_at_a_purge_and_at_a_change_of_settings(cause):
    cluster = started(1)
    cluster.run(80, WRITE)
    cluster.run(2)
    if cause == "purge":
        slot = cluster.purge_slot = cluster.decide()
    else:
        slot = len(cluster.log)
        restart(cluster, settings="new").writer.require_snapshot(0)
        cluster.nodes[0].snapshot = lambda _: None
    cluster.run(2)
    cluster.run(80, WRITE)
    cluster.run(620)
    assert [(f.first, f.last) for f in cluster.archive.list_log()] == [
        (1, slot),
        (slot + 1, len(cluster.log)),
    ]


def test_purge_without_its_snapshot_delays_merging():
    cluster = started(1)
    cluster.nodes[0].snapshot = lambda _: None
    cluster.purge_slot = cluster.decide()
    cluster.run(100, WRITE)
    cluster.run(620)
    assert not any(f.first <= cluster.purge_slot < f.last for f in cluster.archive.list_log())


@pytest.mark.slow
def test_crash_at_any_request_of_a_merge_loses_no_slot():
    original = started(1)
    original.run(70, WRITE)
    original.run(215)
    for number in range(0, 150, 3):
        cluster = fork(original)
        cluster.store = copy.deepcopy(original.store)
        node = cluster.start("a", original.nodes[0].keys)
        crash_at(node, number)
        with pytest.raises(Crash):
            cluster.run(2000)
        assert read_all(cluster.archive) == cluster.log
        restart(cluster)
        cluster.run(610)
        assert len(cluster.archive.list_log()) == 1
        assert_healthy(cluster)


def test_parts_outlive_a_corrupt_merged_file_and_replace_it(monkeypatch):
    monkeypatch.setattr(verification, "SCRUB_FILES_MAX", 0)  # the merge itself must notice
    cluster = started(1)
    cluster.run(100, WRITE)
    cluster.run(200)
    corrupt(cluster, max(cluster.archive.list_log(), key=lambda file: file.size))
    cluster.run(920)
    assert len(cluster.archive.list_log()) == 1 and not cluster.nodes[0].status["gaps"]
    assert_healthy(cluster)


def test_overlapping_files_merge_into_one_copy_of_each_slot():
    cluster = started(1)
    cluster.run(100, WRITE)
    cluster.run(2)
    archive = cluster.archive
    for first, second in zip(*[iter(archive.list_log())] * 2, strict=False):
        entries = cluster.log[first.last - 1 : second.last]
        archive.write(describe_entries(entries), [encode_entries(entries)], "")
    cluster.run(620)
    assert len(archive.list_log()) == 1
    assert_healthy(cluster)
