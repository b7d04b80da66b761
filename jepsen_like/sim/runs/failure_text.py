"""Failure reports: the events in a trace that led to an invariant violation.

A report lists elections, crashes, promises and accepts for the affected slots, message losses, and
the event being handled when the invariant broke. If the violation involves a command, the report
also lists client retries. The relevant slots and ballots are parsed from the violation text, so
this module depends on the formats of that text and of trace lines.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Sequence

from jepsen_like.report.facts import Arrow, Step
from jepsen_like.report.trace import read

STEPS_MAX = 40
"""Maximum length of a report. The steps closest to the violation are kept."""

CONTEXT_STEPS_MAX = 15
"""Maximum number of steps about faults, restarts and elections."""

FIRST_START_TEXT = "starts life 1 with 0 records"
"""The trace text of a node's first start. Reports omit it because every trace contains it."""

_SLOT_PATTERN = re.compile(
    r"\bslots? (?:through )?(\d+)|\b\d+\.\d+ (\d+)=|\bAccept(?:ed)?\(\d+\.\d+ (\d+)"
)
_BALLOT_PATTERN = re.compile(r"(?<![\d.'\"])\b(\d+\.\d+)\b(?![\d.'\"])")
_VOTE_PATTERN = re.compile(
    r"(?P<kind>Accept|Accepted)\((?P<ballot>\d+\.\d+) (?P<slot>\d+)"
    r"(?:=(?P<value>.*?))?(?: decided=\d+)?\)$"
)
_PREPARE_PATTERN = re.compile(r"Prepare\((?P<ballot>\d+\.\d+) after=(?P<after>\d+)\)$")
_PROMISE_PATTERN = re.compile(
    r"Promise\((?P<ballot>\d+\.\d+) \S+ decided=\d+ \[(?P<reports>.*)\]\)$"
)
_ENTRY_SEPARATOR_PATTERN = re.compile(r" (?=\d+:(?:decided|\d+\.\d+)=)")
_DECIDED_PATTERN = re.compile(r"Decided\((?P<first>\d+)\.\.(?P<last>\d+) ")
_COMMAND_PATTERN = re.compile(r"\bb['\"]")
_SUBMIT_PATTERN = re.compile(r"Submit\(")
_TIMESTAMP_PATTERN = re.compile(r"\s*[\d.]+ ")
_INPUT_PATTERN = re.compile(r"\s*(?P<time>[\d.]+) (?P<who>[nc]\d+) \| (?P<text>.*)", re.DOTALL)
_SEND_PATTERN = re.compile(r"(?P<sender>n\d+) -> (?P<text>.*)", re.DOTALL)
_WATERMARK_PATTERN = re.compile(r"\bdecided=(\d+)")


def explain_violation(trace: Sequence[str]) -> list[Step]:
    """Return the steps that led to the violation at the end of a trace, then the violation."""
    if not trace:
        return []
    parsed = read(trace, last=len(trace), heartbeats=False)
    context = [step for step in parsed.steps[:-1] if FIRST_START_TEXT not in step.text]
    end = parsed.steps[-1:]
    if not end or not end[0].wrong:
        return parsed.steps[-STEPS_MAX:]
    slots, ballots = _parse_slots_and_ballots(end[0].text)
    messages = _message_steps(parsed.arrows, slots, ballots)
    if _COMMAND_PATTERN.search(end[0].text):
        messages = sorted([*messages, *_retry_steps(parsed.arrows)], key=lambda step: step.time_s)
    # Reserve the last step and the violation.
    capacity = STEPS_MAX - 2 - min(len(context), CONTEXT_STEPS_MAX)
    steps = sorted(
        [*context[-CONTEXT_STEPS_MAX:], *messages[-capacity:]], key=lambda step: step.time_s
    )
    return [*_deduplicate(steps), *_last_step(trace), *end]


def _last_step(trace: Sequence[str]) -> list[Step]:
    """Return the event being handled at the time of the violation, if any."""
    times = (
        line.split(maxsplit=1)[0] for line in reversed(trace) if _TIMESTAMP_PATTERN.match(line)
    )
    end = next(times, "")
    for line in reversed(trace):
        found = _INPUT_PATTERN.match(line)
        if found is not None:
            if found["time"] != end:
                break
            return [Step(float(end), found["who"], _describe_event(found["text"]))]
    return []


def _describe_event(text: str) -> str:
    """Describe an event that a node handles, including a message's decided watermark."""
    sent = _SEND_PATTERN.match(text)
    if sent is None:
        return f"handles event: {text}"
    decided = _WATERMARK_PATTERN.search(sent["text"])
    through = int(decided[1]) if decided else 0
    suffix = f" (slots through {through} are decided)" if through else ""
    return f"handles a message from {sent['sender']}: {sent['text']}{suffix}"


def _retry_steps(arrows: Iterable[Arrow]) -> list[Step]:
    """Return a step for each transmission of a request that a client retried."""
    submissions: dict[tuple[str, str], list[Arrow]] = defaultdict(list)
    for arrow in arrows:
        if _SUBMIT_PATTERN.match(arrow.text):
            submissions[arrow.sender, arrow.text].append(arrow)
    return [
        Step(
            arrow.sent_s,
            client,
            f"{'retries at' if number else 'submits to'} {arrow.to}:"
            f" {text}{_delivery_status([arrow])}",
        )
        for (client, text), sent in submissions.items()
        if len(sent) > 1
        for number, arrow in enumerate(sent)
    ]


def format_step(step: Step) -> str:
    """Format a step as one line."""
    actor = f"{step.who} " if step.who else ""
    return f"{step.time_s:9.4f}  {'>>> ' if step.wrong else ''}{actor}{step.text}"


def _parse_slots_and_ballots(text: str) -> tuple[set[int], set[str]]:
    """Return the slots and ballots mentioned in a violation."""
    slots = {int(number) for found in _SLOT_PATTERN.findall(text) for number in found if number}
    return slots, set(_BALLOT_PATTERN.findall(text))


def _message_steps(arrows: Iterable[Arrow], slots: set[int], ballots: set[str]) -> list[Step]:
    """Return one step per relevant message, combining its recipients."""
    groups: dict[tuple[str, str], list[Arrow]] = defaultdict(list)
    for arrow in arrows:
        groups[arrow.sender, arrow.text].append(arrow)
    steps = []
    for (sender, text), sent in groups.items():
        summary = _summarize(text, slots, ballots)
        if summary:
            steps.append(Step(sent[0].sent_s, sender, f"{summary}{_delivery_status(sent)}"))
    return sorted(steps, key=lambda step: step.time_s)


def _summarize(text: str, slots: set[int], ballots: set[str]) -> str:
    """Summarize a message, or return "" if it is irrelevant to the slots and ballots."""
    vote_match = _VOTE_PATTERN.match(text)
    if vote_match is not None:
        if int(vote_match["slot"]) not in slots and (slots or vote_match["ballot"] not in ballots):
            return ""
        if vote_match["kind"] == "Accept":
            return (
                f"proposes {vote_match['value']} for slot {vote_match['slot']} at"
                f" ballot {vote_match['ballot']}"
            )
        return (
            f"reports that it accepted slot {vote_match['slot']} at ballot {vote_match['ballot']}"
        )
    prepare = _PREPARE_PATTERN.match(text)
    if prepare is not None:
        return f"prepares ballot {prepare['ballot']} for slots above {prepare['after']}"
    promise = _PROMISE_PATTERN.match(text)
    if promise is not None:
        reported = _describe_promise_entries(promise["reports"], slots)
        return f"promises ballot {promise['ballot']} and reports {reported}"
    decided = _DECIDED_PATTERN.match(text)
    if decided is not None and any(
        int(decided["first"]) <= s <= int(decided["last"]) for s in slots
    ):
        return f"sends the decided values of slots {decided['first']} to {decided['last']}"
    return ""


def _describe_promise_entries(reports: str, slots: set[int]) -> str:
    """Describe the entries of a promise that concern ``slots``."""
    relevant_entries = [
        report
        for report in _ENTRY_SEPARATOR_PATTERN.split(reports)
        if report and int(report.partition(":")[0]) in slots
    ]
    if relevant_entries:
        return ", ".join(f"slot {report.replace(':', ' as ', 1)}" for report in relevant_entries)
    return f"no value for slot {', '.join(map(str, sorted(slots)))}" if slots else "its votes"


def _delivery_status(sent: Sequence[Arrow]) -> str:
    """Describe the delivery status of a message for each recipient."""
    recipients = sorted({arrow.to for arrow in sent if arrow.received_s is not None})
    others = {arrow.to: arrow for arrow in sent if arrow.to not in recipients}
    in_flight = sorted(to for to, arrow in others.items() if arrow.in_flight)
    lost = sorted(to for to, arrow in others.items() if not arrow.in_flight)
    parts = []
    if recipients:
        parts.append(f"delivered to {', '.join(recipients)}")
    if lost:
        parts.append(f"not delivered to {', '.join(lost)}")
    if in_flight:
        parts.append(f"in flight to {', '.join(in_flight)}")
    return f" ({'; '.join(parts)})" if parts else ""


def _deduplicate(steps: Iterable[Step]) -> list[Step]:
    """Remove steps that repeat an earlier step's node and text."""
    seen: dict[tuple[str, str], Step] = {}
    for step in steps:
        seen.setdefault((step.who, step.text), step)
    return list(seen.values())
