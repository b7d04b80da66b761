"""What has happened in a run, for its failure report."""

from __future__ import annotations

import textwrap
from dataclasses import dataclass

from jepsen_like.world.simulation import Simulation

TEXT_CHARACTERS_MAX = 200

EVENTS_SHOWN_MAX = 60
"""The most events in a terminal, besides the faults. The HTML report has all."""

_LINE_WIDTH = 100


@dataclass
class Event:
    """A fault, a request or a line of output.

    Attributes:
        time_s: When it happened, or when the request was sent.
        who: The name of a process, or "fault".
        text: What happened.
        outcome: For a request, its result and when that arrived.
    """

    time_s: float
    who: str
    text: str
    outcome: str = ""
    is_fault: bool = False

    def __str__(self) -> str:
        return f"{self.text} -> {self.outcome}" if self.outcome else self.text


class Timeline:
    """The events of one run, until its verdict."""

    def __init__(self, simulation: Simulation) -> None:
        self.events: list[Event] = []
        self._simulation = simulation

    def add(self, who: str, text: str, *, is_fault: bool = False) -> Event:
        """Record an event at the current time."""
        event = Event(self._simulation.now, who, _shorten(text), is_fault=is_fault)
        if not self._simulation.is_finished:
            self.events.append(event)
        return event

    def add_output(self, text: str) -> None:
        """Record a line of the running process, unless that is only being torn down."""
        if not (process := self._simulation.current).is_dead:
            self.add(process.name, text)

    def add_request(self, who: str, text: str) -> Event:
        """Record a request, whose result ``complete`` adds."""
        event = self.add(who, text)
        event.outcome = "no response"
        return event

    def complete(self, request: Event, result: str) -> None:
        """Record that the result of a request has arrived."""
        if not self._simulation.is_finished:
            request.outcome = f"{_shorten(result)} (at {self._simulation.now:.3f} s)"


def _shorten(text: str) -> str:
    """Return one printable line: a terminal must not obey the application's text."""
    if len(text) > TEXT_CHARACTERS_MAX:
        text = text[:TEXT_CHARACTERS_MAX] + "..."
    return "".join(each if each.isprintable() else repr(each)[1:-1] for each in text)


def format_events(events: list[Event]) -> str:
    """Format a timeline. Of a long one, keep the events around the faults and at the end."""
    anchors = [index for index, event in enumerate(events) if event.is_fault] + [len(events)]
    by_distance = sorted(
        range(len(events)), key=lambda index: min(abs(index - each) for each in anchors)
    )
    shown = sorted(by_distance[: EVENTS_SHOWN_MAX + len(anchors) - 1])
    width = max((len(events[index].who) for index in shown), default=0)
    lines = []
    for previous, index in zip([-1, *shown], shown, strict=False):
        if index > previous + 1:
            lines.append(f"{'':13}({index - previous - 1} more; --paxos-report shows all)")
        event = events[index]
        who = event.who.upper() if event.is_fault else event.who
        prefix = f"{event.time_s:9.3f} s  {who:{width}}  "
        lines.append(
            textwrap.fill(
                str(event),
                _LINE_WIDTH,
                initial_indent=prefix,
                subsequent_indent=" " * (len(prefix) + 2),
                break_long_words=False,
                break_on_hyphens=False,
            )
        )
    return "\n".join(lines)
