"""The ``locks``, ``leases`` and ``elections`` workloads: clients compete for a leased lock.

The history has no keys. A holder obtains a lease (``grant``), acquires the lock with it (``take``),
makes writes conditional on its fencing token (``write``), and randomly renews or ends the lease.
Any process may act for any holder, and some writes deliberately use a stale token.
``checkers.fencing`` checks which writes succeeded.

``leases`` runs the same operations and also checks when leases expire. ``elections`` adds
``leader`` queries, which look up the lock's holder. Both are checked by ``checkers.leases``.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from random import Random
from typing import Any, NamedTuple

from jepsen_like.history import Entry
from jepsen_like.workload.base import (
    REJECTED_PREFIX,
    GeneratedOperation,
    InvalidResponse,
    Reply,
    Request,
    View,
    Workload,
    was_done,
)
from statemachines.edge_config import client as config
from statemachines.edge_config import lease_requests as leases
from statemachines.edge_config.client import AnswerInvalid, Condition, Put

MACHINE_CLASS_PATH = "statemachines.edge_config:EdgeConfig"
LOCK_KEY, GUARDED_KEY = "lock", "guarded"
HOLDER_NAMES = ("h1", "h2", "h3")
LEASE_TTLS_S = (0.2, 0.5, 2.0)
"""Lease durations, short enough that many leases expire in a run of a few seconds."""

STALE_TOKEN_RATE = 0.2
"""The fraction of writes that use a token chosen at random from the holder's recent tokens."""

TOKENS_PER_HOLDER_MAX = 10
"""The number of tokens remembered per holder."""


class HolderState(NamedTuple):
    """The known state of a holder: its lease (0 for none) and its tokens, oldest first."""

    lease: int = 0
    tokens: tuple[int, ...] = ()


INITIAL_HOLDER_STATE = HolderState()


def _generate_operation(rng: Random, view: View) -> GeneratedOperation:
    name = rng.choice(HOLDER_NAMES)
    holder: HolderState = (view.known or {}).get(name, INITIAL_HOLDER_STATE)
    return GeneratedOperation(rng.choice(view.free), *_next_operation(rng, name, holder))


def _generate_with_reads(rng: Random, view: View) -> GeneratedOperation:
    return (
        GeneratedOperation(rng.choice(view.free), "leader", None)
        if rng.random() < 0.3
        else _generate_operation(rng, view)
    )


def _next_operation(rng: Random, name: str, holder: HolderState) -> tuple[str, dict[str, Any]]:
    if not holder.lease:
        return "grant", {"who": name, "seconds": rng.choice(LEASE_TTLS_S)}
    f = rng.choices(("write", "take", "renew", "end"), (10, 4, 4, 1))[0]
    if f == "write" and holder.tokens:
        stale = rng.random() < STALE_TOKEN_RATE
        token = rng.choice(holder.tokens) if stale else holder.tokens[-1]
        return f, {"who": name, "token": token}
    return "take" if f == "write" else f, {"who": name, "lease": holder.lease}


def _encode_request(f: str, _key: str | None, value: Any) -> Request:
    if f == "grant":
        return Request("command", leases.grant_command(value["seconds"]))
    if f == "renew":
        return Request("command", leases.renew_command(value["lease"]))
    if f == "end":
        return Request("command", leases.revoke_command(value["lease"]))
    if f == "take":
        free = Condition(LOCK_KEY, "version", "==", 0)
        put = Put(LOCK_KEY, value["who"].encode(), lease=value["lease"])
        return Request("command", config.transaction_command([free], [put]))
    if f == "write":
        holder_condition = Condition(LOCK_KEY, "created", "==", value["token"])
        put = Put(GUARDED_KEY, b"%d" % value["token"])
        return Request("command", config.transaction_command([holder_condition], [put]))
    return Request("query", config.get_query(LOCK_KEY if f == "leader" else GUARDED_KEY))


def _decode_reply(f: str, _value: Any, response: bytes) -> Reply:
    try:
        if f == "grant":
            return Reply(True, {"lease": leases.decode_grant_response(response).lease})
        if f == "renew":
            return Reply(True, {"revision": leases.decode_renew_response(response).revision})
        if f == "end":
            return Reply(True, {"revision": leases.decode_revoke_response(response).revision})
        if f == "look":
            item = config.decode_get(response).item
            return Reply(True, None if item is None else int(item.value))
        if f == "leader":
            item = config.decode_get(response).item
            return Reply(True, item and {"who": item.value.decode(), "token": item.create_revision})
        result = config.decode_transaction(response)
    except AnswerInvalid as error:
        raise InvalidResponse(str(error)) from error
    return Reply(True, {"revision": result.revision, "done": result.succeeded})


def _decode_rejection(f: str, reason: str) -> Reply:
    if f in ("take", "renew") and leases.decode_lease_failure(reason) is not None:
        return Reply(True, {"over": True})
    return Reply(False, None, REJECTED_PREFIX + reason)


def _update_holders(holders: Any, f: str, argument: Any, value: Any) -> Any:
    holders = holders or {}
    if argument is None:
        return holders
    name = argument["who"]
    holder: HolderState = holders.get(name, INITIAL_HOLDER_STATE)
    if f == "grant":
        holder = holder._replace(lease=value["lease"])
    elif f == "end" or "over" in value:
        holder = holder._replace(lease=0)
    elif f == "take" and value["done"]:
        holder = holder._replace(
            tokens=(*holder.tokens, value["revision"])[-TOKENS_PER_HOLDER_MAX:]
        )
    return holders | {name: holder}


def _observes_write(f: str, value: Any) -> bool:
    return f == "write" and bool(value["done"])


def _coverage_gaps(history: Sequence[Entry]) -> list[str]:
    completions = [entry for entry in history if entry.type == "ok"]
    refused = any(entry.f == "write" and not entry.value["done"] for entry in completions)
    has_expired_lease = any(
        entry.f in ("take", "renew") and "over" in entry.value for entry in completions
    )
    gaps = [] if refused else ["no write with a stale token was rejected"]
    return gaps if has_expired_lease else [*gaps, "no lease expired"]


LOCK_WORKLOAD = Workload(
    name="locks",
    summary="a leased lock whose holders keep writing after it expires",
    model="locks",
    machine=MACHINE_CLASS_PATH,
    draw=_generate_operation,
    request=_encode_request,
    reply=_decode_reply,
    refusal=_decode_rejection,
    observed=_observes_write,
    learn=_update_holders,
    final=("look", None),
    settled=was_done,
    keyed=False,
    lacking=_coverage_gaps,
)

LEASE_WORKLOAD = replace(
    LOCK_WORKLOAD,
    name="leases",
    summary="like locks, and checks that no lease expires early or is revived",
    model="leases",
    is_timed=True,
)

ELECTION_WORKLOAD = replace(
    LOCK_WORKLOAD,
    name="elections",
    summary="like locks, and other clients look up the leader",
    model="elections",
    draw=_generate_with_reads,
)
