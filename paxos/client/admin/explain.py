"""Request diagnosis: the outcome of a command, or the reason that it is still pending.

This module combines the responses of the replicas and does no I/O. It prefers the response of a
replica that has applied the command. If there is none, it prefers the leader's response.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any, Literal

from paxos.client.admin.discovery import Told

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


def explanation_of(request: str, told: Mapping[str, Told]) -> Explanation:
    """Combine the replicas' responses about a request.

    Args:
        request: The request ID.
        told: Maps each replica's URL to its status document, or to an error message. The document's
            ``request`` field holds the result of the lookup.
    """
    documents = [each for each in told.values() if not isinstance(each, str)]
    found = {each["node"]: each["request"] for each in documents if each.get("request")}
    of_stage: dict[str, dict[int, Mapping[str, Any]]] = {}
    for node, answer in found.items():
        of_stage.setdefault(answer["stage"], {})[node] = answer
    explained = Explanation(request, "unknown", None, None, ())
    if applied := of_stage.get("applied"):
        best = max(applied.values(), key=lambda each: each["failed"] is not None)
        return _applied(explained, best)
    leader = next((each for each in documents if each["role"] == "leader"), None)
    if leader is not None and (answer := found.get(leader["node"])) and answer["waiting"]:
        waiting = answer["waiting"]
        explained = replace(explained, state="waiting", slot=answer["slot"], waiting=waiting)
        needed = leader["configuration"]["quorums"]["phase2"]
        if answer["stage"] == "proposed":
            return replace(explained, lines=tuple(waiting_lines(waiting, needed)))
        if answer["stage"] == "queued":
            first = (
                f"no slot yet: the leader, node {leader['node']}, is at its limit of slots in"
                " flight; the oldest is:"
            )
            return replace(explained, lines=(first, *waiting_lines(waiting, needed)))
    explained = replace(explained, lines=tuple(_why_unknown(of_stage, told)))
    if proposed := of_stage.get("proposed"):
        slot = max(answer["slot"] for answer in proposed.values())
        first = f"proposed in slot {slot} on {_nodes(proposed)}, but not known to be decided"
        lines = (first, *_who_is_missing(documents, told))
        return replace(explained, state="waiting", slot=slot, lines=lines)
    if queued := of_stage.get("queued"):
        first = f"no slot yet: queued on {_nodes(queued)} for the next slot"
        return replace(explained, state="waiting", lines=(first,))
    return explained


def _applied(explained: Explanation, answer: Mapping[str, Any]) -> Explanation:
    slot = answer["slot"]
    if answer["failed"]:
        lines = (f"done in slot {slot}: rejected by the state machine on every replica",)
        return replace(explained, state="failed", slot=slot, lines=lines)
    lines = (f"done in slot {slot}",)
    if answer["failed"] is None:
        lines = (f"{lines[0]}; its result is no longer stored",)
    return replace(explained, state="done", slot=slot, lines=lines)


def waiting_lines(waiting: Mapping[str, Any], needed: int) -> Iterator[str]:
    """Yield lines that describe which votes an undecided slot is waiting for.

    Args:
        waiting: The slot's voting state, from the leader's status.
        needed: The quorum size.
    """
    voted = ", ".join(map(str, waiting["voted"])) or "none"
    yield f"slot {waiting['slot']}, pending for {waiting['for_s']:.1f} s"
    yield f"needs {needed} votes; nodes that voted: {voted}"
    for node, silent_s in waiting["silent"].items():
        silent = "never responded" if silent_s is None else f"not responded for {silent_s:.1f} s"
        yield f"node {node} has not voted, and has {silent}"


def _why_unknown(
    of_stage: Mapping[str, Mapping[int, Any]], told: Mapping[str, Told]
) -> Iterator[str]:
    documents = [each for each in told.values() if not isinstance(each, str)]
    if "ended" in of_stage:
        yield "the client completed or cancelled the request, and its outcome is no longer stored"
    elif "expired" in of_stage:
        yield "the session has expired: the request may have been applied, but will not be now"
    elif of_stage:
        mute = any(isinstance(each, str) for each in told.values())
        yield (
            "no reachable replica has the request"
            if mute
            else "no replica has received the request"
        )
    yield from _who_is_missing(documents, told)


def _who_is_missing(documents: list[Mapping[str, Any]], told: Mapping[str, Told]) -> Iterator[str]:
    if documents and not any(each["role"] == "leader" for each in documents):
        yield "there is no leader, so writes are blocked: run `paxos status` for the reason"
    mute = {each["node"]: each for each in documents if not each.get("request")}
    if mute:
        yield f"{_nodes(mute)} cannot look up requests: the release there is too old"
    for url, why in told.items():
        if isinstance(why, str):
            yield f"{url} is unreachable: {why.removeprefix(f'{url}: ')}"


def _nodes(nodes: Mapping[int, object]) -> str:
    return f"node{'s' * (len(nodes) > 1)} {', '.join(map(str, sorted(nodes)))}"
