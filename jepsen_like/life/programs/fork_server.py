"""A process that imports the library once, and forks the chain's processes and commands.

Imports take most of the CPU time of a ``paxos`` command, and a run starts thousands. Requests and
responses are JSON lines on the standard streams. ``jepsen_like.life.processes`` is the client.
"""

from __future__ import annotations

import importlib
import json
import multiprocessing
import os
import pkgutil
import runpy
import sys
from collections.abc import Mapping
from multiprocessing.process import BaseProcess

from jepsen_like.life.programs import scaling

UNUSED_MODULES = frozenset({"__main__", "testing", "gateway", "s3", "bench", "demo"})


def _import_package(name: str) -> None:
    try:
        package = importlib.import_module(name)
    except ImportError:
        return  # it needs an extra. A process that does use it fails with the same error
    for module in pkgutil.iter_modules(getattr(package, "__path__", [])):
        if module.name not in UNUSED_MODULES:
            _import_package(f"{name}.{module.name}")


def _run_module(arguments: list[str], variables: Mapping[str, str], outputs: list[str]) -> None:
    for stream, path in enumerate(outputs, start=1):
        with open(path, "ab") as file:
            os.dup2(file.fileno(), stream)
    os.environ.update(variables)
    scaling.shrink_disk()
    sys.path.insert(0, variables["SHOP_CODE"])
    sys.argv = arguments
    runpy.run_module(arguments[0], run_name="__main__")


def main() -> None:
    """Serve requests until the client is gone, and then kill the remaining processes."""
    scaling.shorten_constants()
    for package in "paxos", "statemachines", "transports":
        _import_package(package)
    children: dict[int | None, BaseProcess] = {}
    statuses: dict[int | None, int] = {}
    while line := sys.stdin.readline():
        request = json.loads(line)
        child: BaseProcess
        if "start" in request:
            child = multiprocessing.get_context("fork").Process(
                target=_run_module, args=request["start"]
            )
            child.start()
            children[child.pid] = child
            response = child.pid
        elif request["pid"] not in children:
            response = statuses[request["pid"]]
        else:
            child = children[request["pid"]]
            if request["signal"] and child.is_alive():
                os.kill(request["pid"], request["signal"])
            child.join(request["timeout_s"])
            if (response := child.exitcode) is not None:
                statuses[child.pid] = response
                children.pop(child.pid).close()
        try:  # unbuffered, or the interpreter would repeat a failed write when it exits
            os.write(sys.stdout.fileno(), f"{json.dumps([request['number'], response])}\n".encode())
        except BrokenPipeError:  # the client was killed during its request
            break
    for child in children.values():
        child.kill()


if __name__ == "__main__":
    main()
