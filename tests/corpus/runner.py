"""A fork server that runs programs on whichever release is first on the module path.

Importing the library takes longer than most programs do, so the server imports it once. Each line
of input is a JSON list: a program, its working directory, and its ``PAXOS_URL``. The program's
output goes to the files ``stdout`` and ``stderr`` there, and the server prints its exit status.
"""

import contextlib
import gc
import json
import os
import runpy
import signal
import subprocess
import sys
import traceback
from importlib import import_module

HANG_GUARD_S = 180

LIST_MODULES = """
import sys, tempfile, paxos
from paxos import typed
with tempfile.TemporaryDirectory() as data, paxos.blocking.open_node(data=data, url=sys.argv[1]):
    print(*(name for name in list(sys.modules) if name.startswith(("paxos", "statemachines"))))
"""


def preload(url: str) -> None:
    """Import what a node imports lazily. Running a node here would leave threads behind."""
    for name in subprocess.check_output([sys.executable, "-c", LIST_MODULES, url]).split():
        import_module(name.decode())
    # A new cluster first listens for an old one at its URL, which is half of a program's time.
    sys.modules["paxos.formation.rules"].CALL_WINDOW_S = 0
    gc.freeze()


def run_in_child(program: str, directory: str, url: str) -> int:
    os.setpgid(0, 0)
    signal.alarm(HANG_GUARD_S)
    os.chdir(directory)
    for descriptor, name in enumerate((os.devnull, "stdout", "stderr")):
        os.dup2(os.open(name, os.O_RDWR | os.O_CREAT, 0o600), descriptor)
    os.environ["PAXOS_URL"] = url
    try:
        runpy.run_path(program, run_name="__main__")
    except Exception:  # noqa: BLE001 (reported as the interpreter would)
        traceback.print_exc()
        return 1
    return 0


if __name__ == "__main__":
    preload(sys.argv.pop())
    print(sys.modules["paxos"].__file__)
    for line in sys.stdin:
        if (child := os.fork()) == 0:
            os._exit(run_in_child(*json.loads(line)))
        _, status = os.waitpid(child, 0)
        with contextlib.suppress(ProcessLookupError):  # it has left no process behind
            os.killpg(child, signal.SIGKILL)
        print(os.waitstatus_to_exitcode(status))
