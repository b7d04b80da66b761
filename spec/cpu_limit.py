"""A CPU time limit for the prover's process. This file needs only the standard library.

A limit of wall time would fail a correct proof on a busy machine. Ivy sets no timeout in Z3, and
runs it in its own process, so this is the only limit, and it covers the solver.
"""

from __future__ import annotations

import signal
import subprocess
import sys
from pathlib import Path

# The child limits itself, because `preexec_fn` is unsafe in a program with threads. It may have
# inherited an ignored SIGXCPU, whose default action would also write a core file.
_PROLOGUE = """\
import resource, signal
signal.signal(signal.SIGXCPU, signal.SIG_DFL)
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
resource.setrlimit(resource.RLIMIT_CPU, ({seconds}, resource.getrlimit(resource.RLIMIT_CPU)[1]))
"""


class Killed(Exception):
    """A signal ended the program, so its output is incomplete."""


def run_python(program: str, arguments: list[str], directory: Path, cpu_time_s: int) -> str:
    """Run Python source in a new process, and return its output, whatever its exit status.

    Raises:
        Killed: It has used ``cpu_time_s`` seconds of CPU time, or another signal has ended it.
    """
    done = subprocess.run(
        [sys.executable, "-c", _PROLOGUE.format(seconds=cpu_time_s) + program, *arguments],
        cwd=directory,
        stdin=subprocess.DEVNULL,  # a prompt would use no CPU time, and so wait forever
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    if done.returncode == -signal.SIGXCPU:
        raise Killed(
            f"did not finish in {cpu_time_s} s of CPU time. Simplify the latest change of the"
            " specification, or raise IVY_CPU_TIME_S in spec/__main__.py"
        )
    if done.returncode < 0:
        raise Killed(
            f"was ended by signal {-done.returncode} ({signal.strsignal(-done.returncode)})."
            " Check that the machine has free memory, and try again"
        )
    return done.stdout
