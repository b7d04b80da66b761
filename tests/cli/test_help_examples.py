"""Every ``--help`` example parses, and succeeds in the state that it assumes."""

from __future__ import annotations

import itertools
import re
from contextlib import ExitStack
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from paxos.cli import main
from tests.cli.help_example_sandbox import Sandbox
from tests.cli.help_example_setups import PEERS, prepare
from tests.cli.help_examples import EXAMPLES, split_pipeline, write_input_files
from tests.waiting import wait_until


def matching(pattern: str) -> list[str]:
    return [line for line in EXAMPLES if re.search(pattern, line)]


PARSED_ONLY = matching(
    r"^export |ws://a:|https://a:|--via tcp://10\.|conflicts --follow|snapshot --keep"
)
"""A variable, servers that need other machines, and a command that prints nothing when ready.

``snapshot --keep`` needs replicas that disagree, so ``test_disagreement_commands.py`` runs it.
"""

SERVERS = [
    line
    for line in matching(r"^paxos (serve|edge(?! queue)|gateway|worker)")
    if line not in PARSED_ONLY
]
ENDLESS_WATCHES = matching(r"^paxos (config|task) watch(?! t-1|.* --events)")
WAIT_FOR_A_WRITE = matching(r"^paxos config watch .*--events")
WAIT_FOR_NEW_NODES = matching(r"^paxos member (add|replace)(?! --as learner)")
SELF_CONTAINED = [
    line
    for line in EXAMPLES
    if line
    not in (*PARSED_ONLY, *SERVERS, *ENDLESS_WATCHES, *WAIT_FOR_A_WRITE, *WAIT_FOR_NEW_NODES)
]
"""All others, so that a new example runs unless someone decides otherwise."""


@pytest.fixture(autouse=True)
def working_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write_input_files(tmp_path)


# --- parsing --------------------------------------------------------------------------------------


@pytest.fixture
def parse(monkeypatch):
    """Return a function that parses a line with the real commands, but runs none of them."""
    invoked = []
    monkeypatch.setattr(click.Command, "invoke", lambda command, _: invoked.append(command))
    for directory in ("alice", "copy-of-node-1", *(f"cluster/node-{n}" for n in (1, 2, 3))):
        Path(directory).mkdir(parents=True)

    def parse_line(line: str) -> None:
        commands = split_pipeline(line, PEERS)
        if commands[0][0] == "export":  # parsed by a command that reads the variable
            name, _, value = commands[0][1].partition("=")
            assert name == "PAXOS_PEERS"
            commands = [["paxos", "status", "--endpoints", value]]
        assert commands[-1][0] == "paxos", line
        for program, *arguments in commands:
            if program not in ("echo", "etcdctl"):
                assert program == "paxos", line
                invoked.clear()
                result = CliRunner().invoke(main, arguments, catch_exceptions=False)
                assert result.exit_code == 0, result.output
                assert not isinstance(invoked[-1], click.Group), line

    return parse_line


@pytest.mark.parametrize("line", EXAMPLES)
def test_help_example_parses(line, parse):
    parse(line)


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("paxos status --no-such-option", "No such option"),
        ("paxos config get", "Missing argument"),
        ("paxos init ./cluster --replicas many", "Invalid value for '--replicas'"),
        ("paxos config fetch k", "no command 'fetch'"),
        ("paxos config export --no-such-option | paxos config import -", "No such option"),
        ("paxos serve --no-such-option 2>a.log &", "No such option"),
    ],
)
def test_wrong_example_does_not_parse(line, error, parse):
    with pytest.raises(AssertionError, match=error):
        parse(line)


# --- running --------------------------------------------------------------------------------------


@pytest.fixture
def sandbox():
    with ExitStack() as cleanup:
        yield Sandbox(cleanup)


@pytest.mark.slow
@pytest.mark.parametrize("line", SELF_CONTAINED)
def test_help_example_exits_with_status_0(line, sandbox):
    prepare(sandbox, line)
    sandbox.run(line + sandbox.extra_arguments)


@pytest.mark.slow
def test_example_whose_key_is_absent_fails(sandbox):
    sandbox.start_cluster()
    with pytest.raises(AssertionError, match="there is no key"):
        sandbox.run("paxos config get site-7/cam-3/fps")


@pytest.mark.slow
@pytest.mark.parametrize("line", WAIT_FOR_NEW_NODES)
def test_membership_example_exits_with_status_0_once_its_nodes_run(line, sandbox):
    prepare(sandbox, line)
    command = sandbox.start(line)
    started = set()

    def start_nodes_until_exit():
        for config, node in re.findall(
            r"paxos serve --config (\S+) --node (\d+)", command.output()
        ):
            if node not in started:
                started.add(node)
                sandbox.start_node(config, int(node))
        return command.process.poll() is not None

    wait_until(start_nodes_until_exit, command.output)
    assert command.process.returncode == 0, command.output()
    assert len(started) == line.count("--url")


@pytest.mark.slow
@pytest.mark.parametrize("line", WAIT_FOR_A_WRITE)
def test_watch_example_exits_with_status_0_after_a_write(line, sandbox):
    prepare(sandbox, line)
    watch = sandbox.start(line)

    def write_until_exit():  # the watch misses what is written before it has started
        sandbox.run("paxos config put k 1")
        return watch.process.poll() is not None

    wait_until(write_until_exit, watch.output)
    assert watch.process.returncode == 0, watch.output()


@pytest.mark.slow
@pytest.mark.parametrize("line", ENDLESS_WATCHES)
def test_endless_watch_example_prints_a_change(line, sandbox):
    prepare(sandbox, line)
    watch = sandbox.start(line)
    change = "config put site-7/new-{} 1" if "config" in line else "task submit new-{} --kind echo"
    numbers = itertools.count()

    def change_until_printed():
        sandbox.run(f"paxos {change.format(next(numbers))}")
        return watch.has_printed("new-")

    wait_until(change_until_printed, watch.output)


@pytest.mark.slow
@pytest.mark.parametrize("line", SERVERS)
def test_server_example_becomes_ready(line, sandbox):
    prepare(sandbox, line)
    server = sandbox.start(line + sandbox.extra_arguments)
    event = '"registered"' if line.startswith("paxos worker") else '"ready"'
    wait_until(lambda: server.has_printed(event), server.output)
