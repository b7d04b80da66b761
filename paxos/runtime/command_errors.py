"""What a node tells its operator of commands: what machines raise, who may not, and what differs.

Owns which of it was told, so that one mistake in a state machine makes one line and not one for
each command. It decides nothing: an exception is a command's result, and whether a node must stop
because its state is another one, the core judges.
"""

from __future__ import annotations

import time
import traceback
from collections.abc import Mapping
from types import MappingProxyType, TracebackType
from typing import Any

from paxos.core.acl import NotAllowed
from paxos.core.divergence.result_diff import Difference
from paxos.core.ids import NodeId, Slot, Voter
from paxos.logging.format_bytes import format_bytes, format_pair
from paxos.logging.rate_limit import LogRateLimiter
from paxos.logging.setup import NodeLog

KINDS_MAX = 100
"""Kinds of exceptions that are told. A machine that raises more has told enough."""

NOTHING: Mapping[Voter, Difference] = MappingProxyType({})


class CommandErrors:
    """What was told so far.

    Args:
        log: Where to.
    """

    def __init__(self, log: NodeLog) -> None:
        self._log = log
        self._refusals = LogRateLimiter(log)
        self._kinds: set[tuple[str, type[Exception], int]] = set()
        self._differing: Mapping[Voter, Slot] = {}
        self._differences: Mapping[Voter, Difference] = {}

    def note_exception(self, machine: str, slot: Slot, error: Exception) -> None:
        """Tell what a state machine raised beside CommandFailed, once per kind, and who may not.

        A kind is the machine, the class, and the line that raised it.
        """
        if isinstance(error, NotAllowed):
            self._refusals.warn("refused", str(error), time.monotonic(), slot=slot)
            return
        kind = machine, type(error), _line(error.__traceback__)
        if kind in self._kinds or len(self._kinds) == KINDS_MAX:
            return
        self._kinds.add(kind)
        self._log.error(
            "state machine raised: a command that did so failed, on every replica",
            machine=machine,
            slot=slot,
            exception="".join(traceback.format_exception(error)).rstrip(),
        )

    def look(
        self, differing: Mapping[Voter, Slot], differences: Mapping[Voter, Difference] = NOTHING
    ) -> None:
        """Tell of nodes whose results are not this node's, when there is news of them.

        Args:
            differing: Those nodes, each with the first slot known to differ.
            differences: The first command that gave another result, where that is known.
        """
        self._refusals.tell(time.monotonic())
        for voter, found in differences.items():
            if self._differences.get(voter) != found:
                self._log.error(
                    "a command gave other results", other=voter.node, **difference_fields(found)
                )
        self._differences = differences
        if differing == self._differing:
            return
        for voter, slot in differing.items():
            if self._differing.get(voter) != slot:
                self._log.error(
                    "states differ: the same commands gave other results",
                    other=voter.node,
                    slot=slot,
                    hint="is a state machine deterministic, and the same release on both?",
                )
        self._differing = differing


def difference_fields(found: Difference) -> dict[str, Any]:
    """Return which command gave what here, and on the other node, for people to read."""
    here, there = format_pair(found.here, found.there)
    return {
        "slot": found.slot,
        "request": None if found.request is None else str(found.request),
        "command": None if found.request is None else format_bytes(found.command),
        "here": here,
        "there": there,
    }


def difference_text(fields: Mapping[str, Any], here: NodeId, there: NodeId) -> str:
    """Say in words what ``difference_fields`` of node ``here`` has about node ``there``."""
    what = "a command" if fields["request"] is None else f"request {fields['request']}"
    command = f"; the command was {fields['command']}" if fields["command"] else ""
    answers = f"{fields['here']} on node {here} and {fields['there']} on node {there}"
    return f"{what} gave {answers}{command}"


def _line(frames: TracebackType | None) -> int:
    line = 0
    while frames is not None:
        line, frames = frames.tb_lineno, frames.tb_next
    return line
