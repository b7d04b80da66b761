"""Tasks that crash, hang, hold the GIL and start processes, for ``paxos worker``."""

import asyncio
import atexit
import contextlib
import ctypes
import multiprocessing
import os
import resource
import signal
import subprocess
import sys
import threading
from pathlib import Path

import paxos
from paxos.tasks import current_task, task


@task(attempts=1)
def crash(how: str) -> None:
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    {"segfault": lambda: ctypes.string_at(0), "_exit": lambda: os._exit(3), "exit": sys.exit}[how]()


@task(attempts=1)
def hang(marker: str) -> None:
    """Start a program whose command line has ``marker``, and then hold the GIL forever."""
    subprocess.Popen([sys.executable, "-c", "import signal; signal.pause()", marker])
    current_task().progress(os.getpid())
    while True:
        ctypes.PyDLL(None).pause()


@task(attempts=1)
async def wait_for_file(path: str) -> int:
    current_task().progress(os.getpid())
    while not Path(path).exists():  # noqa: ASYNC110, ASYNC240
        await asyncio.sleep(0.01)
    return os.getpid()


@task(attempts=1)
def terminate_fork() -> bool:
    child = multiprocessing.get_context("fork").Process(target=threading.Event().wait)
    child.start()
    child.terminate()
    child.join()
    return child.exitcode == -signal.SIGTERM


@task(attempts=1)
def nest(depth: int, label: str) -> int:
    if not depth:
        return 0
    with paxos.blocking.open_client(os.environ["PAXOS_CONFIG"]) as client:
        return (
            1 + client.tasks.submit(nest.options(labels={"only": label}), depth - 1, label).result()
        )


@task
def touch_at_exit(path: str) -> None:
    atexit.register(Path(path).touch)


@task(attempts=1)
def hang_and_touch_at_exit(path: str) -> None:
    atexit.register(Path(path).touch)
    threading.Event().wait()


@task(attempts=1)
def clean_up_after_waiting(path: str) -> None:
    try:
        current_task().progress(os.getpid())
        while True:
            with contextlib.suppress(Exception):
                threading.Event().wait()
    finally:
        subprocess.run(["/usr/bin/env", "touch", path], check=True)


@task(attempts=1)
async def clean_up_after_awaiting(path: str) -> None:
    try:
        current_task().progress(os.getpid())
        await asyncio.Event().wait()
    finally:
        await asyncio.to_thread(Path(path).touch)


@task(attempts=1)
def set_alarm() -> tuple[int, int]:
    """Return the process ID, and the seconds that an earlier alarm had left."""
    return os.getpid(), signal.alarm(1000)


@task(attempts=1)
def count_replicas() -> int:
    with paxos.blocking.open_client(timeout=60) as client:
        return len(client.status())
