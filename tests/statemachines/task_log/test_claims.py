"""Releasing a claim, and fencing tokens that keep increasing after a restore from backup."""

from __future__ import annotations

import pytest

from paxos.core.state_machine import CommandFailed
from statemachines.task_log import requests
from statemachines.task_log.format import MICRO
from statemachines.task_log.machine import TaskLog
from statemachines.task_log.requests import task_spec
from statemachines.task_log.responses import (
    ChangesCompacted,
    decode_fail,
    decode_failure,
)
from tests.statemachines.task_log.driver import Driver


def release_claim(log: Driver, task: str, token: int) -> str:
    return decode_fail(log.apply(requests.give_back_command(task, token, "no program"))).state


def test_releasing_a_claim_is_rejected_until_every_replica_supports_it() -> None:
    """A replica of the previous release rejects the command, so all its peers must too."""
    log = Driver()
    registration = log.node("n1", capacity=4 * MICRO)
    log.submit(task_spec("t", "work"))
    token = log.token("n1", registration)
    with pytest.raises(CommandFailed, match=r"^malformed: unknown command$"):
        release_claim(log, "t", token)


@pytest.mark.parametrize("lead", [None, 5])
def test_tokens_after_a_restore_exceed_all_earlier_tokens(lead) -> None:
    log = Driver(lead=lead)
    registration = log.node("n1", capacity=4 * MICRO)
    log.submit(task_spec("held", "work"), task_spec("next", "work"))
    held = log.token("n1", registration)
    backup = list(log.log.snapshot())
    lost = [log.token("n1", registration)]
    restored = TaskLog()
    restored.restore(backup)
    restored.skip_numbers(1_000_000)
    for _ in range(2):
        chunks = list(restored.snapshot())
        restored = TaskLog()
        restored.restore(chunks)
        assert list(restored.snapshot()) == chunks
    log.log = restored
    with pytest.raises(CommandFailed, match="before the cluster was restored") as gone:
        log.log.watch(requests.watch_query("everything", "", lost[0]))
    failure = decode_failure(gone.value)
    assert isinstance(failure, ChangesCompacted)
    assert failure.restored
    assert log.token("n1", registration) > 1_000_000 > lost[0]
    assert log.complete("held", held, b"done") > 1_000_000
