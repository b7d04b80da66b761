"""Every `paxos` command that a message advises is accepted by the real command line parser."""

from __future__ import annotations

import ast
import re
import shlex
from unittest.mock import AsyncMock

import click
import pytest

from paxos.cli import main
from paxos.cli.access import command as access
from paxos.cli.cluster import edge_queue
from paxos.cli.options import CONFIG_ENV_VAR
from paxos.client.grant_advice import fix_grant_hint
from paxos.core.acl import AccessControlList, Grant, RequiredPermission, no_rights, refusal
from tests.cli.replicas import json_lines, paxos
from tests.docs.pages import ROOT

VALUE = "VALUE"
PLACEHOLDER = re.compile(r"[A-Z_]+").fullmatch
GRANT = re.compile(r"(?<=access grant )VALUE(?! read)")  # a formatted Grant: a name and a right
ADVICE = re.compile(
    r"`paxos ([^`]+)`|'paxos ([^']+)'|\(paxos ([^)]+)\)|(?:^ *|: )paxos (.+?)(?: would .*)?$", re.M
)


def texts(tree):
    """Yield each string, except docstrings, with VALUE for what an f-string inserts."""
    skipped = set()
    for node in ast.walk(tree):
        if isinstance(node, ast.Expr):
            skipped.add(node.value)
        elif isinstance(node, ast.keyword) and node.arg == "examples":
            skipped.update(ast.walk(node))  # test_cli_examples.py runs these
        elif isinstance(node, ast.Assign) and "EXAMPLE" in ast.unparse(node.targets[0]):
            skipped.update(ast.walk(node))
        elif isinstance(node, ast.Call) and ast.unparse(node.func) == "re.compile":
            skipped.update(node.args)
        elif node in skipped:
            continue
        elif isinstance(node, ast.JoinedStr):
            skipped.update(node.values)
            yield "".join(p.value if isinstance(p, ast.Constant) else VALUE for p in node.values)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            yield node.value


def advised_commands():
    found = set()
    for package in ("paxos", "statemachines", "transports"):
        for path in (ROOT / package).rglob("*.py"):
            source = path.read_text()
            for text in texts(ast.parse(source)) if "paxos " in source else ():
                for match in ADVICE.finditer(text):
                    command = match[match.lastindex]
                    # A string can also start with the product's name: "paxos backup format 1".
                    is_whole_string = match.start() == 0 and match.lastindex == 4
                    if not is_whole_string or (
                        command.split()[0] in main.lazy_commands and "--" in command
                    ):
                        found.add(GRANT.sub("VALUE VALUE", command))
    return sorted(found)


def parse(text):
    """Parse a command without running it. Upper-case words stand for any value."""
    words, command = shlex.split(text), main
    if words[:2] == ["edge", "queue"]:  # `edge` is not a group, and hands over by itself
        words, command = words[2:], edge_queue.queue
    while words and isinstance(command, click.Group):
        name = words.pop(0)
        command = command.get_command(click.Context(command), name)
        if command is None:
            raise click.UsageError(f"no command {name}")
    context = click.Context(command)
    parameters = command.get_params(context)
    if not words or any(words == [name] for each in parameters for name in each.opts):
        return  # only the name of a command or of an option
    values, rest, _ = command.make_parser(context).parse_args(words)
    if rest:
        raise click.UsageError(f"unexpected {rest}")
    for each in parameters:
        value = values.get(each.name)
        given = [value] if isinstance(value, str) else value
        given = given if isinstance(given, list | tuple) else []
        has_arguments = any(not word.startswith("-") for word in words)
        if isinstance(each, click.Argument) and each.required and has_arguments and not given:
            raise click.MissingParameter(param=each)
        for word in given:
            if not PLACEHOLDER(word) and not isinstance(each.type, click.Path | click.File):
                each.type.convert(word, each, context)


@pytest.mark.slow
def test_every_command_suggested_in_a_message_parses():
    commands, rejected = advised_commands(), {}
    assert "member replace VALUE --url URL NEW_DIR" in commands
    assert len(commands) > 40
    for command in commands:
        try:
            parse(command)
        except click.UsageError as error:
            rejected[command] = error.format_message()
    assert rejected == {}


@pytest.mark.parametrize(
    "text",
    ["member swap", "status --all", "status VALUE", "init DIR --replicas 0", "cert issue node"],
)
def test_parse_check_rejects_invalid_commands(text):
    with pytest.raises(click.UsageError):
        parse(text)


@pytest.fixture
def follow(tmp_path, monkeypatch):
    """Run advice up to the point where it would contact the cluster, and return its grants."""
    assert paxos("init", str(tmp_path / "c"), "--replicas", "1").exit_code == 0
    monkeypatch.setattr(access, "_add_grants", lambda _target, grants: grants)
    monkeypatch.setattr(access, "default_grant_machine", AsyncMock(return_value="config"))

    def run(message):
        advice = fix_grant_hint(str(message))
        assert fix_grant_hint(advice) == advice  # an edge passes its text on to a client
        words = shlex.split(advice.partition(": paxos access grant ")[2])
        environment = {CONFIG_ENV_VAR: str(tmp_path / "c" / "cluster.toml")}
        done = paxos("access", "grant", "--json", *words, env=environment)
        assert done.exit_code == 0, done.output
        (row,) = json_lines(done)
        return Grant(row["who"], row["right"], row["machine"], row["path"])

    return run


@pytest.mark.parametrize(
    ("name", "right", "path", "granted"),
    [
        ("alice", "administer", "", ""),
        ("alice", "administer", "a", ""),
        ("alice", "lease", "", ""),
        ("Doe, Jane", "write", "it's a/b", "it's a/b"),
        ("-alice", "write", "a", "a"),
        ("alice", "write", "--help", "--help"),
        ("alice", "write", "group:a/b", "group:a/b"),
        ("alice", "write", ".schemas/*/fps", ".schemas"),
        ("alice", "read", "a/b/", "a/b"),
        ("alice", "write", "a/" + "b" * 5000, "a"),
    ],
    ids=lambda value: value[:20],
)
def test_suggested_grant_is_accepted_and_allows_the_request(follow, name, right, path, granted):
    grant = follow(refusal(name, Grant(name, right, "config", path)))
    assert (grant.who, grant.right, grant.path) == (name, right, granted)
    rights = AccessControlList()
    rights._replace_grants({grant: None})
    assert rights.why(name, "config", RequiredPermission(right, path))


def test_suggested_grant_for_a_user_without_permissions_is_accepted(follow):
    assert follow(no_rights("-alice")) == Grant("-alice", "read")
