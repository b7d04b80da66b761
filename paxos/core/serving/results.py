"""Command results: their grouping by session, their error texts, and what replicas compare."""

from __future__ import annotations

from dataclasses import dataclass, field
from operator import itemgetter

from paxos.core.config import FEATURE, FEATURE_VERSIONS
from paxos.core.ids import SessionId, Slot
from paxos.core.messages import Result
from paxos.core.serving.hooks import safe_error_message
from paxos.core.state_machine import CRASH_PREFIX, CommandFailed

REJECTED_PLACEHOLDER = b"<rejected with CommandFailed>"
"""Replaces an error text in digests, from feature level 6 on. It must never change."""

_CRASH_PREFIX = CRASH_PREFIX.encode()
_get_status = itemgetter(1)  # Result.status, which is 0 for success
_get_data = itemgetter(3)  # Result.data


@dataclass(slots=True)
class Applied:
    """The output of applying one value: results by session, and opened sessions by nonce.

    If the log names a submission's sender, the submission's results are in ``results_by_sender``
    instead of ``results``, so that only that client receives them.
    """

    results: dict[SessionId, list[Result]] = field(default_factory=dict)
    opened: list[tuple[int, SessionId]] = field(default_factory=list)
    results_by_sender: dict[tuple[SessionId, str], list[Result]] | None = None

    def results_for(self, session: SessionId, name: str) -> list[Result]:
        """Return the result list for a session and sender. ``name`` is empty if anonymous."""
        if not name:
            return self.results.setdefault(session, [])
        if self.results_by_sender is None:
            self.results_by_sender = {}
        return self.results_by_sender.setdefault((session, name), [])


def result_digest_inputs(slot: Slot, applied: Applied, include_errors: bool) -> list[bytes]:
    """Return the byte strings that represent a batch's results in the results digest.

    The first piece identifies the slot. Each session then has a header and one piece per result.
    This runs for every batch, so it avoids Python-level loops over successful results.

    Args:
        slot: The slot of the batch.
        applied: Its results.
        include_errors: Whether error texts are included, as they are below feature level 6.
    """
    pieces = [b"%d %r" % (slot, applied.opened)]
    for session, results in applied.results.items():
        pieces.append(b"%d %d" % (session, len(results)))
        if include_errors or not any(map(_get_status, results)):
            pieces += map(_get_data, results)
        else:
            pieces += _mask_error_messages(results)
    if applied.results_by_sender is not None:
        for (session, name), results in applied.results_by_sender.items():
            pieces.append(b"%d %d %s" % (session, len(results), name.encode()))
            should_mask_errors = not include_errors and any(map(_get_status, results))
            pieces += (
                _mask_error_messages(results) if should_mask_errors else map(_get_data, results)
            )
    return pieces


def _mask_error_messages(results: list[Result]) -> list[bytes]:
    return [comparable_result(status, data) for _, status, _, data in results]


def comparable_result(status: int, data: bytes) -> bytes:
    """Return a result as replicas compare it, with ``REJECTED_PLACEHOLDER`` for an error text."""
    return REJECTED_PLACEHOLDER if status and not data.startswith(_CRASH_PREFIX) else data


def describe_failure(error: BaseException, feature: int = FEATURE) -> bytes:
    """Return the result text for an exception from a state machine, at a feature level.

    An exception other than CommandFailed is reduced to its class name, because its message may
    differ between replicas. So is a CommandFailed whose ``__str__`` fails.
    """
    text = safe_error_message(error) if isinstance(error, CommandFailed) else None
    if text is None:
        text = (CRASH_PREFIX if feature >= FEATURE_VERSIONS else "") + type(error).__qualname__
    return text.encode(errors="backslashreplace")
