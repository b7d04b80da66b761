"""The log of state machine failures survives any exception, and does not repeat itself."""

from __future__ import annotations

from structlog.testing import capture_logs

from paxos.logging.setup import logger
from paxos.runtime.user_code.command_errors import CommandErrorLogger


class ApiError(Exception):
    def __getattr__(self, name):
        return {}[name]


def test_exception_that_cannot_be_formatted_is_logged_by_its_class():
    with capture_logs() as logs:
        CommandErrorLogger(logger()).log_exception("m", 1, ApiError("no such user"))
    assert "ApiError: no such user" in logs[0]["exception"]


def test_failing_timer_is_logged_once():
    with capture_logs() as logs:
        errors = CommandErrorLogger(logger())
        for _ in range(3):
            errors.log_timer_errors({"m": "pass_time() left due() in the past"})
    assert [(each["event"], each["machine"]) for each in logs] == [("timer fails", "m")]
