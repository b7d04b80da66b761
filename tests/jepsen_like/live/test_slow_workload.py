"""The coverage requirement and the error handling of the ``slow`` workload."""

from __future__ import annotations

from itertools import count

import pytest

from jepsen_like.history import Entry
from jepsen_like.workload.base import InvalidResponse
from jepsen_like.workload.slow import SLOW_READ, SLOW_WORKLOAD, TORN_READ_ERROR, command_steps


def completed(f: str, argument: object, result: object) -> list[Entry]:
    return [
        Entry(process=0, type="invoke", f=f, key="k", value=argument, time=0),
        Entry(process=0, type="ok", f=f, key="k", value=result, time=1),
    ]


def test_history_without_a_slow_read_or_a_slow_write_has_coverage_gaps() -> None:
    fast = next(value for value in count() if not command_steps(value))
    slow = next(value for value in count() if command_steps(value))
    history = completed("write", fast, fast) + completed("read", None, fast)
    assert SLOW_WORKLOAD.lacking(history) == ["no slow read completed", "no slow write completed"]
    history += completed("write", slow, slow) + completed("read", SLOW_READ, slow)
    assert SLOW_WORKLOAD.lacking(history) == []


def test_read_that_saw_the_state_change_is_an_invalid_response() -> None:
    with pytest.raises(InvalidResponse, match=TORN_READ_ERROR):
        SLOW_WORKLOAD.refusal("read", TORN_READ_ERROR)
