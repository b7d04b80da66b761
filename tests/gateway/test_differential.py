"""The gateway and a real etcd return equal responses, errors and events for the same requests.

To search further, set ``DIFFERENTIAL_SEED`` and ``DIFFERENTIAL_ROUNDS``.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest
from aetcd.rpc import rpc_pb2 as pb

from tests.cli.replicas import replicas
from tests.gateway.etcd_clients import GrpcClient, JsonClient, as_json
from tests.gateway.programs import gateway, real_etcd
from tests.gateway.random_requests import KEYS, Requests

pytestmark = pytest.mark.slow

SEED = os.environ.get("DIFFERENTIAL_SEED", "1")
ROUNDS = int(os.environ.get("DIFFERENTIAL_ROUNDS", "16"))
REQUESTS_PER_ROUND = 80
WATCH_EVERY = 16

REQUIRED_OUTCOMES = {
    *("Range", "Put", "DeleteRange", "Txn", "Compact"),
    *("LeaseGrant", "LeaseRevoke", "LeaseKeepAlive", "LeaseTimeToLive", "LeaseLeases"),
    *("PUT event", "DELETE event", "canceled watch"),
    "etcdserver: duplicate key given in txn request",
    "etcdserver: key is not provided",
    "etcdserver: key not found",
    "etcdserver: lease already exists",
    "etcdserver: lease is provided",
    "etcdserver: mvcc: required revision has been compacted",
    "etcdserver: mvcc: required revision is a future revision",
    "etcdserver: request is too large",
    "etcdserver: requested lease not found",
    "etcdserver: too large lease TTL",
    "etcdserver: too many operations in txn request",
    "etcdserver: value is provided",
}
"""What a run must have compared. Otherwise the generator is too weak."""


def comparable(document):
    """Remove what legitimately differs between two servers."""
    if isinstance(document, list):
        return [comparable(each) for each in document]
    if not isinstance(document, dict):
        return document
    fields = {name: comparable(value) for name, value in document.items()}
    for name in ("cluster_id", "member_id", "raft_term"):
        fields.pop(name, None)
    if "compact_revision" in fields:  # etcd sends no current revision with this cancellation
        fields["header"].pop("revision", None)
    if "grantedTTL" in fields:  # the remaining time depends on the clock
        fields["TTL"] = 0 <= int(fields["grantedTTL"]) - int(fields["TTL"]) < 1800
    for name in ("keys", "leases"):  # etcd lists these in the order of a hash table
        if name in fields:
            fields[name].sort(key=repr)
    return fields


class Comparison:
    """Sends each request to both servers, and fails at the first difference."""

    def __init__(self, etcd, ours, requests: Requests) -> None:
        self.clients = (etcd, ours)
        self.requests = requests
        self.outcomes: Counter[str] = Counter()

    def call(self, method: str, request) -> dict:
        expected, actual = (comparable(client.call(method, request)) for client in self.clients)
        assert actual == expected, self.describe(method, request)
        self.outcomes[expected.get("message", method)] += 1
        if "header" in expected:
            self.requests.revision = int(expected["header"]["revision"])
        return expected

    def run_round(self) -> None:
        """Compare requests and the watches that start among them, and then compact."""
        with ExitStack() as stack:
            watches = []
            for number in range(REQUESTS_PER_ROUND):
                if number % WATCH_EVERY == 0:
                    watches += self.open_watch(stack)
                self.call(*self.requests.unary())
            for request, streams in watches:
                self.finish_watch(request, streams)
        # Not while watches are open: what etcd then delivers depends on its timing.
        compaction = self.requests.compaction()
        if "message" not in self.call("Compact", compaction):
            self.requests.compacted = compaction.revision

    def open_watch(self, stack: ExitStack) -> list:
        request = self.requests.watch()
        streams = [stack.enter_context(closing(client.watch(request))) for client in self.clients]
        expected, actual = (comparable(next(stream)) for stream in streams)
        assert actual == expected, self.describe("Watch", request)
        if expected.get("canceled"):
            self.outcomes["canceled watch"] += 1
            return []
        return [(request, streams)]

    def finish_watch(self, request, streams) -> None:
        """Write events that pass either filter, and compare everything up to them."""
        while self.requests.revision < request.start_revision:
            self.call("Put", pb.PutRequest(key=KEYS[0]))
        self.call("Put", pb.PutRequest(key=request.key))
        self.call("DeleteRange", pb.DeleteRangeRequest(key=request.key))
        last = self.requests.revision - (request.NODELETE in request.filters)
        expected, actual = (events_through(last, stream) for stream in streams)
        assert actual == expected, self.describe("Watch", request)
        self.outcomes.update(
            "canceled watch" if "canceled" in each else f"{each.get('type', 'PUT')} event"
            for each in expected
        )

    def describe(self, method: str, request) -> str:
        state = f"revision {self.requests.revision}, compacted at {self.requests.compacted}"
        return f"ours (left) differs from etcd at {state}: {method} {str(as_json(request))[:2000]}"


def events_through(last: int, stream: Iterator[dict]) -> list[dict]:
    """Return a watch's events up to a revision or its cancellation, however they are batched."""
    events: list[dict] = []
    for response in stream:
        watch_id = {"watch_id": response.get("watch_id")}
        events += [event | watch_id for event in response.get("events", ())]
        if response.get("canceled"):
            return [*events, comparable(response)]
        if events and int(events[-1]["kv"]["mod_revision"]) >= last:
            return events
    raise AssertionError(f"the watch ended after {events}")


@pytest.mark.parametrize("client", [GrpcClient, JsonClient], ids=["grpc", "json"])
def test_gateway_given_random_requests_responds_like_etcd(client, tmp_path):
    with ExitStack() as stack:
        etcd = stack.enter_context(real_etcd(tmp_path / "etcd"))
        cluster = stack.enter_context(replicas(tmp_path / "cluster", count=1))
        cluster.start(1)
        ours = stack.enter_context(gateway(cluster.config))
        clients = [stack.enter_context(closing(client(address))) for address in (etcd, ours)]
        comparison = Comparison(*clients, Requests(f"{SEED} {client.__name__}"))

        comparison.call("Range", pb.RangeRequest(key=b"a", revision=1))
        for _ in range(ROUNDS):
            comparison.run_round()
        for size in (1_500_000, 1_600_000):  # just below and above the limit of 1.5 MiB
            comparison.call("Put", pb.PutRequest(key=b"a", value=b"\xff" * size))
        comparison.call("Range", pb.RangeRequest(key=b"\x00", range_end=b"\x00"))

    assert not REQUIRED_OUTCOMES - comparison.outcomes.keys()
