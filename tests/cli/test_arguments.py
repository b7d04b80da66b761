"""Argument parsing, help output and usage errors that need no running replica."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import click
import pytest
from click.testing import CliRunner, Result

from paxos import cluster
from paxos.cli import main
from paxos.cli.help_examples import CommandWithExamples, GroupWithExamples
from paxos.cli.options import CONFIG_ENV_VAR
from paxos.cli.program import COMMAND_GROUPS, LazyGroup


def run(*arguments: str, env: dict[str, str] | None = None) -> Result:
    return CliRunner().invoke(main, arguments, env={CONFIG_ENV_VAR: ""} | (env or {}))


def leaves(command: click.Command, path: tuple[str, ...] = ()) -> list[tuple[str, ...]]:
    if not isinstance(command, click.Group):
        return [path]
    context = click.Context(command)
    found = []
    for name in command.list_commands(context):
        below = command.get_command(context, name)
        assert below is not None
        found += leaves(below, (*path, name))
    return found


def find(path: tuple[str, ...]) -> click.Command:
    command: click.Command = main
    for name in path:
        assert isinstance(command, click.Group)
        below = command.get_command(click.Context(command), name)
        assert below is not None
        command = below
    return command


ALL_COMMANDS = leaves(main)


def test_top_level_help_avoids_heavy_imports() -> None:
    program = (
        "import sys\n"
        "from paxos.cli import main\n"
        "main(['--help'], standalone_mode=False)\n"
        "heavy = {'trio', 'msgpack', 'structlog', 'rich.console', 'paxos.cluster', 'paxos.core'}\n"
        "print('LOADED', sorted(heavy & set(sys.modules)))\n"
    )
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )
    assert "LOADED []" in done.stdout


def test_lazy_command_summaries_match_the_command_help() -> None:
    assert isinstance(main, LazyGroup)
    for name, (_, line) in main.lazy_commands.items():
        assert (find((name,)).help or "").partition("\n")[0] == line


def test_help_lists_each_command_once_under_its_heading() -> None:
    sections = [block.splitlines() for block in run("--help").output.split("\n\n")]
    listed = {heading: [row.split()[0] for row in rows] for heading, *rows in sections}
    for heading, commands in COMMAND_GROUPS.items():
        assert listed[f"{heading}:"] == list(commands)
    names = [name for commands in COMMAND_GROUPS.values() for name in commands]
    assert len(names) == len(set(names))


@pytest.mark.parametrize("path", ALL_COMMANDS, ids=" ".join)
def test_help_of_each_command_includes_examples(path: tuple[str, ...]) -> None:
    command = find(path)
    assert isinstance(command, CommandWithExamples | GroupWithExamples)
    assert command.examples
    shown = run(*path, "--help")
    assert shown.exit_code == 0
    assert len(command.help or "") > 40
    for purpose, line in command.examples:
        assert purpose in shown.output
        assert line in shown.output
        assert " ".join(("paxos", *path)) in line


@pytest.mark.parametrize("path", ALL_COMMANDS, ids=" ".join)
def test_every_option_has_help_text(path: tuple[str, ...]) -> None:
    for parameter in find(path).params:
        if isinstance(parameter, click.Option):
            assert parameter.help, parameter.name


def test_unknown_command_exits_2_with_a_suggestion() -> None:
    result = run("stauts")
    assert result.exit_code == 2
    assert "no command 'stauts'" in result.output
    assert "status" in result.output


def test_interrupt_while_loading_a_command_exits_130(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def interrupted(name: str) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr("paxos.cli.lazy_commands.importlib.import_module", interrupted)
    assert run("member", "list").exit_code == 130


def test_unknown_option_exits_2() -> None:
    assert run("status", "--jsno").exit_code == 2


def test_missing_cluster_exits_2_and_lists_how_to_specify_one() -> None:
    result = run("status")
    assert result.exit_code == 2
    for way in ("--config", "--endpoints", CONFIG_ENV_VAR):
        assert way in result.output


def test_client_command_with_config_and_endpoints_exits_2() -> None:
    result = run("status", "--config", "x.toml", "--endpoints", "tcp://127.0.0.1:1")
    assert result.exit_code == 2
    assert "not both" in result.output


@pytest.mark.parametrize(
    ("endpoints", "culprit"),
    [
        ("http://127.0.0.1:7001", "http://127.0.0.1:7001"),
        ("tcp://127.0.0.1", "needs a host and a port"),
        ("tcp://127.0.0.1:70010", "tcp://127.0.0.1:70010"),
        ("tcp://:7001", "needs a host and a port"),
        ("tcp://127.0.0.1:7001,nonsense", "nonsense"),
        (" , ", "names no URL"),
    ],
)
def test_invalid_endpoints_exit_2_with_the_reason(endpoints: str, culprit: str) -> None:
    result = run("status", "--endpoints", endpoints)
    assert result.exit_code == 2
    assert culprit in result.output


@pytest.mark.parametrize("timeout", ["0", "-1", "soon"])
def test_invalid_timeout_exits_2(timeout: str) -> None:
    result = run("status", "--endpoints", "tcp://127.0.0.1:7001", "--timeout", timeout)
    assert result.exit_code == 2
    assert "--timeout" in result.output


@pytest.mark.parametrize(
    ("arguments", "culprit"),
    [
        ("remove 4 4", "node 4 is named twice"),
        ("replace 4,4 a b --url tcp://h:1 --url tcp://h:2", "node 4 is named twice"),
        ("add a ./a --url tcp://h:1 --url tcp://h:2", "the same DIR"),
        ("add a b --url tcp://h:1 --url tcp://h:1", "the same --url"),
        ("update 1 --url bogus", "'bogus' must begin with one of"),
    ],
)
def test_invalid_member_change_exits_2_without_side_effects(
    arguments: str, culprit: str, tmp_path: Path
) -> None:
    file = cluster.bootstrap_cluster(
        tmp_path / "c", replicas=1, machines={"config": "statemachines.edge_config:EdgeConfig"}
    )
    done = run("member", *arguments.split(), env={CONFIG_ENV_VAR: str(file.path)})
    assert done.exit_code == 2, done.output
    assert culprit in done.stderr
    assert not (tmp_path / "a").exists()


def test_missing_config_file_is_reported_with_exit_status_2(tmp_path: Path) -> None:
    result = run("status", "--config", str(tmp_path / "none.toml"))
    assert result.exit_code == 2
    assert "none.toml" in result.output
    assert "paxos init" in result.output


def test_config_path_is_read_from_the_environment(tmp_path: Path) -> None:
    result = run("status", env={CONFIG_ENV_VAR: str(tmp_path / "named.toml")})
    assert result.exit_code == 2
    assert "named.toml" in result.output


def test_endpoints_option_overrides_the_environment(tmp_path: Path) -> None:
    result = run(
        *("status", "--endpoints", "tcp://127.0.0.1:1", "--timeout", "0.2"),
        env={CONFIG_ENV_VAR: str(tmp_path / "named.toml")},
    )
    assert result.exit_code == 4
    assert "tcp://127.0.0.1:1" in result.output


def bootstrap(directory: Path) -> Path:
    return cluster.bootstrap_cluster(
        directory, replicas=3, machines={"config": "statemachines.edge_config:EdgeConfig"}
    ).path


@pytest.mark.parametrize(
    ("old", "new", "culprit"),
    [
        ("alpha =", "alhpa =", "did you mean 'alpha'?"),
        ("id = 3", "id = 2", "have the same 'id'"),
        ("id = 3", "id = 4", "node 3 is missing"),
        ("tcp://127.0.0.1:7002", "tcp://127.0.0.1", "'url'"),
        ("[machines]", "[machines", "in '[machines'"),
    ],
)
def test_invalid_config_file_exits_2_with_the_reason(
    tmp_path: Path, old: str, new: str, culprit: str
) -> None:
    path = bootstrap(tmp_path / "cluster")
    text = path.read_text()
    assert old in text
    path.write_text(text.replace(old, new))
    for command in (["status"], ["serve", "--node", "1"]):
        result = run(*command, "--config", str(path))
        assert result.exit_code == 2, result.output
        assert culprit in result.output
        assert path.name in result.output


@pytest.mark.parametrize("timeout", ["nan", "soon", "-1", "0", "10 parsecs"])
def test_invalid_timeout_error_includes_the_value(timeout: str) -> None:
    result = run("status", "--endpoints", "tcp://127.0.0.1:1", "--timeout", timeout)
    assert result.exit_code == 2
    assert "--timeout" in result.output
    assert timeout in result.output


@pytest.mark.parametrize("timeout", ["10", "10s", "0.1", "1m30s", "inf"])
def test_timeout_is_accepted_with_or_without_a_unit(timeout: str) -> None:
    # Nothing listens on the port, so status 4 shows that the option was parsed.
    result = run("status", "--endpoints", "tcp://127.0.0.1:1", "--timeout", timeout)
    assert result.exit_code == 4
