"""Looking at, exporting and copying the data of a recorded cluster."""

import errno
import json
import re
import shlex
import sqlite3
from contextlib import closing

import pytest
from pydantic import SecretStr

import paxos
from paxos import cluster, typed
from paxos.development import directory
from paxos.testing.processes import free_base_port
from tests.cli.data import crm
from tests.cli.replicas import json_lines
from tests.cli.replicas import paxos as run_command
from tests.terminal.screens import run_on_terminal
from tests.waiting import wait_until

pytestmark = pytest.mark.slow

CLASSES = "--machine crm=tests.cli.data.crm:machine"
STATE = f"--state crm {CLASSES}"
HOSTILE = "\x1b]0;title\x07[bold]\n" + "x" * 5_000


def put(number, name, password="hunter2"):
    return crm.Put(number, crm.Customer(name, SecretStr(password)))


def run(line, **env):
    return run_command(*shlex.split(line), env=env)


def open_node(data, **options):
    options = {"machines": {"crm": crm.machine}, "builtins": True, **options}
    return paxos.blocking.open_node(
        data=data, url=f"tcp://127.0.0.1:{free_base_port(1)}", **options
    )


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    """A stopped node, its archive, and a backup without settings. Customer 99 came and went."""
    root = tmp_path_factory.mktemp("crm")
    with open_node(root / "data", archive=root / "archive") as node:
        client = typed.BlockingClient(node.client, "crm")
        node.client.config.put("site/fps", 25)
        node.client.tasks.submit(crm.greet, 1)
        client.submit_many([put(0, HOSTILE), *(put(n, f"name {n}") for n in range(1, 30))])
        client.submit_many([put(99, "An"), put(99, "An"), put(99, "Ann"), put(99, "Ann", "new")])
        client.submit(crm.Put(99, None))
        assert run(f"backup {root}/backup --endpoints {node.url}").exit_code == 0
        wait_until(lambda: run(f"inspect {root}/archive {STATE} --field writes").stdout == "35\n")
    return root


def test_script_gets_the_same_json_for_a_part_as_within_the_whole(root):
    def show(options):
        return json.loads(run(f"inspect {root}/backup {STATE} {options}").stdout)

    customers = show("")["customers"]
    assert show("--field customers") == customers
    assert show("""--field customers --key '["eu", 7]'""") == customers[7][1]
    assert customers[7] == [["eu", 7], {"name": "name 7", "password": "**********"}]


def test_changes_in_a_backup_say_that_it_has_no_history(root):
    result = run(f"inspect {root}/backup {STATE} --field writes --since 1")
    assert "no command history" in result.stderr


@pytest.mark.parametrize("source", ["archive", "data"])
def test_changes_of_a_deleted_record_are_listed_one_by_one(root, source):
    line = f"""inspect {root}/{source} {STATE} --field customers --key '["eu",99]' --since 1"""
    text = run(line).stdout
    assert text.splitlines()[1::2] == [
        '  created: {"name":"An","password":"**********"}',
        '  name: "An" -> "Ann"',
        "  a secret, a time zone or a type has changed",
        '  deleted: {"name":"Ann","password":"**********"}',
    ]
    changes = json_lines(run(f"{line} --json"))
    assert [each["result"] for each in changes] == [31, 33, 34, 35]
    assert changes[0]["before"] is changes[-1]["after"] is None
    assert "hunter2" not in f"{text}{changes}"


@pytest.mark.parametrize(
    ("options", "pattern"),
    [
        (STATE, r"customers +30\nwrites +35"),
        (f"{STATE} --field customers", r'\["eu",19\] +name 19 .*\n20 of 30 items'),
        (f"""{STATE} --field customers --key '["eu",0]'""", r"\\x1b\]0;title\\x07\[bold\]\\n"),
        (f"{STATE} --field writes --since 1", "34 -> 35\nThe last 20 of 35 changes"),
        (f"--state config {CLASSES}", "site/fps +25"),
    ],
)
def test_terminal_gets_bounded_and_escaped_output(root, options, pattern):
    terminal = run_on_terminal("inspect", f"{root}/archive", *shlex.split(options))
    assert re.search(pattern, terminal.text), terminal.text
    assert len(terminal.lines) < (65 if "--since" in options else 25)
    assert b"\x07" not in terminal.sent


@pytest.mark.parametrize(
    ("options", "status", "text"),
    [
        ("--field Customers", 2, "use: customers, writes"),
        ("--field Customers --key 1 --since 1", 2, "use: customers, writes"),
        ("--field customers --key eu,7", 1, '["eu",0]'),
        ("--field customers --key eu,7 --since 1", 0, "check the key"),
        ("--field customers --since 1", 2, "add --key"),
        ("--field writes --key 1", 2, "has no keys"),
        ("--key 1", 2, "needs --field"),
        ("--export {root}/backup", 2, "never overwrites"),
        ("--export {root}/shop.csv", 2, "shop.db"),
        ("--export {root}/absent/db", 2, "not a directory"),
        ("--export {root}/db --field writes", 2, "whole state"),
        ("--export {root}/db --state tasks", 2, "only a typed state machine"),
    ],
)
def test_mistake_is_named(root, options, status, text):
    result = run(f"inspect {root}/archive {STATE} {options.format(root=root)}")
    assert (result.exit_code, result.stdout) == (status, "")
    assert text in result.stderr


def test_backup_and_earlier_time_are_exported(root, tmp_path):
    slot = json_lines(run(f"inspect {root}/archive {CLASSES} --since 1 --json"))[-1]["slot"]
    for source, count in (("backup", 30), (f"archive --until {slot - 1}", 31)):
        path = tmp_path / str(count)
        (report,) = json_lines(run(f"inspect {root}/{source} {STATE} --export {path} --json"))
        assert report["tables"] == {"customers": count, "_state": 1}
        with closing(sqlite3.connect(path)) as database:
            rows = database.execute("SELECT key, name FROM customers").fetchall()
        assert (len(rows), rows[0]) == (count, ('["eu",0]', HOSTILE))


@pytest.mark.parametrize("source", ["backup", "backup --keep-tasks", f"archive {CLASSES}"])
def test_development_copy_has_the_data_but_no_archive_and_no_tasks(root, tmp_path, source):
    def read_files():
        return {each: each.read_bytes() for each in root.rglob("*") if each.is_file()}

    before, tasks = read_files(), int("--keep-tasks" in source)
    result = run(f"restore {root}/{source} {tmp_path} --dev", PAXOS_ARCHIVE=f"{root}/archive")
    assert (result.exit_code, "unset PAXOS_ARCHIVE" in result.stderr) == (0, True)
    open_node(tmp_path, dev=True, builtins=False).close()  # it does not load the task log
    with open_node(tmp_path, dev=True) as node:
        status = node.status()
        assert (len(node.client.tasks.list()), len(status["enqueued"])) == (tasks, tasks)
        assert not status["policy"]["archive"]
        assert status["cluster_id"] != cluster.load(root / "data/cluster.toml").cluster
        assert node.client.config.get("site/fps").value == 25
        assert typed.BlockingClient(node.client, "crm").submit(crm.Put(1, None)) == 36
    with open_node(tmp_path, dev=True) as node:
        assert node.status()["enqueued"]["crm"]["greet"]["tasks"] == tasks + 1
    for taken in (tmp_path, root / "data", root / "archive"):
        assert run(f"restore {root}/backup {taken} --dev").exit_code == 2
    assert read_files() == before


def test_development_copy_can_be_repeated_after_a_full_disk(root, tmp_path, monkeypatch):
    def fail(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    line = f"restore {root}/backup {tmp_path} --dev"
    with monkeypatch.context() as patch:
        patch.setattr(directory, "write_atomically", fail)
        assert "No space left" in run(line).stderr
    assert run(line).exit_code == 0


def test_state_in_a_backup_without_settings_asks_for_the_class(root):
    line = f"inspect {root}/backup --state crm"
    assert "add --machine crm=MODULE:CLASS" in run(line).stderr
    assert "customers" in run(f"{line} {CLASSES}").stdout


def test_backup_without_settings_needs_only_the_users_classes(root, tmp_path):
    line = f"restore {root}/backup {tmp_path} --replicas 1 --base-port {free_base_port(1)}"
    assert re.findall(r"--machine (\w+)", run(line).stderr) == ["crm"]
    assert "without TLS" in run(f"{line} {CLASSES}").stderr
    assert run(f"inspect {tmp_path} --state config").stdout == '{"site/fps":25}\n'
