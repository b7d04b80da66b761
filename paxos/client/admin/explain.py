"""Why a write waits, or what became of it: from what the replicas say, in fields and in words.

Owns what follows when their answers are put together: one that has applied it knows best, then who
leads. It asks nobody itself.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any, Literal

from paxos.client.admin.discovery import Told

State = Literal["done", "failed", "waiting", "unknown"]


@dataclass(frozen=True, slots=True)
class Explanation:
    """What is known of one request.

    Attributes:
        request: Its name; None if it has not left its client yet.
        state: "done" (applied), "failed" (applied, and the state machine refused it), "waiting", or
            "unknown": no replica that answered can tell.
        slot: Where it stands, or would; None if it has no slot, or that is known no longer.
        waiting: What its slot waits for, or the lowest undecided one if it has none: ``slot``,
            ``for_s``, who has ``voted``, and for how long the others have been ``silent``.
        lines: All of that for a person. ``str`` joins them.
    """

    request: str | None
    state: State
    slot: int | None
    waiting: Mapping[str, Any] | None
    lines: tuple[str, ...]

    def __str__(self) -> str:
        return "\n".join(self.lines)


def explanation_of(request: str, told: Mapping[str, Told]) -> Explanation:
    """Put together what replicas said of a request.

    Args:
        request: Its name.
        told: By URL, each replica's status with its answer as ``request``, or why there is none.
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
                f"it has no slot yet: node {leader['node']} leads, and has as many under way as may"
                " be; the first of them:"
            )
            return replace(explained, lines=(first, *waiting_lines(waiting, needed)))
    explained = replace(explained, lines=tuple(_why_unknown(of_stage, told)))
    if proposed := of_stage.get("proposed"):
        slot = max(answer["slot"] for answer in proposed.values())
        first = f"slot {slot} on {_nodes(proposed)}, and nobody knows yet whether that is decided"
        lines = (first, *_who_is_missing(documents, told))
        return replace(explained, state="waiting", slot=slot, lines=lines)
    if queued := of_stage.get("queued"):
        first = f"it has no slot yet: {_nodes(queued)} will give it the next one"
        return replace(explained, state="waiting", lines=(first,))
    return explained


def _applied(explained: Explanation, answer: Mapping[str, Any]) -> Explanation:
    slot = answer["slot"]
    if answer["failed"]:
        lines = (f"done in slot {slot}: the state machine refused it, on every replica",)
        return replace(explained, state="failed", slot=slot, lines=lines)
    lines = (f"done in slot {slot}",)
    if answer["failed"] is None:
        lines = (f"{lines[0]}; what the state machine answered is kept no longer",)
    return replace(explained, state="done", slot=slot, lines=lines)


def waiting_lines(waiting: Mapping[str, Any], needed: int) -> Iterator[str]:
    """Say what a slot waits for.

    Args:
        waiting: As a leader's status has it.
        needed: How many votes decide.
    """
    voted = ", ".join(map(str, waiting["voted"])) or "nobody"
    yield f"slot {waiting['slot']}, for {waiting['for_s']:.1f} s"
    yield f"it needs {needed} votes, and has those of: {voted}"
    for node, silent_s in waiting["silent"].items():
        silent = "never answered" if silent_s is None else f"not answered for {silent_s:.1f} s"
        yield f"node {node} has not voted, and {silent}"


def _why_unknown(
    of_stage: Mapping[str, Mapping[int, Any]], told: Mapping[str, Told]
) -> Iterator[str]:
    documents = [each for each in told.values() if not isinstance(each, str)]
    if "ended" in of_stage:
        yield "its client has ended it, after the answer or without, and nobody remembers more"
    elif "expired" in of_stage:
        yield "its session has expired: it will not be done any more, and may have been before"
    elif of_stage:
        mute = any(isinstance(each, str) for each in told.values())
        yield "no replica has it" + (" of those that answer" if mute else ": it has not arrived")
    yield from _who_is_missing(documents, told)


def _who_is_missing(documents: list[Mapping[str, Any]], told: Mapping[str, Told]) -> Iterator[str]:
    if documents and not any(each["role"] == "leader" for each in documents):
        yield "no replica leads, so writes wait: `paxos status` says why"
    mute = {each["node"]: each for each in documents if not each.get("request")}
    if mute:
        yield f"{_nodes(mute)} cannot say: an earlier release runs there"
    for url, why in told.items():
        if isinstance(why, str):
            yield f"{url} does not answer: {why.removeprefix(f'{url}: ')}"


def _nodes(nodes: Mapping[int, object]) -> str:
    return f"node{'s' * (len(nodes) > 1)} {', '.join(map(str, sorted(nodes)))}"
