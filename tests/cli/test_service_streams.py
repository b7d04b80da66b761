"""Replicas and workers keep running when their logs or output cannot be written."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from paxos.cli import service_streams
from paxos.cli.service_streams import NonBlockingOutput
from tests.cli.replicas import replicas
from tests.waiting import wait_until

FULL = "/dev/full"


def format_lost(lines, why):
    return f"{lines} lost: {why}"


@pytest.fixture
def spot(tmp_path):
    """An open file whose disk can be made full and freed again."""
    if not os.path.exists(FULL):
        pytest.skip(f"this system has no {FULL}")
    file = os.open(tmp_path / "log", os.O_RDWR | os.O_CREAT | os.O_APPEND)
    spare, full = os.dup(file), os.open(FULL, os.O_WRONLY)

    class Spot:
        descriptor = file
        fill = staticmethod(lambda: os.dup2(full, file))
        free = staticmethod(lambda: os.dup2(spare, file))
        text = staticmethod((tmp_path / "log").read_text)

    yield Spot
    for descriptor in (file, spare, full):
        os.close(descriptor)


def test_lines_dropped_on_a_full_disk_are_reported_once_space_is_free(spot):
    output = NonBlockingOutput(spot.descriptor, format_lost)
    output.write(b"one\n")
    output.finish()
    spot.fill()
    output.write(b"two\nthr")
    output.write(b"ee\n")
    output.finish()
    spot.free()
    output.write(b"four\n")
    output.finish()
    assert spot.text() == "one\n2 lost: No space left on device\nfour\n"


def test_dropped_lines_are_reported_without_a_further_write(spot, monkeypatch):
    monkeypatch.setattr(service_streams, "RETRY_INTERVAL_S", 0.01)
    output = NonBlockingOutput(spot.descriptor, format_lost)
    spot.fill()
    output.write(b"one\n")
    output.finish()
    spot.free()
    wait_until(lambda: spot.text() != "", "the loss is told")
    assert spot.text() == "1 lost: No space left on device\n"


def test_stalled_reader_does_not_block_the_writer(monkeypatch):
    monkeypatch.setattr(service_streams, "BUFFER_BYTES_MAX", 100_000)
    reading, writing = os.pipe()
    output = NonBlockingOutput(writing, format_lost)
    line = b"x" * 999 + b"\n"
    for _ in range(1000):
        output.write(line)
    output.write(b"last\n")
    read = b""
    while not read.endswith(b"last\n"):
        read += os.read(reading, 65536)
    lines = read.splitlines()
    told = [each for each in lines if each.endswith(b" lost: the reader is not keeping up")]
    assert told
    assert len(lines) - len(told) + sum(int(each.split()[0]) for each in told) == 1001
    os.close(reading)


@pytest.mark.slow
def test_replicas_with_unwritable_stderr_serve_through_leader_changes(tmp_path):
    with replicas(tmp_path / "cluster") as cluster:
        for node in cluster.nodes:
            (cluster.config.parent / f"{node}.log").symlink_to(FULL)
        cluster.start(*cluster.nodes)
        cluster.leader()
        for number in range(3):
            assert cluster("transfer-leader").exit_code == 0
            assert cluster("config", "put", "k", str(number)).exit_code == 0
        leader = cluster.leader()
        cluster.kill(leader)
        wait_until(lambda: cluster("config", "put", "k", "4").exit_code == 0, "others go on")
        assert cluster("config", "get", "k").stdout == "4\n"
        assert all(process.poll() is None for process in cluster.running.values())


@pytest.mark.slow
@pytest.mark.parametrize("reader", ["gone", "asleep"])
def test_replica_with_unread_stderr_keeps_serving_and_stops_cleanly(tmp_path, reader):
    with replicas(tmp_path / "cluster", count=1) as cluster:
        command = [sys.executable, "-m", "paxos.cli", "serve", "--config", str(cluster.config)]
        process = subprocess.Popen(
            [*command, "--node", "1", "--log-level", "debug"],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            pipesize=4096,
        )
        cluster.running[1] = process
        assert b"ready" in process.stdout.readline()
        if reader == "gone":
            process.stderr.close()
        # Each client connection logs a line; together they overflow the pipe.
        for _ in range(40):
            assert cluster("status").exit_code == 0
        assert cluster.end(1) == 0
        process.stderr.close()


@pytest.mark.slow
def test_worker_with_unwritable_output_keeps_running_tasks(task_cluster):
    command = [sys.executable, "-m", "paxos.cli", "worker", "--node", "unheard", "--exec", "cat"]
    with open(FULL, "wb") as full:
        worker = subprocess.Popen(
            [*command, "--config", str(task_cluster.config), "--label", "who=unheard"],
            stdout=full,
            stderr=full,
        )
    try:
        for number in range(3):
            options = ["--kind", "echo", "--label", "who=unheard", "--wait"]
            line = ["task", "submit", f"to-unheard-{number}", "hello", *options]
            wait_until(lambda line=line: task_cluster(*line).stdout.endswith("hello\n"), "done")
        assert worker.poll() is None
        worker.terminate()
        assert worker.wait(30) == 0
    finally:
        worker.kill()
        worker.wait()
