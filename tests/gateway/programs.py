"""Real etcd and ``paxos gateway`` processes on free loopback ports."""

from __future__ import annotations

import json
import os
import select
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from paxos.testing.processes import free_base_port
from tests.waiting import wait_until

TIMEOUT_S = 60.0
"""A guard against hangs. No test depends on its value."""

DEBIAN_PACKAGES = {"etcd": "etcd-server", "etcdctl": "etcd-client"}


def require(program: str) -> None:
    """Skip the test if one of etcd's programs is missing. In CI, fail instead."""
    if shutil.which(program) is None:
        reason = f"{program} is not installed; on Debian: apt install {DEBIAN_PACKAGES[program]}"
        (pytest.fail if "CI" in os.environ else pytest.skip)(reason)


def environment() -> dict[str, str]:
    """Return the environment without the variables that configure etcd's programs."""
    return {name: value for name, value in os.environ.items() if not name.startswith("ETCD")}


@contextmanager
def running(command: list[str], **options) -> Iterator[subprocess.Popen]:
    """Run a process with an unbuffered output pipe, and kill it at the end."""
    options = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, **options}
    with subprocess.Popen(command, env=environment(), bufsize=0, **options) as process:
        try:
            yield process
        finally:
            process.kill()


def read_line(process: subprocess.Popen) -> str:
    """Return the next line of a process that ``running`` started."""
    assert select.select([process.stdout], [], [], TIMEOUT_S)[0], f"no output from {process.args}"
    line = process.stdout.readline()
    assert line, f"{process.args} exited with status {process.wait()}"
    return line.decode().removesuffix("\n")


@contextmanager
def real_etcd(directory: Path) -> Iterator[str]:
    """Run an empty etcd server, and yield its HOST:PORT."""
    require("etcd")
    port = free_base_port(2)
    clients, peers = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{port + 1}"
    command = [
        "etcd",
        f"--data-dir={directory}",
        f"--listen-client-urls={clients}",
        f"--advertise-client-urls={clients}",
        f"--listen-peer-urls={peers}",
        f"--initial-advertise-peer-urls={peers}",
        f"--initial-cluster=default={peers}",
        "--logger=zap",
        "--log-outputs=stdout",
    ]
    with running(command) as process:
        wait_until(lambda: "serving client traffic" in read_line(process), "etcd serves clients")
        # Keep reading, so that etcd never blocks on its log.
        with running(["cat"], stdin=process.stdout, stdout=subprocess.DEVNULL):
            yield clients.removeprefix("http://")


@contextmanager
def gateway(config: Path) -> Iterator[str]:
    """Run a gateway for the cluster of a cluster file, and yield its HOST:PORT."""
    address = f"127.0.0.1:{free_base_port(1)}"
    command = [sys.executable, "-m", "paxos.cli", "gateway", "--config", str(config)]
    with running([*command, "--listen", address]) as process:
        assert json.loads(read_line(process))["event"] == "ready"
        yield address
