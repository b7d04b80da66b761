"""``paxos task`` against real replicas and a real worker: output and exit statuses."""

from __future__ import annotations

import base64
import json
from collections.abc import Sequence
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from tests.cli.replicas import Replicas, find_processes, json_lines
from tests.cli.workers import Worker
from tests.waiting import wait_until

pytestmark = pytest.mark.usefixtures("edge_1")

NUMBERS = count(1)


@pytest.fixture
def name() -> str:
    """An id that no other test uses."""
    return f"task-{next(NUMBERS)}"


def submit(cluster: Replicas, name: str, script: str, *options: str) -> dict[str, Any]:
    """Submit a task that only edge-1 can run, and return the JSON output."""
    arguments = ["--kind", "script", "--on", "edge", "--label", "gpu=yes", *options]
    done = cluster("task", "submit", name, script, *arguments, "--json")
    assert done.exit_code == 0, done.output
    return json_lines(done)[0]


def show_task(cluster: Replicas, name: str) -> dict[str, Any]:
    return json_lines(cluster("task", "show", name, "--json"))[0]


def wait_state(cluster: Replicas, name: str, *states: str) -> dict[str, Any]:
    wait_until(lambda: show_task(cluster, name)["state"] in states, f"{name} is {states}")
    return show_task(cluster, name)


# --- submit --------------------------------------------------------------------------------------


@pytest.mark.slow
def test_task_submit_wait_prints_the_result(task_cluster: Replicas, name: str) -> None:
    done = task_cluster("task", "submit", name, "echo hello", "--kind", "script", "--wait")
    assert done.exit_code == 0, done.output
    told, result = done.stdout.splitlines()
    assert told.startswith(f"submitted {name} (revision ")
    assert result == "hello"


@pytest.mark.slow
def test_task_submit_is_idempotent_and_rejects_different_content(
    task_cluster: Replicas, name: str
) -> None:
    first = submit(task_cluster, name, "echo once")
    assert first.keys() == {"outcome", "revision", "slot", "id", "created"}
    again = submit(task_cluster, name, "echo once")
    assert again["created"] == first["created"]
    other = task_cluster("task", "submit", name, "echo other", "--kind", "script", "--json")
    assert other.exit_code == 1
    (told,) = json_lines(other)
    assert told["outcome"] == "refused"
    assert "other content" in told["reason"]
    assert show_task(task_cluster, name)["payload"] == "echo once"


def test_batch_tasks_run_in_dependency_order_and_receive_earlier_results(
    task_cluster: Replicas, name: str, tmp_path: Path
) -> None:
    first, second = f"{name}-a", f"{name}-b"
    script = 'cat "$PAXOS_TASK_INPUTS/1"; ls "$PAXOS_TASK_INPUTS"'
    document = tmp_path / "tasks.jsonl"
    document.write_text(
        json.dumps({"id": first, "kind": "script", "payload": "printf '\\377'"})
        + "\n"
        + json.dumps({"id": second, "kind": "script", "payload": script, "after": [first]})
    )
    done = task_cluster("task", "submit", "--batch", str(document), "--wait", "--json")
    assert done.exit_code == 0, done.output
    told, *finished = json_lines(done)
    assert (told["outcome"], told["tasks"]) == ("done", 2)
    assert [task["id"] for task in finished] == [first, second]
    assert base64.b64decode(finished[0]["result_base64"]) == b"\xff"
    assert base64.b64decode(finished[1]["result_base64"]) == b"\xff1\n"
    again = task_cluster("task", "submit", "--batch", str(document), "--wait")
    assert again.stdout.splitlines()[0].startswith("submitted 2 tasks (revision ")
    assert again.stdout.splitlines()[1:] == [
        f"{first}: (1 bytes, not text)",
        f"{second}: (3 bytes, not text)",
    ]


def test_batch_larger_than_one_request_is_submitted_fully_and_idempotently(
    task_cluster: Replicas, name: str
) -> None:
    # These must not run, or the tasks of later tests would queue behind them.
    postponed = {"kind": name, "payload": "true", "not_before": "2126-01-01T00:00:00Z"}
    tasks = [{"id": f"{name}-{number}", **postponed} for number in range(150)]
    document = json.dumps(tasks).encode()
    for _ in range(2):
        done = task_cluster("task", "submit", "--batch", "-", stdin=document)
        assert done.exit_code == 0, done.output
    listed = task_cluster("task", "list", "--kind", name, "--ids").stdout.split()
    assert listed == [task["id"] for task in tasks]


def test_task_submit_stores_every_option(task_cluster: Replicas, name: str, tmp_path: Path) -> None:
    (tmp_path / "payload").write_bytes(b"\xff\x00")
    options = "--priority -7 --not-before +1h --deadline 2126-11-21T18:00:00Z --attempts 9"
    options += " --backoff 1.5s --on edge --label gpu=yes --demand 0.1 --size 2.25"
    options += " --data-on edge-1 --data-size 10MB --policy energy --after"
    before = f"{name}-before"
    submit(task_cluster, before, "true")
    file = ("--file", str(tmp_path / "payload"))
    done = task_cluster("task", "submit", name, "--kind", "k", *options.split(), before, *file)
    assert done.exit_code == 0, done.output
    task = show_task(task_cluster, name)
    assert {key: task[key] for key in ("kind", "priority", "attempts", "backoff_s", "policy")} == {
        "kind": "k",
        "priority": -7,
        "attempts": 9,
        "backoff_s": 1.5,
        "policy": "energy",
    }
    assert (task["demand"], task["size"]) == (0.1, 2.25)
    assert (task["data_on"], task["data_size"]) == ("edge-1", 10_000_000)
    assert (task["on"], task["labels"]) == ("edge", {"gpu": "yes"})
    assert (task["after"], task["deadline"]) == ([before], "2126-11-21T18:00:00Z")
    assert task["payload_base64"] == "/wA="
    assert task["not_before"] > task["submitted"]
    assert task["state"] in ("blocked", "waiting")
    assert task_cluster("task", "cancel", name).exit_code == 0


@pytest.mark.parametrize(
    ("arguments", "stdin", "culprit"),
    [
        (["submit"], b"", "an ID and --kind"),
        (["submit", "t"], b"", "an ID and --kind"),
        (["submit", "t", "p", "--kind", "k", "--file", "-"], b"", "not both"),
        (["submit", "t", "--batch", "-"], b"", "--batch cannot be combined"),
        (["submit", "a b", "--kind", "k"], b"", "without spaces"),
        (["submit", "t", "--kind", "k", "--file", "-"], b"x" * 65_537, "the limit is 65536"),
        (["submit", "t", "--kind", "k", "--deadline", "soon"], b"", "'soon' is not a time"),
        (["submit", "t", "--kind", "k", "--backoff", "-1s"], b"", "'-1s' is not a duration"),
        (["submit", "t", "--kind", "k", "--backoff", "2h"], b"", "backoff"),
        (["submit", "t", "--kind", "k", "--size", "0.1234567"], b"", "finer than a millionth"),
        (["submit", "t", "--kind", "k", "--data-size", "5 stones"], b"", "is not a size"),
        (["submit", "t", "--kind", "k", "--label", "gpu"], b"", "is not a label"),
        (["submit", "t", "--kind", "k", "--label", "a=b", "--label", "a=c"], b"", "given twice"),
        (["submit", "t", "--kind", "k", "--attempts", "0"], b"", "--attempts"),
        (["submit", "t", "--kind", "k", "--after", "t"], b"", "task t depends on itself"),
        (["submit", "--batch", "-"], b"{", "line 1, column 2: not JSON"),
        (["submit", "--batch", "-"], b'{"id": "a"}', 'task 1: "kind" is missing'),
        (
            ["submit", "--batch", "-"],
            b'[{"id":"a","kind":"k","after":["b"]},{"id":"b","kind":"k","after":["a"]}]',
            "the dependencies form a cycle: a <- b <- a",
        ),
        (["list", "--ids", "--json"], b"", "--ids"),
        (["list", "--live", "--json"], b"", "paxos task watch --json"),
        (["list", "--refreshes", "2"], b"", "--live"),
        (["show", "t", "--raw", "--json"], b"", "not both"),
        (["watch", "t", "--node", "n"], b"", "not both"),
        (["cancel"], b"", "ID"),
    ],
)
def test_task_command_reports_invalid_input_and_exits_2(
    task_cluster: Replicas, arguments: list[str], stdin: bytes, culprit: str
) -> None:
    refused = task_cluster("task", *arguments, stdin=stdin)
    assert refused.exit_code == 2, refused.output
    assert culprit in refused.stderr
    assert "Traceback" not in refused.output


def test_batch_with_an_error_after_the_first_64_tasks_submits_nothing(
    task_cluster: Replicas, name: str
) -> None:
    tasks: list[dict[str, Any]] = [
        {"id": f"{name}-{number}", "kind": name} for number in range(130)
    ]

    def refused(changed: Sequence[dict[str, Any]], why: str) -> None:
        done = task_cluster("task", "submit", "--batch", "-", stdin=json.dumps(changed).encode())
        assert done.exit_code == 2
        assert why in done.stderr
        assert task_cluster("task", "list", "--kind", name, "--ids").stdout == ""

    refused([*tasks, tasks[0]], f"task {name}-0 is listed twice")
    early = [tasks[0] | {"after": [f"{name}-129"]}, *tasks[1:]]
    refused(early, f"task {name}-0 must be listed after its dependency {name}-129")
    refused([*tasks[:-1], tasks[-1] | {"attempts": 0}], "task 130: ")


def test_unschedulable_task_is_rejected_with_the_reason(task_cluster: Replicas, name: str) -> None:
    for options, why in (("--on cloud --label gpu=yes", "cloud"), ("--demand 1000", "capacity")):
        arguments = ["--kind", "k", *options.split(), "--json"]
        refused = task_cluster("task", "submit", name, *arguments)
        assert refused.exit_code == 1, refused.output
        assert json_lines(refused)[0]["outcome"] == "refused"
        assert "edge-1" in refused.stderr
        assert why in refused.stderr
    assert task_cluster("task", "show", name).exit_code == 1


def test_task_with_a_deadline_in_the_past_is_refused(task_cluster: Replicas, name: str) -> None:
    past = ["--kind", "k", "--deadline", "2020-01-01T00:00:00Z"]
    refused = task_cluster("task", "submit", name, *past)
    assert refused.exit_code == 1
    assert "deadline" in refused.stderr


# --- what becomes of tasks ------------------------------------------------------------------------


@pytest.mark.slow
def test_permanently_failed_task_stays_dead_until_retried(
    task_cluster: Replicas, name: str, tmp_path: Path
) -> None:
    script = f"test -e {tmp_path}/mended && echo fine || {{ echo 'broken' >&2; exit 65; }}"
    failed = task_cluster("task", "submit", name, script, "--kind", "script", "--wait")
    assert failed.exit_code == 1
    assert failed.stderr == f"paxos: {name} is dead: exit status 65: broken\n"
    assert show_task(task_cluster, name)["attempt"] == 1
    dead = task_cluster("task", "list", "--state", "dead", "--kind", "script", "--ids").stdout
    assert name in dead.split()
    (tmp_path / "mended").touch()
    begun = task_cluster("task", "retry", "-", stdin=f"{name}\n".encode())
    assert begun.exit_code == 0, begun.output
    assert begun.stdout.startswith(f"retrying {name} (revision ")
    assert wait_state(task_cluster, name, "done")["result"] == "fine\n"
    refused = task_cluster("task", "retry", name, "--json")
    assert refused.exit_code == 1
    assert (json_lines(refused)[0]["outcome"], json_lines(refused)[0]["id"]) == ("refused", name)


@pytest.mark.slow
def test_transient_task_failure_is_retried(
    task_cluster: Replicas, name: str, tmp_path: Path
) -> None:
    script = f"echo $PAXOS_TASK_ATTEMPT >> {tmp_path}/tries; test $PAXOS_TASK_ATTEMPT = 3"
    submit(task_cluster, name, script, "--backoff", "1ms")
    task = wait_state(task_cluster, name, "done", "dead")
    assert (task["state"], task["attempt"]) == ("done", 3)
    assert (tmp_path / "tries").read_text() == "1\n2\n3\n"


@pytest.mark.slow
def test_task_cancel_kills_the_running_program(
    task_cluster: Replicas, name: str, tmp_path: Path
) -> None:
    mark = str(tmp_path)
    submit(task_cluster, name, f"sh -c 'sleep 600; : {mark}'")
    wait_until(lambda: find_processes(mark) != [], "its program runs")
    done = task_cluster("task", "cancel", name, "no-such-task", "--json")
    assert done.exit_code == 1
    assert [(told["id"], told["outcome"]) for told in json_lines(done)] == [
        (name, "done"),
        ("no-such-task", "refused"),
    ]
    assert "no-such-task" in done.stderr
    assert show_task(task_cluster, name)["state"] == "cancelled"
    wait_until(lambda: find_processes(mark) == [], "its program is ended")


# --- reads ---------------------------------------------------------------------------------------


def test_task_list_supports_filters_limit_and_summary(task_cluster: Replicas, name: str) -> None:
    for number in range(3):
        submit(task_cluster, f"{name}-{number}", "true", "--kind", name)
        wait_state(task_cluster, f"{name}-{number}", "done")
    listed = json_lines(task_cluster("task", "list", "--kind", name, "--json"))
    assert [task["id"] for task in listed] == [f"{name}-{number}" for number in range(3)]
    assert listed[0]["payload_bytes"] == 4
    assert listed[0]["slot"] > 0
    some = task_cluster("task", "list", "--kind", name, "--limit", "2", "--ids")
    assert some.stdout.split() == [f"{name}-0", f"{name}-1"]
    mine = ("--kind", name, "--node", "edge-1", "--state", "done")
    table = task_cluster("task", "list", *mine, "--level", "local").stdout.splitlines()
    assert table[0].split() == ["id", "kind", "state", "node", "attempt", "priority", "age", "note"]
    assert table[1].split()[:6] == [f"{name}-0", name, "done", "edge-1", "1/3", "0"]
    assert len(table) == 5
    assert "live node" in table[-1]
    assert task_cluster("task", "list", "--kind", name, "--state", "dead", "--ids").stdout == ""


@pytest.mark.slow
def test_task_list_live_appends_each_refresh(task_cluster: Replicas, name: str) -> None:
    submit(task_cluster, name, "sleep 600", "--kind", name)
    wait_state(task_cluster, name, "claimed")
    shown_twice = task_cluster("task", "list", "--kind", name, "--live", "--refreshes", "2")
    assert shown_twice.exit_code == 0, shown_twice.output
    rows = [line for line in shown_twice.stdout.splitlines() if line.startswith(name)]
    assert len(rows) == 2
    assert all("claimed" in row and "edge-1" in row for row in rows)
    assert task_cluster("task", "cancel", name).exit_code == 0


def test_task_show_text_output_ends_with_the_result(task_cluster: Replicas, name: str) -> None:
    submit(task_cluster, name, "echo hello")
    wait_state(task_cluster, name, "done")
    lines = task_cluster("task", "show", name).stdout.splitlines()
    assert lines[0] == f"task       {name}"
    assert lines[-2:] == ["payload    echo hello", "result     hello"]
    assert task_cluster("task", "show", name, "--raw").stdout_bytes == b"hello\n"


def test_task_show_of_a_missing_task_or_result_exits_1(task_cluster: Replicas, name: str) -> None:
    absent = task_cluster("task", "show", name)
    assert absent.exit_code == 1
    assert absent.stderr == f"paxos: there is no task {name}\n"
    submit(task_cluster, name, "exit 65")
    wait_state(task_cluster, name, "dead")
    raw = task_cluster("task", "show", name, "--raw")
    assert (raw.exit_code, raw.stdout) == (1, "")
    assert f"{name} is dead: it has no result" in raw.stderr


def test_task_explain_shows_placement_and_cost(task_cluster: Replicas, name: str) -> None:
    submit(task_cluster, name, "sleep 600", "--policy", "latency", "--size", "2")
    wait_state(task_cluster, name, "claimed")
    (told,) = json_lines(task_cluster("task", "explain", name, "--json"))
    assert (told["node"], told["chosen"], told["policy"]) == ("edge-1", "edge-1", "latency")
    assert told["placed"].keys() >= {"time", "cost", "wait_s", "transfer_s", "compute_s", "price"}
    assert told["placed"]["compute_s"] == 2
    (only,) = [each for each in told["candidates"] if each["node"] == "edge-1"]
    assert only["cost"] == only["wait_s"] + only["transfer_s"] + only["compute_s"]
    text = task_cluster("task", "explain", name).stdout.splitlines()
    assert text[0] == (
        f"{name} is claimed on edge-1, by policy latency; it would go to edge-1 again"
    )
    assert text[1].startswith("placed there at ")
    assert text[2].split()[:5] == ["node", "cost", "wait", "transfer", "compute"]
    assert "chosen" in text[3]
    assert task_cluster("task", "cancel", name).exit_code == 0
    assert task_cluster("task", "explain", f"{name}-none").exit_code == 1


# --- watch ---------------------------------------------------------------------------------------


def test_task_watch_exits_with_the_outcome_when_the_task_finishes(
    task_cluster: Replicas, name: str
) -> None:
    created = submit(task_cluster, name, "sleep 0.3; echo done")["created"]
    watched = task_cluster("task", "watch", name, "--from-revision", str(created), "--json")
    assert watched.exit_code == 0, watched.output
    events = json_lines(watched)
    assert [event["state"] for event in events] == ["ready", "claimed", "done"]
    assert {event["id"] for event in events} == {name}
    assert events[1]["token"] == events[1]["revision"] == events[2]["token"]
    assert task_cluster("task", "watch", name).stdout == ""
    failing = f"{name}-failing"
    submit(task_cluster, failing, "exit 65")
    failed = task_cluster("task", "watch", failing)
    assert failed.exit_code == 1
    assert failed.stderr == f"paxos: {failing} is dead: exit status 65\n"
    assert task_cluster("task", "watch", f"{name}-none").exit_code == 1


def test_task_watch_of_a_retried_task_continues_past_its_first_failure(
    task_cluster: Replicas, name: str, tmp_path: Path
) -> None:
    created = submit(task_cluster, name, f"test -e {tmp_path}/go || exit 65")["created"]
    wait_state(task_cluster, name, "dead")
    (tmp_path / "go").touch()
    assert task_cluster("task", "retry", name).exit_code == 0
    watched = task_cluster("task", "watch", name, "--from-revision", str(created), "--json")
    assert watched.exit_code == 0, watched.output
    states = [event["state"] for event in json_lines(watched)]
    assert (states.count("dead"), states[-1]) == (1, "done")


def test_unfiltered_task_watch_reports_task_and_node_events_in_order(
    task_cluster: Replicas, name: str
) -> None:
    created = submit(task_cluster, name, "true")["created"]
    wait_state(task_cluster, name, "done")
    first = ("--from-revision", "1", "--json")
    events = json_lines(task_cluster("task", "watch", *first, "--events", str(created)))
    assert [event["revision"] for event in events] == list(range(1, created + 1))
    assert {event["type"] for event in events} == {"task", "node"}
    text = task_cluster("task", "watch", "--from-revision", str(created), "--events", "1").stdout
    assert text.startswith(f"{created}  {name}  ready")
    of_node = json_lines(task_cluster("task", "watch", "--node", "edge-1", *first, "--events", "3"))
    assert {event["node"] for event in of_node} == {"edge-1"}


def test_task_watch_from_a_future_revision_waits_for_it(
    task_cluster: Replicas, edge_1: Worker, name: str
) -> None:
    created = submit(task_cluster, name, "sleep 0.5")["created"]
    watched = task_cluster(
        *("task", "watch", "--from-revision", str(created + 2), "--events", "1", "--json")
    )
    assert json_lines(watched)[0]["revision"] == created + 2
