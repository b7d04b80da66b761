"""Task failover: a worker and the leader are killed, and every task still has exactly one result.

Usage: ``python examples/task_fleet.py``

Three replicas, two cloud workers, two edge workers and a watcher run as separate processes. Two
thirds of the tasks represent frames from two cameras, which the edge workers shrink. The rest are
reports, each computed in the cloud from two frames. Halfway through, one frame is slow; its worker
and the leader are then killed with SIGKILL. Finally, a checker validates the whole history of
changes.
"""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from paxos.testing.processes import free_base_port

PAXOS = [sys.executable, "-m", "paxos.cli"]
WORKERS = {"cloud-1": "cloud", "cloud-2": "cloud", "edge-1": "edge", "edge-2": "edge"}
LEASE = "2s"  # time until a dead worker's tasks are reassigned
REPORTS = 20
SLOW = "frame-10-left"
# The slow task sleeps only in its first attempt, so it is still running when its worker is killed.
PROGRAM = """sh -c '
    if [ $PAXOS_TASK_KIND-$PAXOS_TASK_ATTEMPT = slow-1 ]; then sleep 10; fi
    sleep 0.1; tr a-z A-Z; cat $PAXOS_TASK_INPUTS/* 2>/dev/null; true'"""

Change = dict[str, Any]


def tasks() -> list[dict[str, Any]]:
    """Return the tasks: for each cloud report, two edge frames and the report that needs them."""
    made: list[dict[str, Any]] = []
    for number in range(REPORTS):
        frames = [f"frame-{number}-{camera}" for camera in ("left", "right")]
        made += [
            {
                "id": frame,
                "kind": "slow" if frame == SLOW else "shrink",
                "on": "edge",
                "payload": f"{frame};",
            }
            for frame in frames
        ]
        report = {"id": f"report-{number}", "kind": "report", "on": "cloud", "after": frames}
        made.append(report | {"payload": f"report-{number}:"})
    return made


def expected(task: dict[str, Any]) -> str:
    """Return the result that the program must produce for a task."""
    inputs = "".join(f"{frame};".upper() for frame in task.get("after", []))
    return str(task["payload"]).upper() + inputs


class Fleet:
    """The processes of this example. Any that are still running on exit are killed."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.directory = directory
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        stack.callback(self.end)
        self.config = str(directory / "cluster" / "cluster.toml")
        os.environ["PAXOS_CONFIG"] = self.config
        os.environ["TMPDIR"] = str(directory)  # a killed worker cannot delete its temporary files

    def paxos(self, *arguments: str, text: str = "") -> str:
        command = [*PAXOS, *arguments]
        return subprocess.run(
            command, input=text, capture_output=True, text=True, check=True
        ).stdout

    def start(self, name: str, *arguments: str) -> subprocess.Popen[bytes]:
        with (self.directory / f"{name}.log").open("ab") as log:
            process = subprocess.Popen([*PAXOS, *arguments], stdout=subprocess.PIPE, stderr=log)
        self.running[name] = process
        return process

    def start_replica(self, node: int) -> None:
        options = ["--config", self.config, "--node", str(node)]
        self.wait_ready(self.start(f"replica-{node}", "serve", *options))

    def start_worker(self, node: str) -> None:
        outbox = str(self.directory / f"outbox-{node}")
        options = ["--kind", WORKERS[node], "--capacity", "2", "--lease", LEASE]
        options += ["--outbox", outbox, "--exec", PROGRAM]
        self.wait_ready(self.start(node, "worker", "--node", node, *options))

    def wait_ready(self, process: subprocess.Popen[bytes]) -> None:
        assert process.stdout is not None
        print(" ", process.stdout.readline().decode().strip())

    def kill(self, name: str) -> None:
        with self.running.pop(name) as process:
            process.kill()
        print(f"  killed {name} with SIGKILL")

    def end(self) -> None:
        for process in self.running.values():
            process.kill()
        for process in self.running.values():
            with process:  # waits for the process and closes its pipe
                pass


def changes(fleet: Fleet) -> Iterator[Change]:
    """Yield every change from revision 1. ``paxos task watch`` fails over if a replica dies."""
    watch = fleet.start("watch", "task", "watch", "--from-revision", "1", "--json")
    assert watch.stdout is not None
    for line in watch.stdout:
        yield json.loads(line)
    raise SystemExit("the watch ended")


def run(fleet: Fleet, document: str) -> list[Change]:
    """Submit all tasks, kill a worker and the leader halfway, and return the complete history."""
    print(fleet.paxos("task", "submit", "--batch", "-", text=document).strip())
    total, done, killed = len(tasks()), 0, ""
    history = []
    for change in changes(fleet):
        history.append(change)
        if change["type"] != "task":
            continue
        done += change["state"] == "done"
        if change["id"] == SLOW and change["state"] == "claimed" and not killed:
            killed = change["node"]  # this worker has just claimed the slow task
            print(f"in the middle, with {done} of {total} tasks done:")
            fleet.kill(killed)
            status = json.loads(fleet.paxos("status", "--json"))
            leader = next(node["node"] for node in status["nodes"] if node["role"] == "leader")
            fleet.kill(f"replica-{leader}")
        if done == total:
            break
    print(f"all {total} tasks are done; other workers took over the tasks of {killed}")
    return history


def check(history: list[Change]) -> list[str]:
    """Return the violations in a history; empty if every task was completed exactly once."""
    wrong = []
    revisions = [change["revision"] for change in history]
    if revisions != sorted(set(revisions)):
        wrong.append("a change was reported twice, or out of order")
    for name in [task["id"] for task in tasks()]:
        mine = [change for change in history if change.get("id") == name]
        tokens = [change["token"] for change in mine if change["state"] == "claimed"]
        results = [change["token"] for change in mine if change["state"] == "done"]
        if len(results) != 1:
            wrong.append(f"{name} has {len(results)} accepted results")
        elif mine[-1]["state"] != "done":
            wrong.append(f"{name} was {mine[-1]['state']} after it was done")
        elif tokens != sorted(set(tokens)) or results[0] != tokens[-1]:
            wrong.append(f"{name} was completed by token {results[0]}, its claims had {tokens}")
    return wrong


def main() -> None:
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        fleet = Fleet(directory, stack)
        port = str(free_base_port(3))
        fleet.paxos("init", str(directory / "cluster"), "--replicas", "3", "--base-port", port)
        for node in (1, 2, 3):
            fleet.start_replica(node)
        for name in WORKERS:
            fleet.start_worker(name)

        document = json.dumps(tasks())
        history = run(fleet, document)

        # Submission is idempotent, so submitting again with --wait only fetches the results.
        again = fleet.paxos("task", "submit", "--batch", "-", "--wait", "--json", text=document)
        results = {task["id"]: task["result"] for task in map(json.loads, again.splitlines()[1:])}
        wrong = check(history)
        for task in tasks():
            if results[task["id"]] != expected(task):
                wrong.append(f"{task['id']} has the result {results[task['id']]!r}")
        if wrong:
            raise SystemExit("\n".join(wrong))
        claims = sum(change["state"] == "claimed" for change in history)
        print(f"{claims} claims, {len(results)} tasks, exactly one accepted result each")


if __name__ == "__main__":
    main()
