"""The output of each command on an 80-column terminal."""

from __future__ import annotations

import re
import subprocess
import sys

import pytest

from tests.terminal.conftest import CONTROL_SEQUENCES, FORGED
from tests.terminal.screens import COLUMNS, NO_COLOR_ENV, PLAIN, on_terminal, run_on_terminal

UNESCAPED = re.compile(rb"\x1b\[31mred|\x1b\]0;|\x07|\xe2\x80\xae|\xc2\x9b")
"""Control sequences from user data that must never reach the terminal."""

KINDS = {"colours": {}, "no colours": NO_COLOR_ENV, "dumb": PLAIN}

EXPECTED_OUTPUT = {
    "status": ("url", "leader"),
    "member list": ("url", "leader", "majority: any 2 of 3"),
    "upgrade --show": ("understands", "feature level"),
    "config list": (r"show/b = one\nshow/z = forged", r"show/c\u202egnp = 25"),
    "config get show/a": (r"\x1b[31mred\x1b[0m\x1b]0;title\x07 \u202egnp\u202c \u009b1m",),
    "config get show/a --raw": (r"\x1b[31mred",),
    "config get show/a --json": (r"\u001b[31mred", r"\u202egnp"),
    "config history show/b": ("revision", r"one\nshow/z = forged"),
    "config watch show/ --from-revision 1 --events 3": (r"put  show/a = \x1b[31mred",),
    "task list": ("attempt", "t-2"),
    "task list --live --refreshes 2": ("attempt", "t-2"),
    "task show t-1": ("kind", "none"),
    "task explain t-1": ("by policy balanced",),
    "task watch --from-revision 1 --events 2": ("t-1",),
    "node list": ("capacity",),
    "snapshot --node 1": ("a snapshot through slot",),
    "bench --duration 0.5 --warmup 0.1": ("operations in", "latency"),
    "config get show/no\u202egnp": (r"there is no key show/no\u202egnp",),
    "config get show/a --nothing\x1b]0;title\x07": (r"\x1b]0;title\x07",),
}


@pytest.fixture
def show(cluster):
    def on_screen(line, kind=None):
        environment = {"PAXOS_CONFIG": str(cluster.config)} | (kind or {})
        return run_on_terminal(*line.split(" "), env=environment)

    return on_screen


@pytest.mark.slow
@pytest.mark.parametrize(
    "line", EXPECTED_OUTPUT, ids=lambda line: line.encode("unicode-escape").decode()
)
def test_terminal_output_escapes_control_sequences_in_user_data(show, line):
    terminal = show(line)
    for text in EXPECTED_OUTPUT[line]:
        assert text in terminal.text or text in terminal.unwrapped, terminal.text
    assert not UNESCAPED.search(terminal.sent), terminal.sent


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_status_fits_80_columns_and_highlights_the_leader(show, cluster, kind):
    terminal = show("status", KINDS[kind])
    assert all(len(line) <= COLUMNS for line in terminal.lines)
    for node in cluster.nodes:
        (row,) = (line for line in terminal.lines if line.startswith(f"{node} "))
        assert cluster.url(node) in row
        assert re.search(r" (leader|follower) ", row)
    assert terminal.colours("leader") == ({"green"} if kind == "colours" else {"default"})


@pytest.mark.slow
def test_backup_and_scrub_print_their_result_on_a_terminal(show, tmp_path):
    assert "backed up" in show(f"backup {tmp_path / 'file'}").unwrapped
    assert "sound" in show(f"backup --verify {tmp_path / 'file'}").unwrapped
    assert "sound: no corruption found" in show("scrub --node 1").unwrapped


@pytest.mark.slow
def test_inspect_shows_the_segments(show, cluster):
    assert "segment" in show(f"inspect {cluster.data(1)}").unwrapped


@pytest.mark.slow
def test_worker_prints_its_tasks_and_exits_on_ctrl_c(cluster):
    command = [sys.executable, "-m", "paxos.cli", "worker", "--node", "shown", "--exec", "cat"]
    with on_terminal(*command, env={"PAXOS_CONFIG": str(cluster.config)}) as terminal:
        terminal.read_until("t-1 done")
        assert terminal.interrupt() == 0
        assert not UNESCAPED.search(terminal.sent)


@pytest.mark.slow
def test_piped_values_are_not_escaped(cluster):
    def piped(*arguments):
        command = [sys.executable, "-m", "paxos.cli", *arguments, "--config", str(cluster.config)]
        return subprocess.run(command, capture_output=True, check=True).stdout

    assert piped("config", "get", "show/a") == f"{CONTROL_SEQUENCES}\n".encode()
    assert piped("config", "get", "show/a", "--raw") == CONTROL_SEQUENCES.encode()
    assert piped("config", "get", "show/b") == f"{FORGED}\n".encode()
    image = b"\x89PNG\r\n\x1a\n\x00\xff"
    assert cluster("config", "put", "pipe/logo", "--file", "-", stdin=image).exit_code == 0
    assert piped("config", "get", "pipe/logo") == image
    # A file that ends with a newline comes back as the same file.
    assert cluster("config", "put", "pipe/text", "--file", "-", stdin=b"a: 1\n").exit_code == 0
    assert piped("config", "get", "pipe/text") == b"a: 1\n"
    # One line for each key, whatever its value.
    lines = piped("config", "list", "show/").split(b"\n")
    assert lines == [
        f"show/a = {CONTROL_SEQUENCES}".replace("\x85", r"\u0085").encode(),
        rb"show/b = one\nshow/z = forged",
        "show/c\u202egnp = 25".encode(),
        b"",
    ]


def test_hint_wraps_between_words_but_not_inside_a_command():
    advice = "word " * 12 + "`paxos member replace 3`."
    program = f"from paxos.cli.output import warn; warn('trouble', hint={advice!r})"
    with on_terminal(sys.executable, "-c", program) as terminal:
        terminal.read_until("3`.")
        assert terminal.lines[:3] == [
            "paxos: trouble",
            "      " + " word" * 12,
            "       `paxos member replace 3`.",
        ]
