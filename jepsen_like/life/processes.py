"""Processes of this library or of a released wheel, which ``programs.fork_server`` starts."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import zipfile
from collections.abc import Mapping, Sequence
from itertools import count
from pathlib import Path
from typing import Any

from jepsen_like.live.reaper import Reaper

SERVER_COUNT = 2
"""Forks share their server's hash seed. Replicas must not all do so, or set order would agree."""

_request_numbers = count()


class Process:
    """A forked process."""

    def __init__(self, server: subprocess.Popen[str], pid: int) -> None:
        self.pid = pid
        self._server = server
        self._status: int | None = None

    def poll(self, timeout_s: float | None = 0, signal: int = 0) -> int | None:
        """Send any signal, and return the exit status, or None if it outlives the timeout."""
        if self._status is None:
            self._status = _call(self._server, pid=self.pid, signal=signal, timeout_s=timeout_s)
        return self._status


class Library:
    """An installation of the library, which starts processes. It is not thread-safe.

    Args:
        directory: The working directory of the processes, in which a wheel is unpacked.
        reaper: Kills the processes if the run is killed.
        wheel: A release, or None for the library that runs the harness.
    """

    def __init__(self, directory: Path, reaper: Reaper, wheel: Path | None = None) -> None:
        paths = [Path(__file__).resolve().parents[2]]
        if wheel is not None:
            paths.insert(0, directory / "release")
            with zipfile.ZipFile(wheel) as archive:
                for name in archive.namelist():
                    if not name.startswith("jepsen_like/"):  # it would hide this package
                        archive.extract(name, paths[0])
        # Nothing else is inherited, because the user's variables could name a real cluster.
        variables = {"PYTHONPATH": os.pathsep.join(map(str, paths)), "COLUMNS": "200"}
        variables |= {name: os.environ[name] for name in ("LD_LIBRARY_PATH",) if name in os.environ}
        self._reaper = reaper
        self._directory = directory
        self._variables = variables
        self._servers: list[subprocess.Popen[str]] = []

    def start(
        self,
        arguments: Sequence[str],
        variables: Mapping[str, str],
        outputs: tuple[Path, Path],
        host: int = 0,
    ) -> Process:
        """Start ``python -m ARGUMENTS``, and append its standard output and error to two files.

        The processes of one ``host`` have the same parent, like the workers of a web server.
        """
        while len(self._servers) < SERVER_COUNT:
            self._servers.append(self._start_server())
        server = self._servers[host % SERVER_COUNT]
        pid = _call(server, start=[arguments, variables, list(map(str, outputs))])
        self._reaper.register(pid)
        return Process(server, pid)

    def close(self) -> None:
        """Stop the servers, which kill their remaining processes."""
        for server in self._servers:
            server.communicate()

    def _start_server(self) -> subprocess.Popen[str]:
        return subprocess.Popen(
            [sys.executable, "-P", "-m", "jepsen_like.life.programs.fork_server"],
            cwd=self._directory,
            env=self._variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            process_group=0,  # Ctrl-C should reach only the run, which then cleans up
        )


def _call(server: subprocess.Popen[str], **request: object) -> Any:
    assert server.stdin is not None
    assert server.stdout is not None
    number = next(_request_numbers)
    server.stdin.write(json.dumps({"number": number, **request}) + "\n")
    server.stdin.flush()
    for answered, response in map(json.loads, server.stdout):
        if answered == number:  # otherwise Ctrl-C has interrupted an earlier call
            return response
    raise ChildProcessError(f"the fork server exited with status {server.wait()}")
