"""A bug in a state machine: the exception that clients raise, and the traceback in the log."""

from __future__ import annotations

import copy
import subprocess
import sys
from typing import Any

import pytest

import paxos
from paxos.cli.connect import translate_request_errors
from paxos.cli.exits import CommandError, Exit
from tests.client.flavors import FLAVORS, Counter


class Buggy(Counter):
    """Raises ``KeyError`` in every method; ``apply`` changes the state first."""

    def apply(self, command: bytes, at: paxos.Stamp) -> bytes:
        super().apply(command, at)
        return self.watch(command)

    def query(self, query: bytes) -> bytes:
        return self.watch(query) if query else super().query(query)

    def watch(self, query: bytes) -> bytes:
        raise KeyError(query)


@pytest.mark.parametrize("run", FLAVORS.values(), ids=FLAVORS)
def test_exception_in_apply_query_or_watch_raises_command_crashed(run: Any) -> None:
    async def scenario(client: Any) -> None:
        for call in (client.submit, client.read, client.watch_once):
            with pytest.raises(paxos.CommandCrashed, match=r"raised KeyError.*a bug") as caught:
                await call("m", b"x")
            assert isinstance(caught.value, paxos.RequestFailed)
            assert caught.value.reason == "KeyError"
        assert (await client.read("m", b"")).data == b"1"  # the change before the exception
        with pytest.raises(paxos.RequestFailed, match=r"^not this one$") as rejected:
            await client.submit("m", b"refuse")
        assert type(rejected.value) is paxos.RequestFailed

    run(scenario, lambda module: module.open_local({"m": Buggy}, replicas=1))


def test_copied_command_crashed_error_keeps_its_message_and_reason() -> None:
    error = paxos.CommandCrashed("KeyError", 7)
    other = copy.deepcopy(error)
    assert (str(other), other.reason, other.slot) == (str(error), "KeyError", 7)


def test_cli_reports_a_crashed_command_as_a_state_machine_exception() -> None:
    with pytest.raises(CommandError) as caught, translate_request_errors():
        raise paxos.CommandCrashed("KeyError", 7)
    assert caught.value.exit_code == Exit.REFUSED
    assert caught.value.message.startswith("the state machine raised KeyError")


PROGRAM = """
import contextlib, paxos
from paxos.logging.setup import logger

class Machine:
    is_due = False
    def apply(self, command, at):
        self.is_due = True
        return {}["in apply"]
    def due(self): return 0 if self.is_due else None
    def pass_time(self, at):
        self.is_due = False
        {}["in a timer"]
    def query(self, query): return b""
    def snapshot(self): return [b""]
    def restore(self, chunks): pass

with paxos.blocking.open_local({"m": Machine}, replicas=1) as client:
    logger(node=1).warning("cannot connect to peer", code="peer_unreachable")
    for _ in range(3):
        with contextlib.suppress(paxos.RequestFailed):
            client.submit("m", b"")
"""


@pytest.mark.slow
def test_program_without_logging_setup_prints_each_traceback_once_and_no_warning() -> None:
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=60, check=True
    )
    lines = done.stderr.splitlines()
    assert lines.count("Traceback (most recent call last):") == 2
    assert {"KeyError: 'in apply'", "KeyError: 'in a timer'"} <= set(lines)
    assert "cannot connect" not in done.stderr
