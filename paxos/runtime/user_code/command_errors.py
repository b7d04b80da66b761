"""Logging of state machine exceptions, ACL denials and divergence between replicas.

Reports are deduplicated, so a bug in a state machine logs one line rather than one per command.
This module only logs. The core turns an exception into the command's result, and decides whether a
diverged node must stop.
"""

from __future__ import annotations

import hashlib
import time
import traceback
from collections.abc import Mapping
from types import MappingProxyType, TracebackType
from typing import Any

import msgpack

from paxos.core.acl import NotAllowed
from paxos.core.ids import Slot, Voter
from paxos.core.serving.divergence.result_diff import Difference
from paxos.core.serving.hooks import raise_if_fatal, summarize_error
from paxos.core.serving.results import split_effect
from paxos.logging.format_bytes import format_bytes, format_differing_bytes
from paxos.logging.rate_limit import LogRateLimiter
from paxos.logging.setup import NodeLog
from paxos.replay.command_text import command_name, format_command
from paxos.runtime.user_code.proposal_tracker import is_repeated_execution

DISTINCT_ERRORS_MAX = 100
"""Maximum number of distinct exceptions that are logged."""

NO_DIFFERENCES: Mapping[Voter, Difference] = MappingProxyType({})

_ErrorKind = tuple[str, type[BaseException], frozenset[tuple[str, int]]]


class CommandErrorLogger:
    """Logs command errors, and remembers which were already logged.

    Args:
        log: The node's logger.
    """

    def __init__(self, log: NodeLog) -> None:
        self._log = log
        self._log_limiter = LogRateLimiter(log)
        # By whether the command had run before, so that an old error does not hide a new one.
        self._logged_errors: dict[bool, set[_ErrorKind]] = {False: set(), True: set()}
        self._timer_errors: Mapping[str, str] = {}
        self._diverged_slots: Mapping[Voter, Slot] = {}
        self._differences: Mapping[Voter, Difference] = {}

    def log_exception(self, machine: str, slot: Slot, error: BaseException) -> None:
        """Log an ACL denial, or an exception other than ``CommandFailed`` from a state machine.

        Denials are rate limited. An exception is logged once for each combination of state machine,
        exception class and source lines in the traceback. Only the first run of a command logs an
        error. The others log a warning, so that an error tracker gets no old error again.
        """
        if isinstance(error, NotAllowed):
            self._log_limiter.warn(
                "refused", str(error), time.monotonic(), code="access_denied", slot=slot
            )
            return
        if isinstance(error, MemoryError):  # its frames hold whatever the read has allocated
            traceback.clear_frames(error.__traceback__)
        kind = machine, type(error), _traceback_lines(error.__traceback__)
        is_repeated = is_repeated_execution()
        logged = self._logged_errors[is_repeated]
        if kind in logged or len(logged) == DISTINCT_ERRORS_MAX:
            return
        logged.add(kind)
        log = self._log.warning if is_repeated else self._log.error
        log(
            "state machine raised: a query or watch ran out of memory, on this replica only"
            if isinstance(error, MemoryError)  # in a command, it stops the node instead
            else "state machine raised: a command that did so failed, on every replica",
            code="state_machine_raised",
            machine=machine,
            slot=slot,
            exception=_format_traceback(error),
        )

    def log_timer_errors(self, errors: Mapping[str, str]) -> None:
        """Log each timer that has begun to fail since the last call."""
        for machine, reason in errors.items():
            if machine not in self._timer_errors:
                self._log_limiter.warn(
                    "timer fails", reason, time.monotonic(), code="timer_failed", machine=machine
                )
        self._timer_errors = errors

    def log_divergence(
        self,
        diverged_slots: Mapping[Voter, Slot],
        differences: Mapping[Voter, Difference] = NO_DIFFERENCES,
    ) -> None:
        """Log divergence from other nodes, if anything changed since the last call.

        Args:
            diverged_slots: For each diverged node, the first slot known to differ.
            differences: For each node, the first command whose result differed, if known.
        """
        self._log_limiter.flush(time.monotonic())
        for voter, difference in differences.items():
            if self._differences.get(voter) != difference:
                self._log.error(
                    "a command gave other results",
                    code="result_diverged",
                    other=voter.node,
                    **difference_log_fields(difference),
                )
        self._differences = differences
        if diverged_slots == self._diverged_slots:
            return
        for voter, slot in diverged_slots.items():
            if self._diverged_slots.get(voter) != slot:
                self._log.error(
                    "states differ: the same commands gave other results",
                    code="state_diverged",
                    other=voter.node,
                    slot=slot,
                    hint="check that state machines are deterministic and the same on both nodes",
                )
        self._diverged_slots = diverged_slots


def difference_log_fields(difference: Difference) -> dict[str, Any]:
    """Return a command's class and the digests of its results, but none of their values.

    Logs go to systems that the cluster's ACL does not cover. ``paxos status`` has the values.
    """
    local, remote = (
        f"digest {hashlib.blake2b(each, digest_size=8).hexdigest()}"
        for each in (difference.here, difference.there)
    )
    return {
        "slot": difference.slot,
        "request": None if difference.request is None else str(difference.request),
        "command": command_name(difference.command) or None,
        "here": local,
        "there": remote,
    }


def difference_fields(difference: Difference) -> dict[str, Any]:
    """Return a command and its results on this node and the other, for administrators."""
    local, remote = _format_pieces(difference.here, difference.there)
    if command_name(difference.command):
        local = _prefix_number(difference.here, local)
        remote = _prefix_number(difference.there, remote)
    return {
        "slot": difference.slot,
        "request": None if difference.request is None else str(difference.request),
        "command": None if difference.request is None else format_command(difference.command),
        "here": local,
        "there": remote,
    }


def _prefix_number(piece: bytes, text: str) -> str:
    """Decode a typed command's result if it is a number. As bytes, 49 reads as ``'1'``."""
    try:
        value = msgpack.unpackb(split_effect(piece)[1])
    except msgpack.UnpackException, ValueError:
        return text
    return f"{value}, encoded as {text}" if isinstance(value, int | float) else text


def _format_pieces(local: bytes, remote: bytes) -> tuple[str, str]:
    """Format two results, and their effects if only those differ."""
    (local_effect, local_result), (remote_effect, remote_result) = map(
        split_effect, (local, remote)
    )
    if local_result != remote_result or local_effect == remote_effect:
        return format_differing_bytes(local_result, remote_result)
    return _format_effect(local_result, local_effect), _format_effect(local_result, remote_effect)


def _format_effect(result: bytes, effect: bytes) -> str:
    changes = f"changes and tasks of checksum {effect[1:].hex()}" if effect else "no changes"
    return f"{format_bytes(result)} with {changes}"


def _format_traceback(error: BaseException) -> str:
    """Return a traceback, even for an exception whose attributes cannot be read."""
    try:
        return "".join(traceback.format_exception(error)).rstrip()
    except BaseException as failure:  # noqa: BLE001 - the frames and the class are still logged
        raise_if_fatal(failure)
        return "".join(traceback.format_tb(error.__traceback__)) + summarize_error(error)


def _traceback_lines(frames: TracebackType | None) -> frozenset[tuple[str, int]]:
    """Return every line of a traceback, because two bugs may end in the same library function."""
    return frozenset((frame.f_code.co_filename, line) for frame, line in traceback.walk_tb(frames))
