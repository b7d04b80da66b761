"""Seeded random etcd requests, as protobuf messages of the ``aetcd`` package.

The generator avoids the few requests for which etcd's response is arbitrary or wrong. Each such
place has a comment.
"""

from __future__ import annotations

from random import Random

from aetcd.rpc import rpc_pb2 as pb

KEYS = (
    b"\x00",
    b"/a",
    b"/a/",
    b"/a//b",
    b"a",
    b"a\x00",
    b"a/b",
    b"a\xc3",  # truncated UTF-8
    "aé".encode(),
    b"a\xed\xa0\x80",  # an encoded surrogate
    "a\U0010ffff".encode(),
    b"\xff\xfe",
)
"""At most 12, because etcd's sort (Go's ``sort.Sort``) is stable only up to that length."""

BOUNDS = (*KEYS, b"/", b"/a0", b"a0", b"a\x80", b"a\xf4\x90", b"a\xff", b"b", b"\xff")
VALUES = (b"", b"1", b"2", b"10", "é".encode(), b"\x00", b"\xff\x00")
LEASES = (1, 2, 7587, 2**63 - 1, -5)
FROM_KEY = b"\x00"
"""The range end that selects every key from the start of the range on."""

OPERATIONS_MAX = 128


class Requests:
    """A source of requests. The caller keeps ``revision`` and ``compacted`` up to date."""

    def __init__(self, seed: int | str) -> None:
        self.rng = Random(seed)
        self.revision = 1
        self.compacted = 0

    def unary(self) -> tuple[str, object]:
        """Return the name of a method and its request. Compactions are generated separately."""
        methods = {
            "Range": (25, self.range),
            "Put": (22, self.put),
            "DeleteRange": (5, self.delete),
            "Txn": (35, self.txn),
            "LeaseGrant": (6, self.grant),
            "LeaseRevoke": (2, lambda: pb.LeaseRevokeRequest(ID=self.lease())),
            "LeaseKeepAlive": (2, lambda: pb.LeaseKeepAliveRequest(ID=self.lease())),
            "LeaseTimeToLive": (
                3,
                lambda: pb.LeaseTimeToLiveRequest(ID=self.lease(), keys=self.chance(0.8)),
            ),
            "LeaseLeases": (1, pb.LeaseLeasesRequest),
        }
        (name,) = self.rng.choices(list(methods), [weight for weight, _ in methods.values()])
        return name, methods[name][1]()

    # --- fields ---

    def chance(self, probability: float) -> bool:
        return self.rng.random() < probability

    def key(self) -> bytes:
        return b"" if self.chance(0.01) else self.rng.choice(KEYS)

    def lease(self) -> int:
        return 0 if self.chance(0.05) else self.rng.choice(LEASES)

    def key_range(self) -> dict[str, bytes]:
        """Return a single key, a range to the last key, or a range that may be empty."""
        kind = self.rng.random()
        if kind < 0.35:
            return {"key": self.key()}
        if kind < 0.55:
            return {"key": self.rng.choice(BOUNDS[:5]), "range_end": FROM_KEY}
        key, end = sorted(self.rng.choices(BOUNDS, k=2), reverse=self.chance(0.1))
        return {"key": key, "range_end": end}

    def some_revision(self) -> int:
        """Return a revision near the current or the compacted one, between them, or below 1."""
        return self.rng.choice(
            (
                self.revision + self.rng.randint(-3, 1),
                self.compacted + self.rng.randint(-1, 1),
                self.rng.randint(self.compacted, self.revision),
                self.rng.randint(self.compacted, self.revision),
                self.rng.randint(-1, 0),
            )
        )

    # --- requests ---

    def range(self) -> pb.RangeRequest:
        request = pb.RangeRequest(
            **self.key_range(),
            limit=self.rng.choice((0, 0, 0, 1, 2, 5, -1)),
            revision=self.some_revision() if self.chance(0.3) else 0,
            serializable=self.chance(0.1),
            keys_only=self.chance(0.15),
            count_only=self.chance(0.1),
        )
        if self.chance(0.5):
            request.sort_target = self.rng.randrange(5)
            # With a limit but no order, etcd truncates the range before it sorts it.
            request.sort_order = self.rng.randrange(1 if request.limit > 0 else 0, 3)
        for bound in ("min_mod", "max_mod", "min_create", "max_create"):
            if self.chance(0.1):
                setattr(request, f"{bound}_revision", self.some_revision())
        return request

    def put(self) -> pb.PutRequest:
        ignore_value, ignore_lease = self.chance(0.08), self.chance(0.08)
        return pb.PutRequest(
            key=self.key(),
            value=b"" if ignore_value and self.chance(0.8) else self.rng.choice(VALUES),
            lease=self.lease() if self.chance(0.25) else 0,
            prev_kv=self.chance(0.4),
            ignore_value=ignore_value,
            ignore_lease=ignore_lease,
        )

    def delete(self) -> pb.DeleteRangeRequest:
        keys = self.key_range() if self.chance(0.5) else {"key": self.key()}
        return pb.DeleteRangeRequest(**keys, prev_kv=self.chance(0.5))

    def compare(self) -> pb.Compare:
        operands = (
            {"version": self.rng.randrange(4)},
            {"create_revision": self.some_revision()},
            {"mod_revision": self.some_revision()},
            {"value": self.rng.choice(VALUES)},
            {"lease": self.rng.choice((0, self.lease()))},
        )
        target = self.rng.randrange(len(operands))
        # An operand of another target, or none, compares as zero or as the empty value.
        operand = operands[target] if self.chance(0.9) else self.rng.choice((*operands, {}))
        keys = self.key_range() if self.chance(0.3) else {"key": self.key()}
        return pb.Compare(**keys, target=target, result=self.rng.randrange(4), **operand)

    def txn(self, depth: int = 0) -> pb.TxnRequest:
        if depth == 0 and self.chance(0.01):
            # An empty operation is the only error here: of several, the gateway reports it first.
            return pb.TxnRequest(**{self.rng.choice(("success", "failure")): [pb.RequestOp()]})
        request = pb.TxnRequest(
            compare=[self.compare() for _ in range(self.rng.choice((0, 1, 1, 2)))],
            success=[self.operation(depth) for _ in range(self.rng.randrange(4))],
            failure=[self.operation(depth) for _ in range(self.rng.randrange(3))],
        )
        if self.chance(0.01):
            count = OPERATIONS_MAX + self.rng.randint(-3, 1)
            request.compare.extend([self.compare()] * (count - len(request.compare)))
        return request

    def operation(self, depth: int) -> pb.RequestOp:
        kind = self.rng.random()
        if kind < 0.35:
            read = self.range()
            # A negative revision means the current one, but in a transaction etcd rejects it.
            read.revision = max(0, read.revision)
            return pb.RequestOp(request_range=read)
        if kind < 0.5:
            deletion = self.delete()
            if deletion.range_end == FROM_KEY:
                # etcd's check for duplicate keys takes this end literally, and misses overlaps.
                deletion.range_end = b"\xff\xff"
            return pb.RequestOp(request_delete_range=deletion)
        if kind < 0.65 and depth < 2:
            return pb.RequestOp(request_txn=self.txn(depth + 1))
        return pb.RequestOp(request_put=self.put())

    def grant(self) -> pb.LeaseGrantRequest:
        # The ID is always chosen, because etcd's own IDs are random. No lease expires in a test.
        return pb.LeaseGrantRequest(
            ID=self.rng.choice(LEASES), TTL=self.rng.choice((3600, 3600, 86_400, 2**62))
        )

    def compaction(self) -> pb.CompactionRequest:
        return pb.CompactionRequest(revision=self.some_revision(), physical=self.chance(0.5))

    def watch(self) -> pb.WatchCreateRequest:
        start = max(0, self.some_revision()) if self.chance(0.6) else 0
        if start and start == self.compacted:
            start += 1  # etcd 3.4 loses the deletions and previous values of that revision
        keys = self.key_range()
        return pb.WatchCreateRequest(
            **keys | {"key": keys["key"] if keys["key"] in KEYS else KEYS[0]},
            start_revision=start,
            prev_kv=self.chance(0.5),
            filters=self.rng.choice(([], [], [], ["NOPUT"], ["NODELETE"])),
            watch_id=self.rng.choice((0, 0, 9)),
        )
