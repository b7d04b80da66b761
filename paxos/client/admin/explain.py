"""Request diagnosis: the outcome of a command, or the reason that it is still pending.

This module combines the responses of the replicas and does no I/O. It prefers the response of a
replica that has applied the command. If there is none, it prefers the leader's response.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any, Literal

from paxos.client.admin.discovery import StatusResult
from paxos.net.status import format_nodes

State = Literal["done", "failed", "waiting", "unknown"]


@dataclass(frozen=True, slots=True)
class Explanation:
    """The known state of one request.

    Attributes:
        request: The request ID, or None if the client has not sent the request yet.
        state: ``"done"`` (applied), ``"failed"`` (rejected by the state machine), ``"waiting"``, or
            ``"unknown"`` (no reachable replica knows).
        slot: The slot in which the request was applied or proposed. None if the request has no
            slot, or the slot is no longer known.
        waiting: The voting state of the request's slot. If the request has no slot yet, this
            describes the lowest undecided slot. The keys are ``slot``, ``for_s`` (seconds pending),
            ``voted`` (node IDs), and ``silent`` (seconds since each other node last responded).
        lines: A human-readable description. ``str()`` joins the lines.
    """

    request: str | None
    state: State
    slot: int | None
    waiting: Mapping[str, Any] | None
    lines: tuple[str, ...]

    def __str__(self) -> str:
        return "\n".join(self.lines)


def explain_request(request: str, statuses: Mapping[str, StatusResult]) -> Explanation:
    """Combine the replicas' responses about a request.

    Args:
        request: The request ID.
        statuses: Maps each replica's URL to its status document, or to an error message. The
            document's ``request`` field holds the result of the lookup.
    """
    documents = [each for each in statuses.values() if not isinstance(each, str)]
    lookups = {each["node"]: each["request"] for each in documents if each.get("request")}
    lookups_by_stage: dict[str, dict[int, Mapping[str, Any]]] = {}
    for node, lookup in lookups.items():
        lookups_by_stage.setdefault(lookup["stage"], {})[node] = lookup
    explanation = Explanation(request, "unknown", None, None, ())
    if applied := lookups_by_stage.get("applied"):
        best = max(applied.values(), key=lambda each: each["failed"] is not None)
        return _explain_applied(explanation, best)
    leader = next((each for each in documents if each["role"] == "leader"), None)
    if leader is not None and (lookup := lookups.get(leader["node"])) and lookup["waiting"]:
        waiting = lookup["waiting"]
        explanation = replace(explanation, state="waiting", slot=lookup["slot"], waiting=waiting)
        quorum = leader["configuration"]["quorums"]["phase2"]
        if lookup["stage"] == "proposed":
            return replace(explanation, lines=tuple(describe_pending_slot(waiting, quorum)))
        if lookup["stage"] == "queued":
            first = (
                f"no slot yet: the leader, node {leader['node']}, is at its limit of slots in"
                " flight; the oldest is:"
            )
            return replace(explanation, lines=(first, *describe_pending_slot(waiting, quorum)))
    explanation = replace(explanation, lines=tuple(_explain_unknown(lookups_by_stage, statuses)))
    if proposed_lookups := lookups_by_stage.get("proposed"):
        slot = max(lookup["slot"] for lookup in proposed_lookups.values())
        first = (
            f"proposed in slot {slot} on {format_nodes(sorted(proposed_lookups))}, but not"
            " known to be decided"
        )
        lines = (first, *_describe_missing_nodes(documents, statuses))
        return replace(explanation, state="waiting", slot=slot, lines=lines)
    if queued_lookups := lookups_by_stage.get("queued"):
        first = f"no slot yet: queued on {format_nodes(sorted(queued_lookups))} for the next slot"
        return replace(explanation, state="waiting", lines=(first,))
    return explanation


def _explain_applied(explanation: Explanation, lookup: Mapping[str, Any]) -> Explanation:
    slot = lookup["slot"]
    if lookup["failed"]:
        lines = (f"done in slot {slot}: rejected by the state machine on every replica",)
        return replace(explanation, state="failed", slot=slot, lines=lines)
    lines = (f"done in slot {slot}",)
    if lookup["failed"] is None:
        lines = (f"{lines[0]}; its result is no longer stored",)
    return replace(explanation, state="done", slot=slot, lines=lines)


def describe_pending_slot(pending_slot: Mapping[str, Any], quorum: int) -> Iterator[str]:
    """Yield lines that describe which votes an undecided slot is waiting for.

    Args:
        pending_slot: The slot's voting state, from the leader's status.
        quorum: The quorum size.
    """
    voters = ", ".join(map(str, pending_slot["voted"])) or "none"
    yield f"slot {pending_slot['slot']}, pending for {pending_slot['for_s']:.1f} s"
    yield f"needs {quorum} votes; nodes that voted: {voters}"
    for node, idle_s in pending_slot["silent"].items():
        idle_text = "never responded" if idle_s is None else f"not responded for {idle_s:.1f} s"
        yield f"node {node} has not voted, and has {idle_text}"


def _explain_unknown(
    lookups_by_stage: Mapping[str, Mapping[int, Any]], statuses: Mapping[str, StatusResult]
) -> Iterator[str]:
    documents = [each for each in statuses.values() if not isinstance(each, str)]
    if "ended" in lookups_by_stage:
        yield "the client completed or cancelled the request, and its outcome is no longer stored"
    elif "expired" in lookups_by_stage:
        yield "the session has expired: the request may have been applied, but will not be now"
    elif lookups_by_stage:
        has_unreachable_node = any(isinstance(each, str) for each in statuses.values())
        yield (
            "no reachable replica has the request"
            if has_unreachable_node
            else "no replica has received the request"
        )
    yield from _describe_missing_nodes(documents, statuses)


def _describe_missing_nodes(
    documents: list[Mapping[str, Any]], statuses: Mapping[str, StatusResult]
) -> Iterator[str]:
    if documents and not any(each["role"] == "leader" for each in documents):
        yield "there is no leader, so writes are blocked: run `paxos status` for the reason"
    outdated_nodes = {each["node"]: each for each in documents if not each.get("request")}
    if outdated_nodes:
        yield (
            f"{format_nodes(sorted(outdated_nodes))} cannot look up requests: the release there is"
            " too old"
        )
    for url, reason in statuses.items():
        if isinstance(reason, str):
            yield f"{url} is unreachable: {reason.removeprefix(f'{url}: ')}"
