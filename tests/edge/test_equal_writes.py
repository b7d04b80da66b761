"""Equal writes that an edge takes in one batch: each one reaches the cluster once and in order."""

from __future__ import annotations

import random
from collections.abc import Sequence

import pytest

from paxos.client.sync.wrappers import run_sync
from paxos.core.state_machine import Stamp
from paxos.edge.conflicts import Conflict, Rules, UploadResult
from paxos.edge.pending_writes import PendingWrite
from paxos.edge.uploader import Uploader
from paxos.errors import OutcomeUnknown
from paxos.logging.setup import logger
from statemachines.edge_config import client
from statemachines.edge_config.mvcc import VALUE
from tests.edge.upload_fakes import INTERNAL_PREFIX, Cluster, Edge

DOOR = "a/1"
PATTERNS = {
    "alternating": (b"open", b"shut") * 4,
    "repeating": (b"open",) * 8,
    "pairs": (b"open", b"open", b"shut", b"shut") * 2,
    "deleting": (b"open", None) * 4,
}
"""The values that a site writes to one key; None deletes it."""

each_pattern = pytest.mark.parametrize("values", PATTERNS.values(), ids=PATTERNS)


def write_in_one_batch(edge: Edge, values: Sequence[bytes | None]) -> None:
    edge.slot += 1
    for position, value in enumerate(values):
        command = client.delete_command(DOOR) if value is None else client.put_command(DOOR, value)
        edge.machine.apply(command, Stamp(edge.slot, position, 1))


def upload(edge: Edge) -> None:
    """Send until the outbox is empty. Each delayed transaction arrives at a random point."""
    cluster = edge.cluster
    for _ in range(1000):
        edge.send()
        while cluster.late and (edge.head() is None or cluster.rng.random() < 0.3):
            cluster.apply(cluster.late.pop(cluster.rng.randrange(len(cluster.late))))
        if edge.head() is None:
            return
    pytest.fail("the outbox does not drain")


def history(cluster: Cluster) -> tuple[bytes | None, ...]:
    return tuple(version[VALUE] for version in cluster.machine._store.history(DOOR, 0))


def conflict_numbers(cluster: Cluster) -> list[int]:
    """Return the numbers of the writes that were saved as conflicts."""
    prefix = f"{INTERNAL_PREFIX}conflicts/"
    page = client.decode_page(cluster.machine.query(client.range_query(prefix)))
    names = [item.key.removeprefix(prefix) for item in page.items]
    return sorted(int(name.partition("-")[0]) for name in names if "/" not in name)


def append(conflict: Conflict) -> client.Put:
    """A rule that is not idempotent: a write that is applied twice shows in the value."""
    return conflict.put(conflict.found + (conflict.wanted or b"-"))


def site_with(values: Sequence[bytes | None], rule: str | None, seed: int = 0) -> Edge:
    """Return an edge with pending writes. With a rule, the cluster has changed the key too."""
    edge = Edge(Cluster(random.Random(seed)))
    write_in_one_batch(edge, values)
    if rule is not None:
        edge.rules = Rules({"": append if rule == "append" else rule})
        edge.cluster.apply(client.put_command(DOOR, b"cluster"))
    return edge


def check(edge: Edge, values: Sequence[bytes | None], rule: str | None) -> None:
    """Assert that each write had its effect exactly once."""
    found, conflicts = history(edge.cluster), conflict_numbers(edge.cluster)
    if rule == "refuse":
        assert (found, conflicts) == ((b"cluster",), list(range(1, len(values) + 1)))
    elif rule == "append":
        assert (found[-1], conflicts) == (b"cluster" + b"".join(v or b"-" for v in values), [])
    else:
        assert (found, conflicts) == ((b"cluster", *values) if rule else values, [])


each_rule = pytest.mark.parametrize("rule", [None, "refuse", "site-wins", "append"])


@each_pattern
@each_rule
def test_identical_writes_over_a_lossy_link_are_each_applied_once(values, rule) -> None:
    for seed in range(10):
        edge = site_with(values, rule, seed)
        edge.cluster.trouble = 0.2
        upload(edge)
        check(edge, values, rule)


class HeadOf030(PendingWrite):
    @property
    def idempotency_key(self) -> bytes:
        return self.digest


def send_as_0_3_0(edge: Edge, *, crash: bool = False) -> None:
    """Upload one write with the key of 0.3.0; with ``crash``, stop before the edge records it."""

    class SenderOf030(Uploader):
        async def _check_marker_history(self, write: PendingWrite) -> bool:
            return False  # no response is lost here, so only a changed key fails a transaction

    def tell(_judged: UploadResult) -> None:
        if crash:
            raise OutcomeUnknown("the edge was killed")

    sender = SenderOf030(edge.cluster, edge, "config", INTERNAL_PREFIX, logger(), edge.rules, tell)
    run_sync(sender.send(HeadOf030(*edge.head())))


@each_pattern
@each_rule
@pytest.mark.parametrize("in_flight", [False, True], ids=["idle", "in flight"])
def test_upload_started_by_release_0_3_completes_exactly_once(values, rule, in_flight) -> None:
    for uploaded in range(len(values)):
        edge = site_with(values, rule, uploaded)
        for _ in range(uploaded):
            send_as_0_3_0(edge)
        if in_flight:
            with pytest.raises(OutcomeUnknown):
                send_as_0_3_0(edge, crash=True)
        edge = edge.clone()
        edge.cluster.trouble = 0.2
        upload(edge)
        check(edge, values, rule)


@pytest.mark.slow
@each_pattern
@pytest.mark.parametrize("rule", [None, "site-wins", "append"])
def test_delayed_transaction_from_release_0_3_is_not_duplicated_after_upgrade(values, rule) -> None:
    for uploaded in range(len(values)):
        for seed in range(5):
            edge = site_with(values, rule, seed)
            for _ in range(uploaded):
                send_as_0_3_0(edge)
            edge.cluster.trouble = 1.0
            with pytest.raises(OutcomeUnknown):
                send_as_0_3_0(edge)
            edge.cluster.trouble = 0.3
            upload(edge)
            check(edge, values, rule)


@each_pattern
def test_unsent_write_from_release_0_3_is_not_mistaken_for_a_duplicate(values) -> None:
    for uploaded in range(len(values)):
        edge = site_with(values, None)
        for _ in range(uploaded):
            send_as_0_3_0(edge)
        edge.cluster.apply(client.put_command(DOOR, b"cluster"))
        upload(edge)
        assert history(edge.cluster) == (*values[:uploaded], b"cluster")
        assert conflict_numbers(edge.cluster) == list(range(uploaded + 1, len(values) + 1))
