"""A parser that turns a simulator trace into the steps and messages of a report.

Trace lines have three forms: ``time who | input``, ``time who . output`` and ``time who event``.
Other lines are ignored, so the simulator may add new ones.

In a trace, a node identifies a client by its connection number, which differs from the client's own
number. The send and the delivery of a message between the two are therefore matched by the message
text. For submissions, a node logs only how many arrived together, so they are matched in the order
in which they were sent.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Iterable
from dataclasses import replace
from typing import NamedTuple

from jepsen_like.report.facts import Arrow, Step

_LINE_PATTERN = re.compile(r"\s*(?P<time>\d+(?:\.\d+)?) (?P<text>.*)", re.DOTALL)
_OUTPUT_PATTERN = re.compile(r"(?P<who>[nc]\d+) \. (?P<text>.*)", re.DOTALL)
_INPUT_PATTERN = re.compile(r"(?P<who>[nc]\d+) \| (?P<text>.*)", re.DOTALL)
_EVENT_PATTERN = re.compile(r"(?P<who>[nc]\d+) (?P<text>[^|. ].*)", re.DOTALL)
_SEND_PATTERN = re.compile(r"-> (?:(?P<to>[nc]\d+) )?(?P<text>\w+\(.*)", re.DOTALL)
_CLIENT_PREFIX_PATTERN = re.compile(r" ?c\d+ -> ")
_PEER_MESSAGE_PATTERN = re.compile(r"(?P<sender>n\d+) -> (?P<text>.*)", re.DOTALL)
_SUBMITTED_PATTERN = re.compile(r"Submitted\((?P<count>\d+)\)")
_CONNECTION_PATTERN = re.compile(r"(?P<what>connect|connected|disconnected) (?P<node>n\d+)")
_CAMPAIGN_PATTERN = re.compile(r"persist \[issued (?P<ballot>[^ \]]+)\]")
_HEARTBEAT_PATTERN = re.compile(r"-> n\d+ Heartbeat\(.*\bleads=(?P<ballot>[^ )]+)")

_SUBMISSION_PREFIXES = ("Submit(", "OpenSession(")

UNKNOWN_CLIENT = "clients"
"""The lane for responses that could not be matched to a client, because none received them."""

IN_FLIGHT_AGE_FACTOR = 3.0
"""The age limit for messages in flight, as a multiple of the 90th percentile of delivery time.

At the end of a trace, an undelivered message that is older than this is considered lost.
"""


class Trace(NamedTuple):
    """The steps and messages extracted from a trace."""

    steps: list[Step]
    arrows: list[Arrow]


def read(lines: Iterable[str], last: int = 200, heartbeats: bool = False) -> Trace:
    """Extract the last steps and messages from a trace.

    Args:
        lines: The whole trace, because a message may be delivered long after it was sent.
        last: The maximum number of steps, and of messages, to keep.
        heartbeats: Whether to keep heartbeats. They are most of the traffic and rarely useful.
    """
    messages, collector = _MessageMatcher(heartbeats), _StepCollector(last)
    now = 0.0
    for line in lines:
        found = _LINE_PATTERN.fullmatch(line.rstrip("\n"))
        if found is None:
            continue
        now, text = float(found["time"]), found["text"]
        output_match, input_match = _OUTPUT_PATTERN.fullmatch(text), _INPUT_PATTERN.fullmatch(text)
        if output_match is not None:
            collector.on_output(now, output_match["who"], output_match["text"])
            messages.on_output(now, output_match["who"], output_match["text"])
        elif input_match is not None:
            messages.on_input(now, input_match["who"], input_match["text"])
        else:
            collector.on_event(now, text)
    return Trace(list(collector.steps), _mark_in_flight(messages.arrows, now)[-last:])


class _MessageMatcher:
    """Matches sends with deliveries to build the arrows of the diagram."""

    def __init__(self, heartbeats: bool) -> None:
        self.arrows: list[Arrow] = []
        self._include_heartbeats = heartbeats
        self._node_by_client: dict[str, str] = {}  # the node that each client is connected to
        # Indexes of undelivered arrows: node to node, client requests, and responses.
        self._peer_messages: dict[tuple[str, str, str], list[int]] = {}
        self._requests: dict[tuple[str, str], list[int]] = {}
        self._responses: dict[tuple[str, str], list[int]] = {}
        self._submissions: dict[str, deque[int]] = {}  # by node

    def on_output(self, now: float, actor: str, text: str) -> None:
        """Handle an output line of ``actor``, which may be a send."""
        link = _CONNECTION_PATTERN.fullmatch(text)
        if link is not None:
            self._on_connect(actor, link["node"])
            return
        sent = _SEND_PATTERN.fullmatch(text)
        if sent is None:
            return
        to, message = sent["to"], sent["text"]
        if actor.startswith("c"):
            self._on_request(now, actor, message)
        elif to is not None and to.startswith("c"):
            self._record_send(
                now,
                actor,
                UNKNOWN_CLIENT,
                message,
                self._responses.setdefault((actor, message), []),
            )
        elif (
            to is not None
            and to != actor
            and (self._include_heartbeats or "Heartbeat" not in message)
        ):
            waiting = self._peer_messages.setdefault((actor, to, message), [])
            self._record_send(now, actor, to, message, waiting)

    def on_input(self, now: float, actor: str, text: str) -> None:
        """Handle an input line of ``actor``, which may be a delivery."""
        if actor.startswith("c"):
            self._on_client_input(now, actor, text)
            return
        submit_match = _SUBMITTED_PATTERN.fullmatch(text)
        if submit_match is not None:
            waiting = self._submissions.get(actor, deque())
            for _ in range(min(int(submit_match["count"]), len(waiting))):
                self._record_delivery(now, waiting.popleft())
            return
        peer_match = _PEER_MESSAGE_PATTERN.fullmatch(text)
        if peer_match is not None and peer_match["sender"] != actor:
            self._on_peer_delivery(now, peer_match["sender"], actor, peer_match["text"])
            return
        for request in _CLIENT_PREFIX_PATTERN.split(text)[1:]:
            pending = self._requests.get((actor, request))
            if pending:
                self._record_delivery(now, pending.pop())

    def _on_connect(self, client: str, node: str) -> None:
        """Record a client's new connection. Its undelivered submissions are lost."""
        self._node_by_client[client] = node
        for waiting in self._submissions.values():
            for index in [each for each in waiting if self.arrows[each].sender == client]:
                waiting.remove(index)

    def _on_request(self, now: float, client: str, message: str) -> None:
        node = self._node_by_client.get(client)
        if node is None:
            return
        if message.startswith(_SUBMISSION_PREFIXES):
            self._submissions.setdefault(node, deque()).append(len(self.arrows))
            self.arrows.append(Arrow(now, None, client, node, message))
        else:
            waiting = self._requests.setdefault((node, message), [])
            self._record_send(now, client, node, message, waiting)

    def _on_client_input(self, now: float, client: str, text: str) -> None:
        link = _CONNECTION_PATTERN.fullmatch(text)
        if link is not None:
            self._on_connect(client, link["node"])
        elif text.startswith("<- "):
            key = (self._node_by_client.get(client, ""), text.removeprefix("<- "))
            waiting = self._responses.get(key)
            if waiting:
                self._record_delivery(now, waiting.pop(), client)

    def _on_peer_delivery(self, now: float, sender: str, to: str, message: str) -> None:
        waiting = self._peer_messages.get((sender, to, message))
        if waiting:
            # Match the latest send: if a message was resent, the earlier copy was lost.
            self._record_delivery(now, waiting.pop())
        elif self._include_heartbeats or "Heartbeat" not in message:
            # A duplicate of a delivered message. Draw it as sent at its delivery time.
            self.arrows.append(Arrow(now, now, sender, to, message))

    def _record_send(
        self, now: float, sender: str, to: str, message: str, waiting: list[int]
    ) -> None:
        waiting.append(len(self.arrows))
        self.arrows.append(Arrow(now, None, sender, to, message))

    def _record_delivery(self, now: float, index: int, to: str | None = None) -> None:
        arrow = self.arrows[index]
        self.arrows[index] = replace(arrow, received_s=now, to=to or arrow.to)


def _mark_in_flight(arrows: list[Arrow], end: float) -> list[Arrow]:
    """Mark recent undelivered messages as in flight rather than lost."""
    latencies = sorted(a.received_s - a.sent_s for a in arrows if a.received_s is not None)
    max_age = IN_FLIGHT_AGE_FACTOR * latencies[len(latencies) * 9 // 10] if latencies else 0.0
    return [
        each
        if each.received_s is not None or each.sent_s < end - max_age
        else replace(each, in_flight=True)
        for each in arrows
    ]


class _StepCollector:
    """Collects the key events: faults, restarts, elections, new leaders and the violation."""

    def __init__(self, last: int) -> None:
        self.steps: deque[Step] = deque(maxlen=last)
        self._leader_ballots: set[str] = set()

    def on_output(self, now: float, actor: str, text: str) -> None:
        """Handle an output line of ``actor``, which may start or win an election."""
        campaign_match = _CAMPAIGN_PATTERN.match(text)
        if campaign_match is not None:
            self._add(now, actor, f"campaigns with ballot {campaign_match['ballot']}")
        heartbeat_match = _HEARTBEAT_PATTERN.match(text)
        if heartbeat_match is not None and heartbeat_match["ballot"] not in self._leader_ballots:
            self._leader_ballots.add(heartbeat_match["ballot"])
            self._add(now, actor, f"leads with ballot {heartbeat_match['ballot']}")

    def on_event(self, now: float, text: str) -> None:
        """Handle an event that affects one node or the whole cluster."""
        if text.startswith("VIOLATION "):
            self.steps.append(Step(now, "", text.removeprefix("VIOLATION "), wrong=True))
        elif text.startswith("nemesis: "):
            self._add(now, "nemesis", text.removeprefix("nemesis: "))
        elif text.startswith("healed"):
            self._add(now, "nemesis", text)
        else:
            found = _EVENT_PATTERN.fullmatch(text)
            if found is not None:
                self._add(now, found["who"], found["text"])

    def _add(self, now: float, actor: str, text: str) -> None:
        self.steps.append(Step(now, actor, text))
