"""One process of the chain's service: an embedded replica, and a job that runs under a lock."""

from __future__ import annotations

import os
import signal
import sys
import threading
import time
from importlib import import_module
from pathlib import Path
from typing import Any

import paxos
from paxos.logging import setup as log_setup

JOB_INTERVAL_S = 3.0


def _run_jobs(client: paxos.blocking.Client, stopping: threading.Event) -> None:
    while not stopping.is_set():
        requested_at = time.monotonic()
        try:
            with (
                client.lock("books", seconds=3, wait=5) as lock,
                open(os.environ["SHOP_LOCKS"], "a", encoding="utf-8") as locks,
            ):
                locks.write(f"{lock.token} {requested_at} {time.monotonic()}\n")
        except (paxos.PaxosError, TimeoutError) as error:
            sys.stderr.write(f"the job did not run: {error!r}\n")
        stopping.wait(JOB_INTERVAL_S)


def main() -> None:
    """Serve until SIGTERM."""
    log_setup.configure("console", "info")
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
    options: dict[str, Any] = {"shared": True} if "--shared" in sys.argv else {}
    machines, stopping = {"shop": import_module("shop").machine}, threading.Event()
    with paxos.blocking.open_node(
        machines=machines, builtins=True, exit_on_failure=True, **options
    ) as node:
        threading.Thread(target=_run_jobs, args=(node.client, stopping), daemon=True).start()
        Path(os.environ["SHOP_READY"], str(os.getpid())).touch()
        signal.sigwait({signal.SIGTERM})
        stopping.set()


if __name__ == "__main__":
    main()
