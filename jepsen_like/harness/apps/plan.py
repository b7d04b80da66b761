"""The plan of one run: a seed and its faults, and their replay token.

A test may take a second or an hour, so a fault is tied to a request, not to a time. Most faults
thereby strike while a request is in flight, where the bugs are.
"""

from __future__ import annotations

import base64
import json
import zlib
from collections.abc import Sequence
from random import Random
from typing import Any, NamedTuple

from jepsen_like.sim.rng import stream

STALE_READ, LOST_LEASE = "stale read", "lost lease"

FAULTS = ("delay", "disconnect", "partition", "kill", "power cut", STALE_READ, LOST_LEASE)

TOKEN_PREFIX = "a1-"  # noqa: S105 - not a secret

LONG_S = 12
"""Just above a client's default timeout."""

_DURATIONS_S = (0.3, 1, 3, 6, LONG_S, 20)
"""They straddle the election timeout, a client's timeout and a worker's lease."""

_FAULTS_PER_RUN = (1, 1, 2, 2, 3, 4)  # more would often stop the cluster, and mask each other
_WEIGHTS = {"delay": 4, "partition": 2, STALE_READ: 3, LOST_LEASE: 5}  # by variants that matter
_TOKEN_BYTES_MAX = 64 * 1024
_DIRECTIONS = ("from", "to", "to and from")


class Fault(NamedTuple):
    """One fault.

    Attributes:
        request: It is triggered by the request with this number, counted in ``World.faults``.
            For a lost lease, only the reports of completed tasks count.
        after_s: It begins this long after that request was sent.
        kind: One of ``FAULTS``.
        target: The request's "sender" or "receiver", all "nodes", the name of a process, or a
            number that picks one.
        direction: Which messages of the target a delay holds up.
        seconds: How long it lasts.
    """

    request: int
    after_s: float
    kind: str
    target: str | int
    direction: str
    seconds: float


class Plan(NamedTuple):
    """Everything that decides how a run goes, besides the code."""

    seed: int
    faults: tuple[Fault, ...] = ()


class Workload(NamedTuple):
    """What a test sends in ``World.faults``, and thus what faults can strike.

    Attributes:
        requests: The number of requests of any kind.
        bounded_reads: The number of reads with ``max_age``.
        reports: The number of requests that report a completed task.
    """

    requests: int = 0
    bounded_reads: int = 0
    reports: int = 0


def draw_plan(seed: int, kinds: Sequence[str], workload: Workload) -> Plan:
    """Return a plan with only such faults as can strike a workload."""
    chances = {STALE_READ: workload.bounded_reads, LOST_LEASE: workload.reports}
    kinds = [kind for kind in kinds if chances.get(kind, workload.requests)]
    if not kinds:
        return Plan(seed)
    rng = stream(seed, "faults")
    weights = [_WEIGHTS.get(kind, 1) for kind in kinds]
    chosen = rng.choices(kinds, weights, k=rng.choice(_FAULTS_PER_RUN))
    faults = (_draw_fault(rng, kind, workload) for kind in chosen)
    return Plan(seed, tuple(sorted(faults, key=lambda fault: fault[:2])))


def _draw_fault(rng: Random, kind: str, workload: Workload) -> Fault:
    request, any_process = rng.randrange(workload.requests), rng.randrange(720)
    direction = rng.choice(_DIRECTIONS)
    if kind == STALE_READ:  # early, because a client never reads a state older than it has seen
        return Fault(rng.choice((0, request)), 0, kind, "nodes", direction, LONG_S)
    if kind == LOST_LEASE:
        report = rng.randrange(workload.reports)
        return Fault(report, 0, kind, "sender", direction, rng.choice(_DURATIONS_S))
    # Most bugs need one of two faults, so half of their kind are exactly these.
    if kind == "delay" and rng.random() < 0.5:  # a request outlasts its timeout and its lease
        return Fault(request, 0, kind, "sender", "to and from", LONG_S)
    if kind == "partition" and rng.random() < 0.5:  # a node misses the following writes
        return Fault(rng.randint(0, request), 0, kind, any_process, direction, LONG_S)
    targets: list[str | int] = ["sender", "sender", "receiver", any_process]
    targets += ["nodes", "nodes"] if kind == "power cut" else []
    after_s = round(rng.random() * rng.choice((0, 0, 0.05, 1)), 3)
    return Fault(request, after_s, kind, rng.choice(targets), direction, rng.choice(_DURATIONS_S))


def encode_token(plan: Plan, digest: str) -> str:
    """Return a replay token that needs no shell quoting. ``digest`` is that of the run."""
    text = json.dumps([plan.seed, digest, *plan.faults], separators=(",", ":"))
    data = zlib.compress(text.encode(), 9, -zlib.MAX_WBITS)
    return TOKEN_PREFIX + base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def decode_token(token: str) -> tuple[Plan, str]:
    """Return the plan and the digest of a replay token.

    Raises:
        ValueError: It is not the token of an application test.
    """
    body = token.strip().removeprefix(TOKEN_PREFIX)
    if body == token.strip():
        raise ValueError(
            f"the replay token of an application test starts with {TOKEN_PREFIX}: copy the whole"
            " command from the failure report, including the name of its test"
        )
    try:
        data = base64.b64decode(body + "=" * (-len(body) % 4), altchars=b"-_", validate=True)
        text = zlib.decompressobj(-zlib.MAX_WBITS).decompress(data, _TOKEN_BYTES_MAX)
        seed, digest, *faults = json.loads(text)
        return Plan(int(seed), tuple(map(_decode_fault, faults))), str(digest)
    except (zlib.error, ValueError, TypeError, RecursionError) as error:
        raise ValueError(f"the token is truncated or mistyped: {error}") from error


def _decode_fault(fields: Any) -> Fault:
    fault = Fault(*fields)
    match fields:
        case [
            int(),
            0 | float(),
            str(kind),
            str() | int(),
            str(direction),
            int() | float(),
        ] if kind in FAULTS and direction in _DIRECTIONS:
            return fault
    raise ValueError(f"{fields!r} is not a fault")
