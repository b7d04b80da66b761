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

_LINE = re.compile(r"\s*(?P<time>\d+(?:\.\d+)?) (?P<text>.*)", re.DOTALL)
_OUTPUT = re.compile(r"(?P<who>[nc]\d+) \. (?P<text>.*)", re.DOTALL)
_INPUT = re.compile(r"(?P<who>[nc]\d+) \| (?P<text>.*)", re.DOTALL)
_EVENT = re.compile(r"(?P<who>[nc]\d+) (?P<text>[^|. ].*)", re.DOTALL)
_SENT = re.compile(r"-> (?:(?P<to>[nc]\d+) )?(?P<text>\w+\(.*)", re.DOTALL)
_CLIENT_PREFIX = re.compile(r" ?c\d+ -> ")
_FROM_NODE = re.compile(r"(?P<sender>n\d+) -> (?P<text>.*)", re.DOTALL)
_SUBMITTED = re.compile(r"Submitted\((?P<count>\d+)\)")
_LINK = re.compile(r"(?P<what>connect|connected|disconnected) (?P<node>n\d+)")
_CAMPAIGN = re.compile(r"persist \[issued (?P<ballot>[^ \]]+)\]")
_LEADER_HEARTBEAT = re.compile(r"-> n\d+ Heartbeat\(.*\bleads=(?P<ballot>[^ )]+)")

_SUBMISSIONS = ("Submit(", "OpenSession(")

UNKNOWN_CLIENT = "clients"
"""The lane for responses that could not be matched to a client, because none received them."""

IN_FLIGHT_FACTOR = 3.0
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
        found = _LINE.fullmatch(line.rstrip("\n"))
        if found is None:
            continue
        now, text = float(found["time"]), found["text"]
        output, input_ = _OUTPUT.fullmatch(text), _INPUT.fullmatch(text)
        if output is not None:
            collector.on_output(now, output["who"], output["text"])
            messages.on_output(now, output["who"], output["text"])
        elif input_ is not None:
            messages.on_input(now, input_["who"], input_["text"])
        else:
            collector.on_event(now, text)
    return Trace(list(collector.steps), _mark_in_flight(messages.arrows, now)[-last:])


class _MessageMatcher:
    """Matches sends with deliveries to build the arrows of the diagram."""

    def __init__(self, heartbeats: bool) -> None:
        self.arrows: list[Arrow] = []
        self._heartbeats = heartbeats
        self._connected_to: dict[str, str] = {}  # the node that each client is connected to
        # Indexes of undelivered arrows: node to node, client requests, and responses.
        self._peer_messages: dict[tuple[str, str, str], list[int]] = {}
        self._requests: dict[tuple[str, str], list[int]] = {}
        self._responses: dict[tuple[str, str], list[int]] = {}
        self._submissions: dict[str, deque[int]] = {}  # by node

    def on_output(self, now: float, who: str, text: str) -> None:
        """Handle an output line of ``who``, which may be a send."""
        link = _LINK.fullmatch(text)
        if link is not None:
            self._on_connect(who, link["node"])
            return
        sent = _SENT.fullmatch(text)
        if sent is None:
            return
        to, message = sent["to"], sent["text"]
        if who.startswith("c"):
            self._on_request(now, who, message)
        elif to is not None and to.startswith("c"):
            self._begin(
                now, who, UNKNOWN_CLIENT, message, self._responses.setdefault((who, message), [])
            )
        elif to is not None and to != who and (self._heartbeats or "Heartbeat" not in message):
            waiting = self._peer_messages.setdefault((who, to, message), [])
            self._begin(now, who, to, message, waiting)

    def on_input(self, now: float, who: str, text: str) -> None:
        """Handle an input line of ``who``, which may be a delivery."""
        if who.startswith("c"):
            self._on_client_input(now, who, text)
            return
        submitted = _SUBMITTED.fullmatch(text)
        if submitted is not None:
            waiting = self._submissions.get(who, deque())
            for _ in range(min(int(submitted["count"]), len(waiting))):
                self._end(now, waiting.popleft())
            return
        from_node = _FROM_NODE.fullmatch(text)
        if from_node is not None and from_node["sender"] != who:
            self._on_peer_delivery(now, from_node["sender"], who, from_node["text"])
            return
        for request in _CLIENT_PREFIX.split(text)[1:]:
            pending = self._requests.get((who, request))
            if pending:
                self._end(now, pending.pop())

    def _on_connect(self, client: str, node: str) -> None:
        """Record a client's new connection. Its undelivered submissions are lost."""
        self._connected_to[client] = node
        for waiting in self._submissions.values():
            for index in [each for each in waiting if self.arrows[each].sender == client]:
                waiting.remove(index)

    def _on_request(self, now: float, client: str, message: str) -> None:
        node = self._connected_to.get(client)
        if node is None:
            return
        if message.startswith(_SUBMISSIONS):
            self._submissions.setdefault(node, deque()).append(len(self.arrows))
            self.arrows.append(Arrow(now, None, client, node, message))
        else:
            waiting = self._requests.setdefault((node, message), [])
            self._begin(now, client, node, message, waiting)

    def _on_client_input(self, now: float, client: str, text: str) -> None:
        link = _LINK.fullmatch(text)
        if link is not None:
            self._on_connect(client, link["node"])
        elif text.startswith("<- "):
            key = (self._connected_to.get(client, ""), text.removeprefix("<- "))
            waiting = self._responses.get(key)
            if waiting:
                self._end(now, waiting.pop(), client)

    def _on_peer_delivery(self, now: float, sender: str, to: str, message: str) -> None:
        waiting = self._peer_messages.get((sender, to, message))
        if waiting:
            # Match the latest send: if a message was resent, the earlier copy was lost.
            self._end(now, waiting.pop())
        elif self._heartbeats or "Heartbeat" not in message:
            # A duplicate of a delivered message. Draw it as sent at its delivery time.
            self.arrows.append(Arrow(now, now, sender, to, message))

    def _begin(self, now: float, sender: str, to: str, message: str, waiting: list[int]) -> None:
        waiting.append(len(self.arrows))
        self.arrows.append(Arrow(now, None, sender, to, message))

    def _end(self, now: float, index: int, to: str | None = None) -> None:
        arrow = self.arrows[index]
        self.arrows[index] = replace(arrow, received_s=now, to=to or arrow.to)


def _mark_in_flight(arrows: list[Arrow], end: float) -> list[Arrow]:
    """Mark recent undelivered messages as in flight rather than lost."""
    latencies = sorted(a.received_s - a.sent_s for a in arrows if a.received_s is not None)
    max_age = IN_FLIGHT_FACTOR * latencies[len(latencies) * 9 // 10] if latencies else 0.0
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

    def on_output(self, now: float, who: str, text: str) -> None:
        """Handle an output line of ``who``, which may start or win an election."""
        campaign = _CAMPAIGN.match(text)
        if campaign is not None:
            self._add(now, who, f"campaigns with ballot {campaign['ballot']}")
        heartbeat = _LEADER_HEARTBEAT.match(text)
        if heartbeat is not None and heartbeat["ballot"] not in self._leader_ballots:
            self._leader_ballots.add(heartbeat["ballot"])
            self._add(now, who, f"leads with ballot {heartbeat['ballot']}")

    def on_event(self, now: float, text: str) -> None:
        """Handle an event that affects one node or the whole cluster."""
        if text.startswith("VIOLATION "):
            self.steps.append(Step(now, "", text.removeprefix("VIOLATION "), wrong=True))
        elif text.startswith("nemesis: "):
            self._add(now, "nemesis", text.removeprefix("nemesis: "))
        elif text.startswith("healed"):
            self._add(now, "nemesis", text)
        else:
            found = _EVENT.fullmatch(text)
            if found is not None:
                self._add(now, found["who"], found["text"])

    def _add(self, now: float, who: str, text: str) -> None:
        self.steps.append(Step(now, who, text))
