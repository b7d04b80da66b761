"""An interactive bash or zsh on a pseudo-terminal, into which a page's commands are typed.

An interactive shell differs from a script: it expands ``!``, controls jobs, and in zsh takes ``#``
for an ordinary word. Unlike ``consoles.py``, this session waits for no replica by itself, so a page
passes only if it tells its reader to wait.
"""

from __future__ import annotations

import os
import re
import select
import signal
import subprocess
import sys
import termios
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.docs.consoles import (
    INSTALL_TIMEOUT_S,
    OutputMismatch,
    Workspace,
    check_make_targets,
    check_result,
    may_fail_before,
    workspace,
)
from tests.docs.pages import ROOT, Command
from tests.docs.ports import Ports

# Neither shell reads start-up files or runs its line editor, which would redraw what is typed.
SHELLS = {
    "bash": ("bash", "--norc", "--noprofile", "--noediting", "-i"),
    "zsh": ("zsh", "--no-rcs", "--no-zle", "--no-prompt-cr", "--no-prompt-sp", "-i"),
}
_LAST_STATUS = {"bash": "$?", "zsh": "%?"}
_PROMPT = re.compile(rb"<prompt (?P<status>\d+|more)>")
_ON_TERMINAL = "import os, sys; os.login_tty(0); os.execvp(sys.argv[1], sys.argv[1:])"

_JOB_NOTICE = re.compile(r"\[\d+\][ +-].*\n|^\((?:p?wd|p?wd now): .*\n", re.MULTILINE)
# A failed history expansion sets no exit status, and neither does a job that reads the terminal.
_SHELL_ERROR = re.compile(r"^(?:bash|zsh): |\[\d+\][ +-]+(?:Stopped|suspended)", re.MULTILINE)


class Terminal:
    """One page's session. Use it as ``with terminal(directory, "zsh") as it:``."""

    def __init__(self, place: Workspace, shell: str) -> None:
        self._place = place
        self.ports = Ports()
        self._unread = b""
        self._terminal, shell_side = os.openpty()
        settings = termios.tcgetattr(shell_side)
        settings[3] &= ~termios.ECHO  # the local modes
        termios.tcsetattr(shell_side, termios.TCSANOW, settings)
        prompts = {
            "PS1": f"<prompt {_LAST_STATUS[shell]}>",
            "PS2": "<prompt more>",
            "TERM": "dumb",
            "VIRTUAL_ENV_DISABLE_PROMPT": "1",
        }
        self._shell = subprocess.Popen(
            [sys.executable, "-S", "-c", _ON_TERMINAL, *SHELLS[shell]],
            cwd=place.start,
            env=place.environment | prompts,
            stdin=shell_side,
        )
        os.close(shell_side)
        self._read_to_prompt(Command(0, shell, ()))

    def run(self, commands: list[Command]) -> None:
        """Type commands in order, each after the prompt.

        Raises:
            OutputMismatch: A command failed, or its output differs from the page.
        """
        for command, following in zip(commands, [*commands[1:], None], strict=True):
            if command.text.startswith("make "):
                check_make_targets(command)
                continue
            status, printed = self._type(command)
            shown = self.ports.to_shown(printed).replace(str(self._place.home), "~")
            check_result(command, status, shown, may_fail=may_fail_before(following))

    def run_program(self, text: str, line: int) -> None:
        """Run a Python program in the shell's directory.

        Raises:
            OutputMismatch: It failed.
        """
        program = self._place.state / f"line_{line}.py"
        program.write_text(self.ports.to_free(text), encoding="utf-8")
        self.run([Command(line, f"python {program}", ())])

    def working_directory(self) -> Path:
        """Return the shell's current directory."""
        _, printed = self._type(Command(0, "pwd", ()))
        return Path(printed.strip())

    def close(self) -> None:
        """Kill the shell and its jobs. They share a session, but not a process group."""
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(ProcessLookupError):
                if os.getsid(int(process.name)) == self._shell.pid:
                    os.kill(int(process.name), signal.SIGKILL)
        os.close(self._terminal)  # without /proc, this hangs up the shell, and it its jobs
        self._shell.wait()

    def _type(self, command: Command) -> tuple[int, str]:
        """Return a command's exit status, and its output without the shell's notices about jobs."""
        printed = status = ""
        for line in self.ports.to_free(command.text).splitlines():
            os.write(self._terminal, f"{line}\n".encode())
            more, status = self._read_to_prompt(command)
            printed += more
        if status == "more":
            raise OutputMismatch(f"line {command.line}: incomplete command: {command.text}")
        if _SHELL_ERROR.search(printed):
            raise OutputMismatch(f"line {command.line}: {command.text}\n{printed}")
        return int(status), _JOB_NOTICE.sub("", printed)

    def _read_to_prompt(self, command: Command) -> tuple[str, str]:
        while not (prompt := _PROMPT.search(self._unread)):
            if not select.select([self._terminal], [], [], INSTALL_TIMEOUT_S)[0]:
                printed = self._unread.decode(errors="replace")
                raise OutputMismatch(f"line {command.line}: hangs: {command.text}\n{printed}")
            self._unread += os.read(self._terminal, 65536)
        printed = self._unread[: prompt.start()].decode(errors="replace")
        self._unread = self._unread[prompt.end() :]
        return printed.replace("\r\n", "\n"), prompt["status"].decode()


@contextmanager
def terminal(
    directory: Path, shell: str, *, from_nothing: bool = False, tree: Path = ROOT
) -> Iterator[Terminal]:
    """Open an interactive shell. ``workspace`` describes the other arguments."""
    session = Terminal(workspace(directory, from_nothing=from_nothing, tree=tree), shell)
    try:
        yield session
    finally:
        session.close()
