"""``paxos worker`` and ``paxos node`` as real processes: limits, signals, crashes, outbox."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from paxos import blocking
from paxos.tasks import Schedule
from statemachines.worker.outbox import Done, FileOutbox
from tests.cli.replicas import Replicas, find_processes, json_lines, paxos
from tests.cli.workers import Worker, worker
from tests.tasks.sample_tasks import second_try
from tests.waiting import wait_until

NUMBERS = count(1)


@pytest.fixture
def node() -> str:
    """A node name, also used as a label, that no other test uses."""
    return f"node-{next(NUMBERS)}"


@contextmanager
def shell(cluster: Replicas, directory: Path, node: str, *options: str) -> Iterator[Worker]:
    """Run a worker whose tasks are shell scripts, and which alone takes those of ``submit``."""
    with worker(
        *(cluster, directory, node, "--label", f"only={node}", "--concurrency", "4"),
        *("--exec", "sh", *options),
    ) as running:
        yield running


def submit(cluster: Replicas, node: str, script: str, *options: str) -> str:
    """Submit a task for one node's worker, and return its id."""
    name = f"{node}-{next(NUMBERS)}"
    arguments = ["--kind", "script", "--label", f"only={node}", *options]
    done = cluster("task", "submit", name, script, *arguments)
    assert done.exit_code == 0, done.output
    return name


def show_task(cluster: Replicas, name: str) -> dict[str, Any]:
    return json_lines(cluster("task", "show", name, "--json"))[0]


def finished(cluster: Replicas, name: str) -> dict[str, Any]:
    """Wait until a task is finished, and return it."""
    assert cluster("task", "watch", name).exit_code in (0, 1)
    return show_task(cluster, name)


def node_info(cluster: Replicas, name: str) -> dict[str, Any]:
    rows = json_lines(cluster("node", "list", "--json"))
    return next(row for row in rows if row["node"] == name)


# --- a program's environment and limits ---------------------------------------------------------


@pytest.mark.slow
def test_task_program_receives_task_details_in_its_environment(
    task_cluster: Replicas, tmp_path: Path, node: str
) -> None:
    with shell(task_cluster, tmp_path, node):
        name = submit(task_cluster, node, "env | grep ^PAXOS_TASK | sort")
        task = finished(task_cluster, name)
        told = dict(line.split("=", 1) for line in task["result"].splitlines())
        inputs, progress = told.pop("PAXOS_TASK_INPUTS"), told.pop("PAXOS_TASK_PROGRESS")
        assert told == {
            "PAXOS_TASK_ATTEMPT": "1",
            "PAXOS_TASK_ID": name,
            "PAXOS_TASK_KIND": "script",
            "PAXOS_TASK_NODE": node,
            "PAXOS_TASK_TOKEN": str(task["token"]),
        }
        assert not Path(inputs).exists()
        assert not Path(progress).exists()


@pytest.mark.slow
def test_progress_is_visible_while_the_task_runs(
    task_cluster: Replicas, tmp_path: Path, node: str
) -> None:
    with shell(task_cluster, tmp_path, node):
        go = tmp_path / "go"
        script = f'echo half > "$PAXOS_TASK_PROGRESS"; while ! test -e {go}; do sleep 0.05; done'
        name = submit(task_cluster, node, script)
        wait_until(lambda: show_task(task_cluster, name)["progress"] == "half", "it is half way")
        assert show_task(task_cluster, name)["state"] == "claimed"
        assert "half" in task_cluster("task", "list", "--node", node).stdout
        go.touch()
        assert finished(task_cluster, name)["state"] == "done"


@pytest.mark.slow
def test_program_exceeding_time_or_output_limit_fails_with_the_reason(
    task_cluster: Replicas, tmp_path: Path, node: str
) -> None:
    with shell(task_cluster, tmp_path, node, "--time-limit", "300ms", "--output-limit", "1KB"):
        slow = submit(task_cluster, node, "sleep 600", "--attempts", "1")
        task = finished(task_cluster, slow)
        assert task["state"] == "dead"
        assert "the program was ended after 0.3 s" in task["reason"]
        wide = submit(task_cluster, node, "head -c 1001 /dev/zero")
        task = finished(task_cluster, wide)
        assert (task["state"], task["attempt"]) == ("dead", 1)
        assert "more than 1000 bytes" in task["reason"]
        exact = submit(task_cluster, node, "head -c 1000 /dev/zero")
        assert finished(task_cluster, exact)["result"] == "\0" * 1000


@pytest.mark.slow
def test_worker_runs_tasks_concurrently_up_to_its_capacity(
    task_cluster: Replicas, tmp_path: Path, node: str
) -> None:
    with shell(task_cluster, tmp_path, node):
        # Each waits for the other to start; together they use the full capacity.
        script = "touch {here}; while ! test -e {there}; do sleep 0.05; done"
        one, two = tmp_path / "one", tmp_path / "two"
        names = [
            submit(task_cluster, node, script.format(here=here, there=there), "--demand", "2")
            for here, there in ((one, two), (two, one))
        ]
        assert [finished(task_cluster, name)["state"] for name in names] == ["done", "done"]


# --- how a worker ends ---------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_stop_signal_finishes_running_tasks_and_deregisters_the_worker(
    task_cluster: Replicas, tmp_path: Path, node: str, number: int
) -> None:
    with shell(task_cluster, tmp_path, node) as running:
        go = tmp_path / "go"
        name = submit(task_cluster, node, f"while ! test -e {go}; do sleep 0.05; done; echo end")
        running.wait_event("claimed")
        running.tell(number)
        waiting = submit(task_cluster, node, "echo never")
        go.touch()
        assert running.wait_end() == 0, running.said
        assert show_task(task_cluster, name)["result"] == "end\n"
        assert show_task(task_cluster, waiting)["state"] == "ready"
        assert node_info(task_cluster, node)["state"] == "lapsed"
        assert [event["event"] for event in running.events()] == ["registered", "claimed", "done"]
        claimed = running.events("claimed")[0]
        assert claimed == {
            "event": "claimed",
            "node": node,
            "task": name,
            "token": claimed["token"],
        }


@pytest.mark.slow
def test_second_signal_kills_the_worker_and_its_programs(
    task_cluster: Replicas, tmp_path: Path, node: str
) -> None:
    mark = str(tmp_path / "mark")
    with shell(task_cluster, tmp_path, node) as running:
        submit(task_cluster, node, f"sh -c 'sleep 600; : {mark}'")
        wait_until(lambda: find_processes(mark) != [], "its program runs")
        running.tell()
        running.tell(signal.SIGINT)
        assert running.wait_end() == 130, running.said
        assert find_processes(mark) == []


@pytest.mark.slow
def test_task_of_a_killed_worker_is_retried_with_a_higher_token(
    task_cluster: Replicas, tmp_path: Path, node: str
) -> None:
    script = f"echo $PAXOS_TASK_TOKEN >> {tmp_path}/tokens; test $PAXOS_TASK_ATTEMPT = 2 || sleep 9"
    with shell(task_cluster, tmp_path, node) as first:
        name = submit(task_cluster, node, script)
        wait_until((tmp_path / "tokens").exists, "its program runs")
        first.tell(signal.SIGKILL)
        first.wait_end()
    with shell(task_cluster, tmp_path, node):
        task = finished(task_cluster, name)
    assert (task["state"], task["attempt"]) == ("done", 2)
    tokens = [int(line) for line in (tmp_path / "tokens").read_text().split()]
    assert tokens == sorted(set(tokens))
    assert tokens[-1] == task["token"]


@pytest.mark.slow
def test_worker_exits_1_when_another_registers_the_same_node(
    task_cluster: Replicas, tmp_path: Path, node: str
) -> None:
    (tmp_path / "second").mkdir()
    with (
        shell(task_cluster, tmp_path, node) as first,
        shell(task_cluster, tmp_path / "second", node) as second,
    ):
        assert first.wait_end() == 1
        assert f"node {node} was registered again" in first.said
        assert second.process.poll() is None
        done = finished(task_cluster, submit(task_cluster, node, "echo second"))
        assert done["result"] == "second\n"


# --- while no replica answers --------------------------------------------------------------------


@pytest.mark.slow
def test_outbox_delivers_a_result_after_cluster_outage_and_worker_crash(
    tmp_path: Path, fresh_cluster: Replicas, node: str
) -> None:
    cluster = fresh_cluster
    outbox = ("--outbox", str(tmp_path / "outbox"))
    go, ran = tmp_path / "go", tmp_path / "ran"
    script = f"echo ran >> {ran}; while ! test -e {go}; do sleep 0.05; done; echo kept"
    with worker(cluster, tmp_path, node, "--exec", "sh", *outbox, "--lease", "60s") as first:
        name = submit_anywhere(cluster, script)
        wait_until(ran.exists, "its program runs")
        cluster.kill(*cluster.nodes)
        go.touch()
        kept = tmp_path / "outbox" / "outbox"
        wait_until(lambda: b"kept" in kept.read_bytes(), "its result is in the outbox")
        first.tell(signal.SIGKILL)
        first.wait_end()
    cluster.start(*cluster.nodes)
    (tmp_path / "second").mkdir()
    with worker(cluster, tmp_path / "second", node, "--exec", "sh", *outbox) as second:
        task = finished(cluster, name)
        assert (task["state"], task["result"], task["attempt"]) == ("done", "kept\n", 1)
        assert ran.read_text() == "ran\n"
        second.tell()
        assert second.wait_end() == 0


def submit_anywhere(cluster: Replicas, script: str) -> str:
    name = f"anywhere-{next(NUMBERS)}"
    assert cluster("task", "submit", name, script, "--kind", "script").exit_code == 0
    return name


# --- what is refused -----------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("arguments", "culprit"),
    [
        (["--exec", "sh"], "--name"),
        (["--name", "n"], "--exec"),
        (["--name", "n", "--exec", ""], "names no program"),
        (["--name", "n", "--exec", "'"], "cannot be read"),
        (["--name", "n", "--exec", "/no/such/program x"], "program '/no/such/program' not found"),
        (["--name", "a b", "--exec", "sh"], "without spaces"),
        (["--node", "n", "--exec", "sh", "--lease", "-1s"], "'-1s' is not a duration"),
        (["--node", "n", "--exec", "sh", "--lease", "0"], "the lease"),
        (
            ["--node", "n", "--exec", "sh", "--time-limit", "0"],
            "--time-limit must be greater than 0",
        ),
        (["--node", "n", "--exec", "sh", "--capacity", "0"], "--concurrency must be"),
        (["--name", "n", "--exec", "sh", "--concurrency", "0"], "--concurrency must be"),
        (["--node", "n", "--exec", "sh", "--speed", "0"], "the speed"),
        (["--node", "n", "--exec", "sh", "--energy", "1,2"], "'1,2' is not A,B,C"),
        (["--node", "n", "--exec", "sh", "--energy", "1,2,x"], "'x' is not an amount"),
        (["--node", "n", "--exec", "sh", "--output-limit", "1MB"], "65536 bytes"),
        (["--node", "n", "--exec", "sh", "--kind", "any"], "--kind"),
    ],
)
def test_worker_reports_invalid_input_and_exits_2(arguments: list[str], culprit: str) -> None:
    refused = paxos("worker", *arguments, "--endpoints", "tcp://127.0.0.1:1")
    assert refused.exit_code == 2, refused.output
    assert culprit in refused.stderr
    assert "Traceback" not in refused.output


@pytest.mark.slow
def test_worker_rejects_an_outbox_in_use_or_with_results_of_another_node(
    task_cluster: Replicas, tmp_path: Path, node: str
) -> None:
    outbox = ("--outbox", str(tmp_path / "outbox"))
    with shell(task_cluster, tmp_path, node, *outbox) as running:
        used = run_until_exit(task_cluster, tmp_path / "used", node, *outbox)
        assert used.process.returncode == 2
        assert str(tmp_path / "outbox") in used.said
        running.tell()
        assert running.wait_end() == 0
    owner = f"{task_cluster.founded['cluster_id']}/{node}"
    with closing(FileOutbox(tmp_path / "outbox", owner)) as stored:
        stored.write([Done("task", 1, b"result")])
    other = run_until_exit(task_cluster, tmp_path / "other", f"{node}-other", *outbox)
    assert other.process.returncode == 5
    assert f"{node}, not to " in other.said


@pytest.mark.parametrize("machine", ["nope", "config"])
def test_worker_exits_1_if_the_state_machine_is_not_a_task_log(
    task_cluster: Replicas, tmp_path: Path, node: str, machine: str
) -> None:
    refused = run_until_exit(task_cluster, tmp_path / "said", node, "--machine", machine)
    assert refused.process.returncode == 1
    assert "paxos: refused: " in refused.said


def run_until_exit(cluster: Replicas, said: Path, node: str, *options: str) -> Worker:
    """Start a worker that must end by itself, and wait until it has."""
    running = Worker(cluster, said, node, "--exec", "sh", *options)
    try:
        running.wait_end()
    finally:
        running.process.kill()
        running.process.wait()  # or a later test fails with this process's ResourceWarning
    return running


# --- nodes ---------------------------------------------------------------------------------------


@pytest.mark.slow
def test_node_list_shows_the_registered_attributes(
    task_cluster: Replicas, tmp_path: Path, node: str
) -> None:
    said = "--kind edge --speed 2.5 --price 0.1 --energy 0.01,0.1,0.01 --delay 5ms"
    options = [*said.split(), "--bandwidth", "1MB"]
    with shell(task_cluster, tmp_path, node, *options):
        row = node_info(task_cluster, node)
        asked = {"kind": "edge", "state": "live", "draining": False, "capacity": 4, "speed": 2.5}
        asked |= {"price": 0.1, "energy": [0.01, 0.1, 0.01], "delay_s": 0.005}
        asked |= {"bandwidth": 1_000_000, "labels": {"only": node}, "used": 0, "queued": 0}
        assert {key: row[key] for key in asked} == asked
        table = task_cluster("node", "list").stdout.splitlines()
        assert table[0].split()[:5] == ["node", "kind", "state", "used", "capacity"]
        (line,) = [line for line in table if line.split()[0] == node]
        assert line.split()[1:5] == ["edge", "live", "0", "4"]
        live = task_cluster("node", "list", "--live", "--refreshes", "2")
        assert live.exit_code == 0
        assert node in live.stdout


@pytest.mark.slow
def test_drained_node_gets_no_new_tasks_until_undrained(
    task_cluster: Replicas, tmp_path: Path, node: str
) -> None:
    with shell(task_cluster, tmp_path, node):
        drained = task_cluster("node", "drain", node, "--json")
        assert drained.exit_code == 0
        assert json_lines(drained)[0].keys() == {"outcome", "revision", "slot", "node"}
        assert node_info(task_cluster, node)["draining"] is True
        name = submit(task_cluster, node, "echo at last")
        assert show_task(task_cluster, name)["node"] is None
        explained = json_lines(task_cluster("task", "explain", name, "--json"))[0]
        reasons = {each["node"]: each["reason"] for each in explained["refused"]}
        assert "drain" in reasons[node]
        assert "no node can run it now" in task_cluster("task", "explain", name).stdout
        undone = task_cluster("node", "drain", node, "--undo")
        assert undone.stdout.startswith(f"{node} takes new work again (revision ")
        assert finished(task_cluster, name)["result"] == "at last\n"


def test_draining_an_unknown_node_exits_1(task_cluster: Replicas) -> None:
    refused = task_cluster("node", "drain", "no-such-node", "--json")
    assert refused.exit_code == 1
    (told,) = json_lines(refused)
    assert (told["outcome"], told["node"]) == ("refused", "no-such-node")
    assert "no-such-node" in told["reason"]


# --- modules and schedules -----------------------------------------------------------------------


@pytest.mark.slow
def test_module_worker_runs_a_task_submitted_before_it_started(
    task_cluster: Replicas, tmp_path: Path, node: str
) -> None:
    name = f"{node}-task"
    options = ("--label", f"only={node}")
    task_cluster("task", "submit", name, "--kind", second_try.kind, "--wait-for-node", *options)
    with worker(task_cluster, tmp_path, node, second_try.__module__, *options) as running:
        assert finished(task_cluster, name)["state"] == "done"
        running.tell()
        assert running.wait_end() == 0


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ((), "MODULE"),
        (("absent.jobs",), "no module named"),
        (("json",), "@task"),
        (("json", "--time-limit", "1s"), "only to --exec"),
        (("--exec", "sleep", "1"), "quotes"),
        (("json", "--outbox", "out"), "needs a unique --name"),
    ],
)
def test_invalid_worker_arguments_error_suggests_a_fix(
    task_cluster: Replicas, arguments: tuple[str, ...], text: str
) -> None:
    done = task_cluster("worker", *arguments)
    assert (done.exit_code, text in done.output) == (2, True), done.output


def test_schedule_is_listed_until_it_is_deleted(task_cluster: Replicas) -> None:
    with blocking.open_client(task_cluster.config) as client:
        client.tasks.schedule(Schedule("leap", cron="0 0 29 2 *"), second_try)
    assert "0 0 29 2 * UTC" in task_cluster("task", "schedules").output
    assert json_lines(task_cluster("task", "unschedule", "leap", "--json"))[0]["deleted"]
    assert json_lines(task_cluster("task", "schedules", "--json")) == []
