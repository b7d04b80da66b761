"""Commands whose output cannot be written still take effect, and exit with status 6."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from paxos.cli.standard_streams import NonRaisingOutput, text_stream

FULL = ">/dev/full"
CLOSED = ">&-"
NO_READER = "| true"
OUTPUTS = {
    FULL: "cannot be written: No space left on device",
    CLOSED: "cannot be written: Bad file descriptor",
    # A broken pipe prints no message: the reader closed it on purpose.
    NO_READER: "",
}


def run(redirection, *arguments, **environment):
    """Run a command with a shell's redirection; return its exit status and standard error."""
    # A reader that ends first, so that nothing of the answer fits into the pipe.
    wait = "sleep 0.3; " if redirection == NO_READER else ""
    line = f'{{ {wait}"$@"; echo "status $?" >&2; }} {redirection}'
    done = subprocess.run(
        ["sh", "-c", line, "sh", sys.executable, "-m", "paxos.cli", *arguments],
        env=os.environ | environment,
        stderr=subprocess.PIPE,
        text=True,
        check=False,
    )
    told, _, status = done.stderr.rpartition("status ")
    return int(status), told


@pytest.mark.slow
@pytest.mark.parametrize("output", OUTPUTS)
def test_write_with_unwritable_stdout_takes_effect_and_exits_6(tcp_cluster, tmp_path, output):
    name = {FULL: "full", CLOSED: "closed", NO_READER: "no-reader"}[output]
    config = {"PAXOS_CONFIG": str(tcp_cluster.config)}
    cases = {
        ("config", "put", f"unheard/{name}", "1"): ("config", "get", f"unheard/{name}"),
        ("config", "delete", f"unheard/{name}", "--json"): None,
        ("task", "submit", f"unheard-{name}", "--kind", "none"): (
            "task",
            "show",
            f"unheard-{name}",
        ),
        ("backup", str(tmp_path / "backup")): ("backup", "--verify", str(tmp_path / "backup")),
        ("init", str(tmp_path / "cluster"), "--replicas", "3"): None,
        ("transfer-leader",): None,
    }
    for change, look in cases.items():
        status, told = run(output, *change, **config)
        assert status == 6, (change, told)
        assert "Traceback" not in told
        assert OUTPUTS[output] in told
        assert bool(told) == bool(OUTPUTS[output]), told
        assert look is None or tcp_cluster(*look).exit_code == 0
    assert (tmp_path / "cluster" / "cluster.toml").exists()


@pytest.mark.slow
def test_failed_command_keeps_its_exit_status_with_unwritable_stdout(tcp_cluster):
    config = {"PAXOS_CONFIG": str(tcp_cluster.config)}
    assert run(FULL, "config", "delete", "unheard/none", "--json", **config)[0] == 1
    assert run(FULL, "config", "put", "a//b", "1", **config)[0] == 2
    assert run(FULL, "status", "--endpoints", "tcp://127.0.0.1:1")[0] == 4


@pytest.mark.slow
def test_all_changes_are_made_even_if_the_first_output_fails(tcp_cluster):
    config = {"PAXOS_CONFIG": str(tcp_cluster.config)}
    names = [f"unheard-several-{number}" for number in range(3)]
    for name in names:
        assert tcp_cluster("task", "submit", name, "--kind", "none").exit_code == 0
    assert run(FULL, "task", "cancel", *names, **config)[0] == 6
    for name in names:
        assert "cancelled" in tcp_cluster("task", "show", name).output


@pytest.mark.slow
def test_read_with_unwritable_stdout_exits_6(tcp_cluster):
    assert tcp_cluster("config", "put", "unheard/read", "1").exit_code == 0
    config = {"PAXOS_CONFIG": str(tcp_cluster.config)}
    assert run(FULL, "config", "get", "unheard/read", **config)[0] == 6


@pytest.mark.slow
def test_non_ascii_keys_work_in_an_ascii_locale(tcp_cluster):
    encoding = {"PYTHONIOENCODING": "ascii", "PAXOS_CONFIG": str(tcp_cluster.config)}
    assert run("", "config", "put", "unheard/Zürich", "18 °C", **encoding)[0] == 0
    shown = subprocess.run(
        [sys.executable, "-m", "paxos.cli", "config", "list", "unheard/Z"],
        env=os.environ | encoding,
        capture_output=True,
        check=True,
    )
    assert shown.stdout == "unheard/Zürich = 18 °C\n".encode()


def test_document_from_a_closed_standard_input_is_refused_with_a_message(tcp_cluster):
    config = {"PAXOS_CONFIG": str(tcp_cluster.config)}
    status, told = run("<&-", "config", "import", "-", **config)
    assert status == 2
    assert told.startswith("paxos: standard input")


def test_line_is_not_repeated_after_ctrl_c_at_the_end_of_its_write(tmp_path):
    interrupts = [KeyboardInterrupt()]

    class Interrupted(NonRaisingOutput):
        def write(self, data):
            size = super().write(data)
            if interrupts:
                raise interrupts.pop()
            return size

    path = tmp_path / "out"
    with path.open("wb") as file, text_stream(Interrupted(file.fileno()), None) as stream:
        with pytest.raises(KeyboardInterrupt):
            print("first", file=stream, flush=True)
        print("second", file=stream)
    assert path.read_text() == "first\nsecond\n"
