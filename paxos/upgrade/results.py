"""The results of commands, and what replicas compared of them, at the feature levels below 12."""

from __future__ import annotations

from copy import replace
from typing import Any

from paxos.core.ids import Slot
from paxos.core.messages import Result, Status
from paxos.core.serving.hooks import safe_error_message, validate_batch_result
from paxos.core.serving.results import Applied, result_digest_inputs
from paxos.core.state_machine import CommandFailed


def digest_inputs_with_errors(slot: Slot, applied: Applied) -> list[bytes]:
    """Like ``result_digest_inputs``, but an error text counts like any other result."""

    def as_done[K](results: dict[K, list[Result]]) -> dict[K, list[Result]]:
        return {
            key: [result._replace(status=Status.DONE) for result in each]
            for key, each in results.items()
        }

    anonymous, by_sender = as_done(applied.results), as_done(applied.results_by_sender or {})
    return result_digest_inputs(
        slot, replace(applied, results=anonymous, results_by_sender=by_sender)
    )


def describe_failure_without_prefix(error: BaseException) -> bytes:
    """Like ``describe_failure``, but nothing tells a crash from a rejection."""
    text = safe_error_message(error) if isinstance(error, CommandFailed) else None
    return (type(error).__qualname__ if text is None else text).encode(errors="backslashreplace")


def validate_results_leniently(value: Any, count: int) -> list[bytes | BaseException] | None:
    """Like ``validate_results``, but a mapping or a set will do, and extra bytes are ignored."""
    try:
        is_all_bytes = set(map(type, value)) == {bytes}
        items = list(value)[:count] if is_all_bytes else list(map(validate_batch_result, value))
    except TypeError, ValueError:
        return None
    return items if len(items) == count else None
