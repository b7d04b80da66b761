"""Runs the commands of one page in a directory of their own, as a reader would type them.

One page is one session: the working directory, exported variables and the last exit status carry
over from command to command. A command must exit with 0, unless ``echo $?`` follows and shows
otherwise. A command that ends in ``&`` runs until the page ends. If it ends in ``& name=$!``,
``kill $name`` stops it. The session waits for the ready line of a replica, of a gateway, and of any
command that shows one.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from tests.docs import clean_install
from tests.docs.pages import ROOT, Command, output_matches
from tests.docs.ports import Ports

COMMAND_TIMEOUT_S = 300.0
INSTALL_TIMEOUT_S = 400.0
STOP_TIMEOUT_S = 10.0

_SCRIPT = """\
cd {directory}
{variables}
(exit {status})
{command}
status=$?
{{ declare -px; declare -f; }} > '{state}/variables'
pwd > '{state}/directory'
echo $status > '{state}/status'
exit $status
"""
_BACKGROUND = re.compile(r"(?P<text>.+) &(?: (?P<name>\w+)=\$!)?", re.DOTALL)
_KILL_AND_WAIT = re.compile(r"(?P<kill>kill .+); wait (?P<jobs>[$\w ]+)")
READY = '{"event":"ready"...'


class OutputMismatch(AssertionError):
    """A command's result differs from the page. The message has the line and both outputs."""


@dataclass(frozen=True)
class Workspace:
    """Where a session runs.

    Attributes:
        home: The home directory of the session.
        state: A directory for the session's own files, which the page does not see.
        start: Where the session begins.
        environment: All its environment variables.
    """

    home: Path
    state: Path
    start: Path
    environment: dict[str, str]


def workspace(directory: Path, *, from_nothing: bool, tree: Path = ROOT) -> Workspace:
    """Prepare ``directory`` for a session.

    Args:
        directory: An empty directory.
        from_nothing: Begin in a clone of this tree, with nothing installed. Otherwise ``paxos`` is
            installed.
        tree: The source tree that has the page, and so the ``examples`` that the session gets.
    """
    home, state = directory / "home", directory / "state"
    home.mkdir()
    state.mkdir()
    environment = {
        "COLUMNS": "100",
        "HOME": str(home),
        "LANG": "C.UTF-8",
        "NO_COLOR": "1",
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "PYTHONDONTWRITEBYTECODE": "1",
        # For ``free_base_port``.
        **{name: os.environ[name] for name in os.environ if name.startswith("PYTEST_XDIST_")},
    }
    if from_nothing:
        programs = directory / "programs"
        programs.mkdir()
        environment |= clean_install.environment(programs)
    start = clean_install.clone_into(home) if from_nothing else home
    if tree != ROOT:
        if from_nothing:
            shutil.rmtree(start / "examples")
        shutil.copytree(tree / "examples", start / "examples")
    elif not from_nothing:
        (home / "examples").symlink_to(ROOT / "examples")
    return Workspace(home, state, start, environment)


class Console:
    """One page's session. Use it as ``with console(directory) as it:``."""

    def __init__(self, place: Workspace) -> None:
        self._directory = place.home
        self._state = place.state
        self._environment = place.environment
        self.ports = Ports()
        self._background: list[subprocess.Popen[str]] = []
        self._jobs: dict[str, subprocess.Popen[str]] = {}  # those that the page names, by `$name`
        self._groups: list[int] = []  # of commands that may have left something running
        # Background commands whose output is still to be compared.
        self._owed: list[tuple[Command, subprocess.Popen[str]]] = []
        # Replicas with a peer list, which are not ready before their peers have started.
        self._forming: list[tuple[Command, subprocess.Popen[str]]] = []
        self._note("directory", str(place.start))
        self._note("variables", "")
        self._note("status", "0")

    def run(self, commands: list[Command]) -> None:
        """Run commands in order.

        Raises:
            OutputMismatch: A command failed, or its output differs from the page.
        """
        for command, following in zip(commands, [*commands[1:], None], strict=True):
            if command.text.startswith("make "):
                check_make_targets(command)
            elif job := _BACKGROUND.fullmatch(command.text):
                self._start(command, job["text"], job["name"])
            elif waits := _KILL_AND_WAIT.fullmatch(command.text):
                self._run(Command(command.line, waits["kill"], ()), may_fail=False)
                for name in waits["jobs"].split():
                    self._jobs[name].wait(COMMAND_TIMEOUT_S)
            else:
                self._run(command, may_fail=may_fail_before(following))

    def run_program(self, text: str, line: int) -> None:
        """Run a Python program in the session's directory.

        Raises:
            OutputMismatch: It failed.
        """
        program = self._state / f"line_{line}.py"
        program.write_text(self.ports.to_free(text), encoding="utf-8")
        self._run(Command(line, f"python {program}", ()), may_fail=False)

    def working_directory(self) -> Path:
        """Return the session's current directory."""
        return Path((self._state / "directory").read_text(encoding="utf-8").removesuffix("\n"))

    def close(self) -> None:
        """Compare the remaining background output, and stop every process.

        Raises:
            OutputMismatch: A background command's output differs from the page.
        """
        try:
            for command, process in self._owed:
                self._expect_lines(command, process)
        finally:
            for process in reversed(self._background):
                _end(process)
            for group in self._groups:
                with suppress(ProcessLookupError):
                    os.killpg(group, signal.SIGKILL)

    def _run(self, command: Command, *, may_fail: bool) -> None:
        while self._forming:
            self._expect_lines(*self._forming.pop())
        process = self._bash(command.text, stderr=subprocess.STDOUT)
        if "&" in command.text:
            self._groups.append(process.pid)
        installs = command.text.startswith(("pip ", "python3 -m venv "))
        with _killed_after(process, INSTALL_TIMEOUT_S if installs else COMMAND_TIMEOUT_S):
            printed, _ = process.communicate()
        check_result(command, process.returncode, self._as_shown(printed), may_fail=may_fail)

    def _start(self, command: Command, text: str, name: str | None) -> None:
        with (self._state / "background.log").open("ab") as log:
            process = self._bash(f"exec env {text}", stderr=log)
        self._background.append(process)
        if name:
            self._jobs[f"${name}"] = process
        shows_ready = any(line.startswith(READY.removesuffix("...")) for line in command.output)
        ready = Command(command.line, command.text, command.output or (READY,))
        if text.startswith("paxos serve") and "--data" in text and not shows_ready:
            if " >" not in text:  # otherwise the ready line goes to a file
                self._forming.append((ready, process))
        elif shows_ready or text.startswith(("paxos serve", "paxos gateway")):
            self._expect_lines(ready, process)
        elif command.output:
            self._owed.append((command, process))

    def _expect_lines(self, command: Command, process: subprocess.Popen[str]) -> None:
        assert process.stdout is not None
        with _killed_after(process, COMMAND_TIMEOUT_S):
            printed = "".join(process.stdout.readline() for _ in command.output)
        actual = self._as_shown(printed)
        if not output_matches(command.output, actual):
            log = (self._state / "background.log").read_text(encoding="utf-8", errors="replace")
            raise OutputMismatch(_difference(command, f"{actual}--- log\n{log}"))

    def _bash(self, command: str, stderr: int | IO[bytes]) -> subprocess.Popen[str]:
        text = self.ports.to_free(self._with_jobs(command))
        # Read the state now: a background shell may start only while the next command rewrites it.
        directory, variables, status = (
            (self._state / name).read_text(encoding="utf-8").removesuffix("\n")
            for name in ("directory", "variables", "status")
        )
        script = _SCRIPT.format(
            directory=shlex.quote(directory),
            variables=variables,
            status=status,
            state=self._state,
            command=text,
        )
        return subprocess.Popen(
            ["bash", "-c", script],
            env=self._environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=stderr,
            text=True,
            process_group=0,
        )

    def _with_jobs(self, command: str) -> str:
        if not command.startswith("kill "):
            return command
        return re.sub(r"\$\w+", lambda name: str(self._jobs[name[0]].pid), command)

    def _as_shown(self, text: str) -> str:
        return self.ports.to_shown(text).replace(str(self._directory), "~")

    def _note(self, name: str, text: str) -> None:
        (self._state / name).write_text(text, encoding="utf-8")


@contextmanager
def console(directory: Path, *, from_nothing: bool = False, tree: Path = ROOT) -> Iterator[Console]:
    """Open a session. ``workspace`` describes the arguments."""
    session = Console(workspace(directory, from_nothing=from_nothing, tree=tree))
    try:
        yield session
    finally:
        session.close()


def may_fail_before(following: Command | None) -> bool:
    """Return whether a command may fail, because the one that follows it shows its status."""
    return following is not None and following.text.startswith("echo $?")


def check_result(command: Command, status: int, printed: str, *, may_fail: bool) -> None:
    """Compare a command's exit status and output with the page.

    Raises:
        OutputMismatch: They differ.
    """
    if status != 0 and not may_fail:
        raise OutputMismatch(
            f"line {command.line}: exit status {status}: {command.text}\n{printed}"
        )
    if command.output and not output_matches(command.output, printed):
        raise OutputMismatch(_difference(command, printed))


def _difference(command: Command, printed: str) -> str:
    shown = "\n".join(command.output)
    return f"line {command.line}: {command.text}\n--- shown\n{shown}\n--- printed\n{printed}"


def check_make_targets(command: Command) -> None:
    """Check that the targets of a ``make`` line exist. Running them would recurse into pytest.

    Raises:
        OutputMismatch: A target does not exist.
    """
    makefile = (ROOT / "Makefile").read_text(encoding="utf-8")
    goals = [word for word in command.text.split("#")[0].split()[1:] if "=" not in word]
    for goal in goals:
        if not re.search(rf"^{re.escape(goal)}:", makefile, re.MULTILINE):
            raise OutputMismatch(f"line {command.line}: the Makefile has no goal {goal}")


@contextmanager
def _killed_after(process: subprocess.Popen[str], seconds: float) -> Iterator[None]:
    """Kill the process and its children if the block takes longer: its pipes then close."""

    def kill() -> None:
        # The process may have just exited.
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)

    timer = threading.Timer(seconds, kill)
    timer.start()
    try:
        yield
    finally:
        timer.cancel()


def _end(process: subprocess.Popen[str]) -> None:
    process.terminate()
    try:
        process.wait(STOP_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
    if process.stdout is not None:
        process.stdout.close()
