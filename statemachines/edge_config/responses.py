"""Decoding the responses of the configuration store."""

from __future__ import annotations

from typing import Any, Literal

from paxos.core.state_machine import CommandFailed

# The errors are this module's to raise, so programs find them here.
from statemachines.common.requests import AnswerInvalid as AnswerInvalid
from statemachines.common.requests import RequestInvalid as RequestInvalid
from statemachines.common.requests import (
    answer_fields,
    answer_list,
    answer_row,
)
from statemachines.edge_config import format as form
from statemachines.edge_config.format import (
    FORMAT,
)
from statemachines.edge_config.lease_requests import LeaseEnded as LeaseEnded
from statemachines.edge_config.lease_requests import (
    decode_lease_failure,
)
from statemachines.edge_config.types import (
    CompareAndSetResult,
    DeleteResult,
    Event,
    GetResult,
    HistoryPage,
    KeySummary,
    KeyValue,
    Page,
    PutResult,
    RetentionResult,
    RevisionCompacted,
    RevisionInFuture,
    Stats,
    SummaryPage,
    TransactionResult,
    WatchBatch,
)

_MACHINE = "edge configuration"


# --- answers --------------------------------------------------------------------------------------


def decode_put(data: bytes, slot: int = 0) -> PutResult:
    """Read the answer to ``put_command``."""
    (revision,) = answer_fields(data, 1, FORMAT, _MACHINE)
    return PutResult(revision, slot)


def decode_delete(data: bytes, slot: int = 0) -> DeleteResult:
    """Read the answer to ``delete_command``."""
    revision, deleted = _fields(data, 2)
    return DeleteResult(revision, deleted, slot)


def decode_compare_and_set(data: bytes, slot: int = 0) -> CompareAndSetResult:
    """Read the answer to ``compare_and_set_command``."""
    succeeded, revision, item = _fields(data, 3)
    return CompareAndSetResult(succeeded, revision, _key_value(item), slot)


def decode_transaction(data: bytes, slot: int = 0) -> TransactionResult:
    """Read the answer to ``transaction_command``."""
    succeeded, revision, results = _fields(data, 3)
    items = tuple(item if type(item) is bool else _key_value(item) for item in answer_list(results))
    return TransactionResult(succeeded, revision, items, slot)


def decode_retention(data: bytes, slot: int = 0) -> RetentionResult:
    """Read the answer to ``compact_command`` and to ``retain_command``."""
    (oldest,) = _fields(data, 1)
    return RetentionResult(oldest, slot)


def decode_get(data: bytes, slot: int = 0, age: float | None = None) -> GetResult:
    """Read the answer to ``get_query``."""
    revision, item = _fields(data, 2)
    return GetResult(_key_value(item), revision, slot, age)


def decode_value(data: bytes) -> tuple[int, bytes | None, str, int]:
    """Read of the answer to ``get_query`` what most want, for a third of what all of it costs.

    Returns:
        The revision that it was read at; the value, None if there is none; its content type; and
        the revision of its last change, or 0.
    """
    revision, item = answer_fields(data, 2, FORMAT, _MACHINE)
    if item is None:
        return revision, None, "", 0
    _, value, content_type, _, changed, _, _ = answer_row(item, 7)
    return revision, value, content_type, changed


def decode_page(data: bytes, slot: int = 0, age: float | None = None) -> Page:
    """Read the answer to ``range_query``."""
    revision, items, next_key = _fields(data, 3)
    return Page(
        tuple(KeyValue(*answer_row(item, 7)) for item in answer_list(items)),
        revision,
        next_key,
        slot,
        age,
    )


def decode_summary_page(data: bytes, slot: int = 0, age: float | None = None) -> SummaryPage:
    """Read the answer to ``range_query`` with ``keys_only``."""
    revision, items, next_key = _fields(data, 3)
    summaries = tuple(KeySummary(*answer_row(item, 7)) for item in answer_list(items))
    return SummaryPage(summaries, revision, next_key, slot, age)


def decode_history(data: bytes, slot: int = 0) -> HistoryPage:
    """Read the answer to ``history_query``."""
    revision, items, next_after = _fields(data, 3)
    return HistoryPage(tuple(map(_event, answer_list(items))), revision, next_after, slot)


def decode_stats(data: bytes, slot: int = 0) -> Stats:
    """Read the answer to ``stats_query``."""
    revision, oldest, keys, versions, keep = _fields(data, 5)
    return Stats(revision, oldest, keys, versions, keep, slot)


def decode_watch(data: bytes, slot: int = 0) -> WatchBatch:
    """Read the answer to ``watch_query``."""
    revision, items = _fields(data, 2)
    return WatchBatch(tuple(map(_event, answer_list(items))), revision, slot)


def decode_failure(failure: CommandFailed) -> CommandFailed:
    """Return the typed error that a failure's text stands for, or the failure itself."""
    text = str(failure)
    found = form.parse_compacted(text)
    if found is not None:
        return RevisionCompacted(*found)
    found = form.parse_future_revision(text)
    if found is not None:
        return RevisionInFuture(*found)
    return decode_lease_failure(text) or failure


def _fields(data: bytes, count: int) -> tuple[Any, ...]:
    return answer_fields(data, count, FORMAT, _MACHINE)


def _key_value(item: object) -> KeyValue | None:
    return None if item is None else KeyValue(*answer_row(item, 7))


def _event(item: object) -> Event:
    key, value, content_type, created, revision, version, time = answer_row(item, 7)
    kind: Literal["put", "delete"] = "delete" if value is None else "put"
    return Event(kind, key, value, content_type, revision, created, version, time)
