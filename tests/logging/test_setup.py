"""Logging: through ``logging`` in an application, and one event per line once configured."""

from __future__ import annotations

import errno
import io
import json
from collections.abc import Iterator
from typing import Any

import pytest
import structlog
import trio

import paxos
from paxos.logging import setup as log_setup
from tests.runtime.conftest import Ledger


@pytest.fixture(autouse=True)
def structlog_as_it_was() -> Iterator[None]:
    """Undo what a test sets up for the whole process."""
    structlog.reset_defaults()
    yield
    structlog.reset_defaults()


def test_logger_with_a_log_handler_prints_nothing_itself(
    capsys: pytest.CaptureFixture[str],
) -> None:
    log_setup.logger(node=1).error("disk full", code="disk_full", why="test")
    captured = capsys.readouterr()
    assert (captured.out, captured.err) == ("", "")


def test_unconfigured_logger_forwards_to_standard_logging(
    caplog: pytest.LogCaptureFixture,
) -> None:
    log = log_setup.logger(node=1)
    log.info("not shown", code="not_shown", leader=2)
    caplog.set_level("INFO", "paxos")
    log.info("leader changed 100 %s", code="leader_changed", leader=2)
    log.warning("disk full", code="disk_full", why="no\nroom")
    assert [(each.levelname, each.getMessage()) for each in caplog.records] == [
        ("INFO", "leader changed 100 %s: node=1 leader=2 code=leader_changed"),
        ("WARNING", "disk full: node=1 why=no\\nroom code=disk_full"),
    ]


def test_json_logger_prints_one_object_per_event() -> None:
    stream = io.StringIO()
    log_setup.configure("json", stream=stream)
    log = log_setup.logger(node=1)
    log.info("leader changed", code="leader_changed", leader=2)
    log.debug("not shown")
    (line,) = stream.getvalue().splitlines()
    event = json.loads(line)
    assert event.pop("timestamp").endswith("Z")
    assert event.pop("code") == "leader_changed"
    assert event == {"event": "leader changed", "leader": 2, "level": "info", "node": 1}


def test_event_keeps_its_name_and_has_a_code() -> None:
    event, code = "stood still", "process_stalled"
    with structlog.testing.capture_logs() as captured:
        log_setup.logger().warning(event, code=code)
    for line in (captured[0], json.loads(log_setup.format_log_line("json", event, code=code))):
        assert (line["event"], line["code"]) == (event, code)


def test_console_logger_writes_to_stderr(capsys: pytest.CaptureFixture[str]) -> None:
    log_setup.configure("console")
    log_setup.logger(node=1).warning("disk full", code="disk_full", why="no room")
    captured = capsys.readouterr()
    assert captured.out == ""
    assert "disk full" in captured.err


@pytest.mark.slow
@pytest.mark.usefixtures("autojump_clock")
async def test_node_logs_readiness_leader_changes_and_peer_connections(memory_cluster: Any) -> None:
    stream = io.StringIO()
    log_setup.configure("json", stream=stream)
    async with memory_cluster() as cluster:
        await cluster.start()
        leader = await cluster.leader()
        await cluster.kill(leader)
        # Virtual time: long enough to elect another leader and log it.
        with trio.move_on_after(10):
            await trio.sleep_forever()
    lines = [json.loads(line) for line in stream.getvalue().splitlines()]
    assert {line["sync"] for line in lines if line["event"] == "ready"} == {"memory"}
    events = [line["event"] for line in lines]
    assert {"ready", "leader changed", "peer connected", "peer disconnected"} <= set(events)


class FullDisk(io.StringIO):
    """A stream that fails with ENOSPC while ``full`` is set."""

    full = True

    def write(self, text):
        if self.full:
            raise OSError(errno.ENOSPC, "No space left on device")
        return super().write(text)


def test_failing_log_stream_counts_lost_lines_without_raising():
    stream = FullDisk()
    log_setup.configure("json", stream=stream)
    log = log_setup.logger(node=1)
    log.info("leader changed", code="leader_changed", leader=2)
    log.warning("disk full", code="disk_full")
    stream.full = False
    log.info("leader changed", code="leader_changed", leader=3)
    lost, told = (json.loads(line) for line in stream.getvalue().splitlines())
    assert (lost["event"], lost["lines"]) == ("log lines were lost", 2)
    assert lost["code"] == "log_lines_dropped"
    assert told["leader"] == 3
    stream.close()
    log.info("to a closed file", code="to_a_closed_file")


def test_console_logger_escapes_control_characters():
    stream = io.StringIO()
    log_setup.configure("console", stream=stream)
    log_setup.logger(node=1).warning(
        "connection refused", code="connection_refused", why="\x1b]0;title\x07\nforged [error]"
    )
    assert r"why='\x1b]0;title\x07\nforged [error]'" in stream.getvalue().replace("\\\\", "\\")
    assert stream.getvalue().count("\n") == 1


def test_log_line_matches_the_logger_format():
    told = json.loads(
        log_setup.format_log_line("json", "log lines were lost", code="log_lines_dropped", lines=2)
    )
    assert (told["event"], told["level"], told["lines"]) == ("log lines were lost", "warning", 2)
    assert "log lines were lost" in log_setup.format_log_line(
        "console", "log lines were lost", code="log_lines_dropped", lines=2
    )


@pytest.mark.usefixtures("autojump_clock")
async def test_node_logs_the_active_state_machine_version_once() -> None:
    stream = io.StringIO()
    log_setup.configure("json", stream=stream)
    machine = type("Second", (Ledger,), {"machine_version": 2})()
    async with paxos.open_node(paxos.memory_cluster(1), 1, machines={"ledger": machine}):
        await trio.sleep(10)  # virtual time
    lines = [json.loads(line) for line in stream.getvalue().splitlines()]
    (line,) = [line for line in lines if line["event"] == "machine version"]
    assert (line["machine"], line["version"]) == ("ledger", 2)
