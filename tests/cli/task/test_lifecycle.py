"""Limits, reactions and logs from the command line, and in ``paxos worker``."""

import pytest

import paxos
from tests.cli.replicas import json_lines
from tests.cli.workers import worker
from tests.tasks import lifecycle_tasks
from tests.waiting import HANG_GUARD_S

pytestmark = pytest.mark.slow


def test_limit_applies_to_a_group_and_a_bad_one_changes_nothing(task_cluster):
    task_cluster("task", "limit", "idle", "--per-group", "2", "--rate", "0.3")
    for bad in (("--rate", "0"), ("--rate", "nan"), ("--rate", "5/s"), ("--per-group", "0")):
        assert task_cluster("task", "limit", "idle", *bad).exit_code == 2
    limits = json_lines(task_cluster("task", "limits", "--json"))
    assert limits == [{"kind": "idle", "per_group": 2, "rate": 0.3}]
    for name in ("g1", "g2", "g3"):
        options = "--group", "acme", "--on-failure", "undo", "--label", "no=worker"
        task_cluster("task", "submit", name, "--kind", "idle", "--wait-for-node", *options)
    rows = json_lines(task_cluster("task", "list", "--group", "acme", "--json"))
    assert [each["state"] for each in rows] == ["ready", "ready", "blocked"]
    assert (
        "held by task g1, which no worker can run" in task_cluster("task", "explain", "g3").stdout
    )
    task_cluster("task", "cancel", "g3")
    assert task_cluster("task", "list", "--kind", "undo", "--ids").stdout.startswith("g3.failure-")


def test_limit_without_an_option_resets_nothing_and_a_change_shows_the_old_limits(task_cluster):
    task_cluster("task", "limit", "mail", "--rate", "5")
    bare = task_cluster("task", "limit", "mail")
    assert bare.exit_code == 2 and "paxos task limits" in bare.stderr
    reset = task_cluster("task", "limit", "mail", "--per-group", "1")
    assert "at any rate, instead of 1 per group, at 5 per second" in reset.stdout
    assert "mail" not in task_cluster("task", "limits").stdout


def test_first_limit_of_a_kind_without_tasks_warns_of_a_misspelling(task_cluster):
    task_cluster("task", "submit", "spelled", "--kind", "resize", "--not-before", "+1h")
    for kind, warns in (("jobs.resize", True), ("resize", False)):
        ended = task_cluster("task", "limit", kind, "--per-group", "1")
        assert (ended.exit_code, f"no task has the kind {kind}" in ended.stderr) == (0, warns)


def test_logs_has_both_streams_of_a_program_and_the_errors_of_earlier_attempts(
    task_cluster, edge_1
):
    script = "echo out $PAXOS_TASK_ATTEMPT; printf 'a\\nb' >&2; test $PAXOS_TASK_ATTEMPT = 2"
    task_cluster("task", "submit", "shell", script, "--kind", "sh", "--backoff", "0")
    assert task_cluster("task", "logs", "shell", "--follow").stdout.splitlines() == [
        *("a", "b", "out 1", "[attempt 1 failed: exit status 1: b]"),
        *("a", "b", "out 2"),
    ]
    assert task_cluster("task", "logs", "missing").exit_code == 1


@pytest.mark.parametrize("options", [(), ("--processes", "1")], ids=["threads", "processes"])
def test_worker_serves_clients_logs_and_deferrals(task_cluster, tmp_path, monkeypatch, options):
    labels = {"worker": (name := f"python-{len(options)}")}
    urls = list(map(task_cluster.url, task_cluster.nodes))
    arguments = lifecycle_tasks.__name__, "--label", f"worker={name}", *options
    task_cluster("node", "drain", "edge-1")  # it would take every kind
    with (
        worker(task_cluster, tmp_path, name, *arguments),
        paxos.blocking.open_client(urls) as client,
    ):
        for function in (lifecycle_tasks.blocking_parent, lifecycle_tasks.async_parent):
            handle = client.tasks.submit(function.options(labels=labels), 3)
            assert (handle.result(HANG_GUARD_S), list(handle.logs())) == (9, ["one", "two"])
        polite = client.tasks.submit(lifecycle_tasks.polite, str(tmp_path / "marker"))
        assert polite.result(HANG_GUARD_S) == 1
        failing = client.tasks.submit(lifecycle_tasks.deploy, "a")
        monkeypatch.setattr("click.testing._NamedTextIOWrapper.isatty", lambda _: True)
        shown = task_cluster("task", "logs", failing.id, "--follow").stdout
    assert "[2Jdeploying a" in shown and "\x1b" not in shown
