"""The corpus of users' programs, and how to run them on a release or on this tree."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from paxos.testing.processes import free_base_port
from tests.golden import release

HERE = Path(__file__).parent


@dataclass(frozen=True)
class Program:
    """A file in ``programs/``, and the comments at its end.

    Attributes:
        path: The file.
        output: What it should print.
        wrong_in: The releases since 0.8.0 on which it fails, or prints anything else.
    """

    path: Path
    output: list[str]
    wrong_in: list[str]

    @classmethod
    def read(cls, path: Path) -> Program:
        source, _, output = path.read_text("utf-8").partition("\n# Output:\n")
        wrong_in = "".join(re.findall(r"(?m)^# Wrong in: (.*)", source)).split()
        return cls(path, [line.removeprefix("# ") for line in output.splitlines()], wrong_in)

    @property
    def name(self) -> str:
        return f"{self.path.parent.name}/{self.path.stem}"


@dataclass(frozen=True)
class Outcome:
    status: int
    output: list[str]
    errors: str

    def __str__(self) -> str:
        return "\n".join([*self.output, self.errors])


PROGRAMS = [Program.read(path) for path in sorted(HERE.glob("programs/*/*.py"))]
Run = Callable[[Program, Path], Outcome]


def free_url() -> str:
    return f"tcp://127.0.0.1:{free_base_port(1)}"


@contextmanager
def open_runner(library: Path) -> Iterator[Run]:
    """Yield a function that runs a program in an empty directory, with that source tree."""
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    with subprocess.Popen(
        [sys.executable, "-u", HERE / "runner.py", free_url()],
        env=release.environment(library) | {"PATH": path},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as server:
        assert Path(server.stdout.readline()).parent == library / "paxos"

        def run(program: Program, directory: Path) -> Outcome:
            request = [str(program.path), str(directory), free_url()]
            print(json.dumps(request), file=server.stdin, flush=True)
            status = int(server.stdout.readline())
            output, errors = ((directory / n).read_text("utf-8") for n in ("stdout", "stderr"))
            return Outcome(status, output.splitlines(), errors)

        yield run
