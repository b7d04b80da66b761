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
_DID = re.compile(r"(?P<who>[nc]\d+) \. (?P<text>.*)", re.DOTALL)
_CAME = re.compile(r"(?P<who>[nc]\d+) \| (?P<text>.*)", re.DOTALL)
_HAPPENED = re.compile(r"(?P<who>[nc]\d+) (?P<text>[^|. ].*)", re.DOTALL)
_SENT = re.compile(r"-> (?:(?P<to>[nc]\d+) )?(?P<text>\w+\(.*)", re.DOTALL)
_ASKED = re.compile(r" ?c\d+ -> ")
_FROM_NODE = re.compile(r"(?P<sender>n\d+) -> (?P<text>.*)", re.DOTALL)
_SUBMITTED = re.compile(r"Submitted\((?P<count>\d+)\)")
_LINK = re.compile(r"(?P<what>connect|connected|disconnected) (?P<node>n\d+)")
_CAMPAIGN = re.compile(r"persist \[issued (?P<ballot>[^ \]]+)\]")
_LEADS = re.compile(r"-> n\d+ Heartbeat\(.*\bleads=(?P<ballot>[^ )]+)")

_SUBMISSIONS = ("Submit(", "OpenSession(")

SOMEBODY = "clients"
"""The lane for responses that could not be matched to a client, because none received them."""

IN_FLIGHT_FACTOR = 3.0
"""The age limit for messages in flight, as a multiple of the 90th percentile of delivery time.

At the end of a trace, an undelivered message that is older than this is considered lost.
"""


class Trace(NamedTuple):
    """The steps and messages extracted from a trace."""

    story: list[Step]
    arrows: list[Arrow]


def read(lines: Iterable[str], last: int = 200, heartbeats: bool = False) -> Trace:
    """Extract the last steps and messages from a trace.

    Args:
        lines: The whole trace, because a message may be delivered long after it was sent.
        last: The maximum number of steps, and of messages, to keep.
        heartbeats: Whether to keep heartbeats. They are most of the traffic and rarely useful.
    """
    messages, story = _Messages(heartbeats), _Story(last)
    now = 0.0
    for line in lines:
        found = _LINE.fullmatch(line.rstrip("\n"))
        if found is None:
            continue
        now, text = float(found["time"]), found["text"]
        did, came = _DID.fullmatch(text), _CAME.fullmatch(text)
        if did is not None:
            story.did(now, did["who"], did["text"])
            messages.did(now, did["who"], did["text"])
        elif came is not None:
            messages.came(now, came["who"], came["text"])
        else:
            story.happened(now, text)
    return Trace(list(story.steps), _judge(messages.arrows, now)[-last:])


class _Messages:
    """Matches sends with deliveries to build the arrows of the diagram."""

    def __init__(self, heartbeats: bool) -> None:
        self.arrows: list[Arrow] = []
        self._heartbeats = heartbeats
        self._linked: dict[str, str] = {}  # the node that each client is connected to
        # Indexes of undelivered arrows: node to node, client requests, and responses.
        self._between: dict[tuple[str, str, str], list[int]] = {}
        self._questions: dict[tuple[str, str], list[int]] = {}
        self._answers: dict[tuple[str, str], list[int]] = {}
        self._submissions: dict[str, deque[int]] = {}  # by node

    def did(self, now: float, who: str, text: str) -> None:
        """Handle an output line of ``who``, which may be a send."""
        link = _LINK.fullmatch(text)
        if link is not None:
            self._link(who, link["node"])
            return
        sent = _SENT.fullmatch(text)
        if sent is None:
            return
        to, message = sent["to"], sent["text"]
        if who.startswith("c"):
            self._ask(now, who, message)
        elif to is not None and to.startswith("c"):
            self._begin(now, who, SOMEBODY, message, self._answers.setdefault((who, message), []))
        elif to is not None and to != who and (self._heartbeats or "Heartbeat" not in message):
            waiting = self._between.setdefault((who, to, message), [])
            self._begin(now, who, to, message, waiting)

    def came(self, now: float, who: str, text: str) -> None:
        """Handle an input line of ``who``, which may be a delivery."""
        if who.startswith("c"):
            self._client_heard(now, who, text)
            return
        submitted = _SUBMITTED.fullmatch(text)
        if submitted is not None:
            waiting = self._submissions.get(who, deque())
            for _ in range(min(int(submitted["count"]), len(waiting))):
                self._end(now, waiting.popleft())
            return
        between = _FROM_NODE.fullmatch(text)
        if between is not None and between["sender"] != who:
            self._come_between(now, between["sender"], who, between["text"])
            return
        for question in _ASKED.split(text)[1:]:
            asked = self._questions.get((who, question))
            if asked:
                self._end(now, asked.pop())

    def _link(self, client: str, node: str) -> None:
        """Record a client's new connection. Its undelivered submissions are lost."""
        self._linked[client] = node
        for waiting in self._submissions.values():
            for place in [each for each in waiting if self.arrows[each].sender == client]:
                waiting.remove(place)

    def _ask(self, now: float, client: str, message: str) -> None:
        node = self._linked.get(client)
        if node is None:
            return
        if message.startswith(_SUBMISSIONS):
            self._submissions.setdefault(node, deque()).append(len(self.arrows))
            self.arrows.append(Arrow(now, None, client, node, message))
        else:
            waiting = self._questions.setdefault((node, message), [])
            self._begin(now, client, node, message, waiting)

    def _client_heard(self, now: float, client: str, text: str) -> None:
        link = _LINK.fullmatch(text)
        if link is not None:
            self._link(client, link["node"])
        elif text.startswith("<- "):
            key = (self._linked.get(client, ""), text.removeprefix("<- "))
            waiting = self._answers.get(key)
            if waiting:
                self._end(now, waiting.pop(), client)

    def _come_between(self, now: float, sender: str, to: str, message: str) -> None:
        waiting = self._between.get((sender, to, message))
        if waiting:
            # Match the latest send: if a message was resent, the earlier copy was lost.
            self._end(now, waiting.pop())
        elif self._heartbeats or "Heartbeat" not in message:
            # A duplicate of a delivered message. Draw it as sent at its delivery time.
            self.arrows.append(Arrow(now, now, sender, to, message))

    def _begin(self, now: float, sender: str, to: str, message: str, waiting: list[int]) -> None:
        waiting.append(len(self.arrows))
        self.arrows.append(Arrow(now, None, sender, to, message))

    def _end(self, now: float, place: int, to: str | None = None) -> None:
        arrow = self.arrows[place]
        self.arrows[place] = replace(arrow, received_s=now, to=to or arrow.to)


def _judge(arrows: list[Arrow], end: float) -> list[Arrow]:
    """Mark recent undelivered messages as in flight rather than lost."""
    journeys = sorted(a.received_s - a.sent_s for a in arrows if a.received_s is not None)
    young = IN_FLIGHT_FACTOR * journeys[len(journeys) * 9 // 10] if journeys else 0.0
    return [
        each
        if each.received_s is not None or each.sent_s < end - young
        else replace(each, in_flight=True)
        for each in arrows
    ]


class _Story:
    """Collects the key events: faults, restarts, elections, new leaders and the violation."""

    def __init__(self, last: int) -> None:
        self.steps: deque[Step] = deque(maxlen=last)
        self._led: set[str] = set()

    def did(self, now: float, who: str, text: str) -> None:
        """Handle an output line of ``who``, which may start or win an election."""
        campaign = _CAMPAIGN.match(text)
        if campaign is not None:
            self._add(now, who, f"campaigns with ballot {campaign['ballot']}")
        leads = _LEADS.match(text)
        if leads is not None and leads["ballot"] not in self._led:
            self._led.add(leads["ballot"])
            self._add(now, who, f"leads with ballot {leads['ballot']}")

    def happened(self, now: float, text: str) -> None:
        """Handle an event that affects one node or the whole cluster."""
        if text.startswith("VIOLATION "):
            self.steps.append(Step(now, "", text.removeprefix("VIOLATION "), wrong=True))
        elif text.startswith("nemesis: "):
            self._add(now, "nemesis", text.removeprefix("nemesis: "))
        elif text.startswith("healed"):
            self._add(now, "nemesis", text)
        else:
            found = _HAPPENED.fullmatch(text)
            if found is not None:
                self._add(now, found["who"], found["text"])

    def _add(self, now: float, who: str, text: str) -> None:
        self.steps.append(Step(now, who, text))
