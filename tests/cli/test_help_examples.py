"""Every ``--help`` example runs against a real cluster."""

from __future__ import annotations

import shlex
import shutil
from pathlib import Path

import click
import pytest
from click.testing import CliRunner, Result

import paxos
from examples.bank import Deposit
from paxos.cli import main
from paxos.cli.help_examples import CommandWithExamples, GroupWithExamples
from paxos.cli.options import CONFIG_ENV_VAR
from paxos.cli.program import EXAMPLES
from paxos.testing.processes import free_base_port
from tests.cli.replicas import Replicas
from tests.cli.workers import Worker

pytestmark = [pytest.mark.processes, pytest.mark.slow]

EXTRA_ARGUMENTS = {
    ("config", "watch"): ["--from-revision", "1", "--events", "1"],
    ("task", "watch"): ["--from-revision", "1", "--events", "1"],
    ("rollout", "start"): ["--soak", "0s"],
    ("bench",): ["--duration", "0.1", "--warmup", "0"],
}
"""Arguments that make long-running commands finish quickly."""

TESTED_SEPARATELY = {"serve", "edge", "gateway", "demo", "worker", "--present", "--follow"}
"""Commands and options that run until stopped, or for long. They have their own tests."""


CHANGES_MEMBERS = {"add", "promote", "remove", "replace", "update", "quorums"}
"""Commands that would change the shared cluster. They run against a stopped one."""

NEEDS_CERTIFICATES = {"cert", "access"}
"""Commands that need certificates. They run against a stopped TLS cluster."""

NEEDS_BACKUP = ("restore", "--verify")


def examples(command: click.Command) -> list[str]:
    found = []
    if isinstance(command, CommandWithExamples | GroupWithExamples):
        found = [line for _, line in command.examples]
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            below = command.get_command(context, name)
            assert below is not None
            found += examples(below)
    return found


def run_line(line: str, config: Path) -> Result:
    """Run a line: a pipeline of ``paxos`` commands, perhaps fed by ``echo``."""
    stdin = b""
    for part in line.split(" | "):
        words = shlex.split(part.partition(" > ")[0])
        if words[0] == "echo":
            stdin = words[1].encode()
            continue
        if words[0] == "etcdctl":
            stdin = b'{"kvs": [{"key": "Zm9v", "value": "YmFy"}], "count": 1}'
            continue
        assert words[0] == "paxos", line
        arguments = words[1:]
        for path, more in EXTRA_ARGUMENTS.items():
            if tuple(arguments[: len(path)]) == path:
                arguments += more
        result = CliRunner().invoke(
            main, arguments, env={CONFIG_ENV_VAR: str(config)}, input=stdin, color=False
        )
        stdin = result.stdout_bytes
    return result


@pytest.fixture
def home(
    tmp_path: Path, task_cluster: Replicas, edge_1: Worker, monkeypatch: pytest.MonkeyPatch
) -> Path:
    """A directory with the files that the examples name, and the node that they name."""
    monkeypatch.chdir(tmp_path)
    # Write first, so that every watch has an event to print.
    for key in ("k", "site-7/cam-3/fps"):
        assert task_cluster("config", "put", key, "25").exit_code == 0
    assert task_cluster("report", "site-7", "--program", "any").exit_code == 0
    assert task_cluster("task", "submit", "t-1", "hello", "--kind", "echo").exit_code == 0
    (tmp_path / "cluster").symlink_to(task_cluster.config.parent)
    (tmp_path / "logo.png").write_bytes(b"\x89PNG")
    (tmp_path / "fleet.json").write_text('{"site-7": {"cam-3": {"fps": 25}}}')
    (tmp_path / "site-7.yaml").write_text("cam-3:\n  fps: 25\n")
    (tmp_path / "roll-out.json").write_text('{"then": [{"put": "model", "value": "v4"}]}')
    return tmp_path


def stopped_cluster(home: Path, *options: str) -> Path:
    """Return the file of a cluster of which no node runs."""
    port = str(free_base_port(3))
    made = CliRunner().invoke(
        main, ["init", str(home / "stopped"), "--replicas", "3", "--base-port", port, *options]
    )
    assert made.exit_code == 0, made.output
    return home / "stopped" / "cluster.toml"


def cluster_of_alice(home: Path) -> Path:
    """Return the file of a stopped cluster that gave alice a certificate, in ``alice``."""
    config = stopped_cluster(home, "--secure")
    made = CliRunner().invoke(
        main, ["cert", "issue", "client", "alice", "alice"], env={CONFIG_ENV_VAR: str(config)}
    )
    assert made.exit_code == 0, made.output
    return config


def copy_of_a_node(home: Path) -> None:
    """Run a typed state machine, and leave its cluster file and a copy of its data in ``home``."""
    config = stopped_cluster(home, "--replicas", "1", "--machine", "bank=examples.bank:machine")
    with paxos.blocking.open_node(config, 1) as node:
        paxos.typed.BlockingClient(node.client, "bank").submit(Deposit("ann", 1))
    shutil.copytree(config.parent / "node-1", home / "copy-of-node-1")
    shutil.copy(config, home)


@pytest.mark.parametrize("line", [*examples(main), *(line for _, line in EXAMPLES)])
def test_help_example_runs(line: str, home: Path, task_cluster: Replicas) -> None:
    words = shlex.split(line)
    if words[0] == "export" or TESTED_SEPARATELY & set(words):
        return
    if words[1] == "init":
        (home / "cluster").unlink()
    config = task_cluster.config
    if words[1] == "member" and CHANGES_MEMBERS & set(words[2:3]):
        config = stopped_cluster(home)
        line += " --timeout 0.3"
    if "--shared" in words and words[2] != "init":
        for setup in ("init", "issue client alice alice"):
            assert run_line(f"paxos cert {setup} --shared ca", config).exit_code == 0
    elif words[1] in NEEDS_CERTIFICATES:
        is_first = words[2] == "init"  # it makes the certificates of a plain cluster
        config = stopped_cluster(home) if is_first else cluster_of_alice(home)
        line += " --timeout 0.3" if words[1] == "access" else ""
    if set(NEEDS_BACKUP) & set(words):
        made = task_cluster("backup", "monday.backup")
        assert made.exit_code == 0, made.output
    if "--replay" in words:
        copy_of_a_node(home)
    # The examples use the default ports, but the test cluster uses free ones.
    for node in task_cluster.nodes:
        line = line.replace(f"tcp://127.0.0.1:700{node}", task_cluster.url(node))
    line = line.replace("tcp://other.example:7001", task_cluster.url(1))
    result = run_line(line, config)
    # Status 1 (false condition, absent key or revision) still means that the command was valid.
    is_asked = config == task_cluster.config or words[1] == "cert"
    understood = (0, 1) if is_asked else (4,)
    if words[1] == "explain":
        understood = (0, 3)  # the example's request ID does not exist
    assert result.exit_code in understood, f"{line}\n{result.output}"
    assert "Traceback" not in result.output
    assert result.exception is None or isinstance(result.exception, SystemExit)
