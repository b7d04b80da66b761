"""Uploads of offline writes: each is applied once and in order, or saved as a conflict."""

from __future__ import annotations

import random
from collections import Counter
from typing import Any

import pytest

from paxos.core.errors import ConfigurationInvalid
from paxos.core.state_machine import CommandFailed
from paxos.edge.conflicts import Conflict, Rule, Rules, UploadResult
from statemachines.edge_config import client
from statemachines.edge_config.machine import EdgeConfig
from statemachines.edge_config.mvcc import KEY, VALUE
from tests.edge.upload_fakes import INTERNAL_PREFIX, Cluster, Edge

KEYS = ("a/1", "a/2", "g/1")


def written(cluster: Cluster) -> list[tuple[str, bytes]]:
    """Return every value ever written to the user keys, in order."""
    changes = [new for made in cluster.machine._store.log.values() for new, _ in made]
    return [(new[KEY], new[VALUE]) for new in changes if new[KEY] in KEYS and new[VALUE]]


def conflicts(cluster: Cluster) -> set[bytes]:
    page = client.decode_page(
        cluster.machine.query(client.range_query(f"{INTERNAL_PREFIX}conflicts/"))
    )
    return {item.value for item in page.items if item.content_type != client.JSON}


def cluster_and_edge() -> tuple[Cluster, Edge]:
    cluster = Cluster(random.Random(1))
    cluster.apply(client.put_command("a/1", b"first"))
    return cluster, Edge(cluster)


def test_edge_write_is_visible_locally_at_once_and_in_the_cluster_eventually() -> None:
    cluster, edge = cluster_and_edge()
    revision = client.decode_put(edge.apply(client.put_command("a/1", b"new"))).revision
    assert revision > 2**62  # no revision of the cluster's yet
    assert edge.value("a/1") == b"new"
    edge.follow()
    assert edge.value("a/1") == b"new"
    edge.send()
    assert written(cluster) == [("a/1", b"first"), ("a/1", b"new")]
    edge.follow()
    item = client.decode_get(edge.machine.query(client.get_query("a/1"))).item
    assert item is not None
    assert (item.value, item.mod_revision) == (b"new", 2)


def test_listing_at_an_edge_overlays_pending_writes_on_replicated_keys() -> None:
    cluster, edge = cluster_and_edge()
    cluster.apply(client.put_command("a/2", b"agreed"))
    edge.follow()
    edge.apply(client.delete_command("a/1"))
    edge.apply(client.put_command("a/3", b"new"))
    page = client.decode_page(edge.machine.query(client.range_query("a/")))
    assert [(item.key, item.value) for item in page.items] == [("a/2", b"agreed"), ("a/3", b"new")]
    summary = client.decode_summary_page(
        edge.machine.query(client.range_query("a/", keys_only=True))
    )
    assert [(item.key, item.size) for item in summary.items] == [("a/2", 6), ("a/3", 3)]


def test_compare_and_set_at_an_edge_sees_pending_writes() -> None:
    _, edge = cluster_and_edge()
    first = client.decode_put(edge.apply(client.put_command("a/1", b"1"))).revision
    command = client.compare_and_set_command("a/1", first, b"2")
    assert client.decode_compare_and_set(edge.apply(command)).succeeded
    again = client.decode_compare_and_set(edge.apply(command))
    assert not again.succeeded
    assert again.current is not None
    assert again.current.value == b"2"


def test_conflicting_write_and_its_dependents_are_saved_as_conflicts() -> None:
    cluster, edge = cluster_and_edge()
    edge.apply(client.put_command("a/1", b"site"))
    head = edge.head()
    assert head is not None
    file = f"{INTERNAL_PREFIX}conflicts/1-{head.digest.hex()[:8]}"
    edge.apply(client.put_command("a/1", b"site again"))
    edge.apply(client.put_command("a/2", b"apart"))
    cluster.apply(client.put_command("a/1", b"cluster"))
    while edge.head() is not None:
        edge.send()
    edge.follow()
    assert edge.value("a/1") == b"cluster"
    assert edge.value("a/2") == b"apart"
    assert conflicts(cluster) == {b"site", b"site again"}
    assert edge.value(file) == b'{"a/1":"%s/0"}' % file.encode()
    assert edge.judged[0] == UploadResult({"a/1": b"site"}, None, {"a/1": b"cluster"}, file)
    assert edge.judged[2] == UploadResult({"a/2": b"apart"}, 5, {})


def test_edge_transaction_is_uploaded_atomically() -> None:
    cluster, edge = cluster_and_edge()
    then = [client.Put("a/1", b"x"), client.Put("a/2", b"y"), client.Get("a/1")]
    result = client.decode_transaction(edge.apply(client.transaction_command((), then)))
    assert isinstance(result.results[2], client.KeyValue)
    assert result.results[2].value == b"x"
    cluster.apply(client.put_command("a/2", b"cluster"))
    while edge.head() is not None:
        edge.send()
    assert written(cluster) == [("a/1", b"first"), ("a/2", b"cluster")]
    assert conflicts(cluster) == {b"x", b"y"}


def test_full_outbox_rejects_writes_with_a_reason(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("statemachines.config_copy.outbox.OUTBOX_WRITES_MAX", 1)
    _, edge = cluster_and_edge()
    edge.apply(client.put_command("a/1", b""))
    with pytest.raises(CommandFailed, match="1 writes wait for the cluster already"):
        edge.apply(client.put_command("a/1", b""))


def test_write_with_too_many_keys_for_one_upload_is_rejected() -> None:
    _, edge = cluster_and_edge()
    puts = [client.Put(f"a/{number}", b"") for number in range(127)]
    with pytest.raises(
        CommandFailed, match="too many keys for a write at an edge: the limit is 126"
    ):
        edge.apply(client.transaction_command((), puts))


def resolve_conflict_with(rule: str | Rule, *, later: bool) -> tuple[Cluster, Edge]:
    """Write one key at both the site and the cluster, in the given order, and upload it."""
    cluster, edge = cluster_and_edge()
    edge.rules = Rules({"": "refuse", "a/": rule})
    cluster.time = 1000
    edge.apply(client.put_command("a/1", b"site"), time=2000 if later else 500)
    cluster.apply(client.put_command("a/1", b"cluster"))
    while edge.head() is not None:
        edge.send()
    edge.follow()
    return cluster, edge


@pytest.mark.parametrize(
    ("rule", "later", "value"),
    [
        ("refuse", True, b"cluster"),
        ("last-writer", True, b"site"),
        ("last-writer", False, b"cluster"),
        ("site-wins", False, b"site"),
        (lambda conflict: conflict.put(conflict.found + conflict.wanted), True, b"clustersite"),
        (lambda conflict: None, True, b"cluster"),
    ],
)
def test_prefix_rule_resolves_a_write_conflict(rule: str | Rule, later: bool, value: bytes) -> None:
    cluster, edge = resolve_conflict_with(rule, later=later)
    assert edge.value("a/1") == value
    assert conflicts(cluster) == ({b"site"} if value == b"cluster" else set())
    (judged,) = edge.judged
    assert judged.applied == (value != b"cluster")
    assert judged.found == ({} if value == b"site" else {"a/1": value})


def test_last_writer_rule_compares_with_the_time_of_a_deletion() -> None:
    for time, there in ((5, None), (50, b"site")):
        cluster, edge = cluster_and_edge()
        edge.rules = Rules({"a/": "last-writer"})
        edge.apply(client.put_command("a/1", b"site"), time=time)
        cluster.time = 9
        cluster.apply(client.delete_command("a/1"))
        edge.send()
        edge.follow()
        assert edge.value("a/1") == there


def test_write_that_depends_on_a_merged_write_is_merged_too() -> None:
    cluster, edge = cluster_and_edge()
    edge.rules = Rules({"": lambda conflict: conflict.put(conflict.found + conflict.wanted)})
    edge.apply(client.put_command("a/1", b"1"))
    edge.apply(client.put_command("a/1", b"2"))
    cluster.apply(client.put_command("a/1", b"0"))
    edge.send()
    edge.send()
    assert [value for _, value in written(cluster)][-2:] == [b"01", b"012"]


def test_site_wins_rule_does_not_force_a_conditional_write() -> None:
    cluster, edge = cluster_and_edge()
    edge.rules = Rules({"": "site-wins"})
    edge.apply(client.compare_and_set_command("a/1", b"first", b"site"))
    cluster.apply(client.put_command("a/1", b"cluster"))
    edge.send()
    assert conflicts(cluster) == {b"site"}


def test_unknown_rule_or_rule_that_changes_another_key_is_rejected() -> None:
    with pytest.raises(
        ConfigurationInvalid, match="unknown conflict rule 'last': use refuse, last-writer"
    ):
        Rules({"a/": "last"})
    rules = Rules({"a/": lambda conflict: client.Delete("a/2")})
    with pytest.raises(ValueError, match="the conflict rule for a/1 changes a/2"):
        rules.settle(Conflict(client.Delete("a/1"), None, 0, None))


@pytest.mark.slow
@pytest.mark.parametrize("rule", ["refuse", "last-writer", "site-wins", "merge"])
@pytest.mark.parametrize("fault", ["none", "clone", "old copy", "restore"])
def test_lossy_uploads_are_applied_once_in_order_or_saved_as_conflicts(
    fault: str, rule: str
) -> None:
    for seed in range(50):
        run(seed, fault, rule)


def merge(conflict: Conflict) -> client.Put:
    """Return a merged value from which the site's value can be recovered."""
    return conflict.put(b"m" + (conflict.wanted or b""))


def run(seed: int, fault: str, rule: str) -> None:
    rng = random.Random(seed)
    cluster = Cluster(rng)
    edges = [Edge(cluster)]
    edges[0].rules = Rules({"": merge if rule == "merge" else rule})
    kept: Any = None
    backup: list[bytes] = []
    made: dict[bytes, int] = {}  # by value: how many writes there were before it
    forgotten: set[bytes] = set()
    cluster.trouble = 0.15
    for step in range(rng.randint(10, 50)):
        chance, edge = rng.random(), rng.choice(edges)
        if chance < 0.3:
            value = b"w%d" % step
            made[value] = len(made)
            edge.apply(client.put_command(rng.choice(KEYS), value))
        elif chance < 0.6:
            edge.send()
        elif chance < 0.72:
            edge.follow()
        elif chance < 0.82:
            cluster.apply(client.put_command(rng.choice(KEYS), b"o%d" % step))
        elif chance < 0.9 and cluster.late:
            cluster.apply(cluster.late.pop(rng.randrange(len(cluster.late))))
        elif fault == "clone" and len(edges) < 3:
            edges.append(edge.clone())
        elif fault == "old copy" and kept is None:
            kept = (len(made), edges[0].clone())
        elif fault == "old copy":
            forgotten |= {value for value, number in made.items() if number >= kept[0]}
            edges[0], kept = kept[1], None
        elif fault == "restore" and not backup:
            backup = list(cluster.machine.snapshot())
        elif fault == "restore":
            before = cluster.machine
            cluster.machine = EdgeConfig()
            cluster.machine.restore(backup)
            cluster.machine.skip_numbers(10**12 * (before._store.revision // 10**12 + 1))
            forgotten |= made.keys()  # what was written after the backup is gone with it
            backup = []
            cluster.late.clear()
    cluster.trouble = 0.0
    for edge in edges:
        for _ in range(500):
            if edge.head() is None:
                break
            edge.send()
        assert edge.head() is None, f"seed {seed}: stuck"
    has = [value.removeprefix(b"m") for _, value in written(cluster)]
    told = Counter(value for value in has if value in made)
    filed = conflicts(cluster)
    assert max(told.values(), default=1) == 1, f"seed {seed}: applied twice"
    if fault != "restore":
        lost = made.keys() - told.keys() - filed - forgotten
        assert not lost, f"seed {seed}: lost {lost}"
    if fault == "none":
        assert not filed & told.keys(), f"seed {seed}: applied and filed"
        judged = {next(iter(each.wanted.values())): each for each in edges[0].judged}
        assert judged.keys() == made.keys(), f"seed {seed}: lost without a report"
        for value, each in judged.items():
            assert (each.revision is not None) == (value in told), f"seed {seed}: told otherwise"
        order = [made[value] for value in has if value in made]
        assert order == sorted(order), f"seed {seed}: out of order"
