"""Run commands on a pseudo-terminal and inspect the rendered screen.

Output goes through a terminal emulator, so a test reads lines and colors instead of escape
sequences. The screen is tall enough that nothing scrolls off the top.
"""

from __future__ import annotations

import fcntl
import os
import select
import signal
import struct
import subprocess
import sys
import termios
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

import pyte

COLUMNS = 80
ROWS = 400
TIMEOUT_S = 60.0
"""Guards against a hang on a busy machine."""

PLAIN = {"TERM": "dumb"}
"""The environment of a terminal that can do nothing but print."""

NO_COLOR_ENV = {"NO_COLOR": "1"}
"""The environment that disables colors."""

UNSET = ("NO_COLOR", "FORCE_COLOR", "TTY_COMPATIBLE", "COLUMNS", "LINES", "PAXOS_CONFIG")


class Terminal:
    """A command that runs on a terminal of its own. Made by ``on_terminal``."""

    def __init__(self, process: subprocess.Popen[bytes], master: int) -> None:
        self.process = process
        self.sent = b""
        """Everything that the command sent, escape sequences too."""
        self._master = master
        self._screen = pyte.Screen(COLUMNS, ROWS)
        self._stream = pyte.ByteStream(self._screen)

    @property
    def lines(self) -> list[str]:
        """The screen's lines, without blanks at their end and without empty lines below."""
        return self.text.splitlines()

    @property
    def text(self) -> str:
        """The same as one text."""
        return "\n".join(line.rstrip() for line in self._screen.display).rstrip()

    @property
    def unwrapped(self) -> str:
        """The text with wrapped lines joined."""
        return self.text.replace("\n", "")

    def colours(self, word: str) -> set[str]:
        """Return the colors of every occurrence of ``word`` on the screen."""
        found = set()
        for row, line in enumerate(self._screen.display):
            at = line.find(word)
            while at >= 0:
                found |= {self._screen.buffer[row][at + n].fg for n in range(len(word))}
                at = line.find(word, at + 1)
        return found

    def read_until(self, text: str) -> None:
        """Read until ``text`` appears on the screen."""
        deadline = time.monotonic() + TIMEOUT_S
        while text not in self.text:
            assert self._read(deadline), f"it ended without {text!r}:\n{self.text}"

    def end(self) -> int:
        """Read until the command ends; return its exit status."""
        deadline = time.monotonic() + TIMEOUT_S
        while self._read(deadline):
            pass
        return self.process.wait(TIMEOUT_S)

    def interrupt(self) -> int:
        """Send SIGINT as Ctrl-C does, and return the exit status."""
        os.killpg(self.process.pid, signal.SIGINT)
        return self.end()

    def _read(self, deadline: float) -> bool:
        """Read once; False if nothing will come any more."""
        ready, _, _ = select.select([self._master], [], [], max(0.0, deadline - time.monotonic()))
        assert ready, f"nothing comes and it does not end:\n{self.text}"
        try:
            sent = os.read(self._master, 65536)
        except OSError:  # Linux raises this once the other side is closed
            return False
        self.sent += sent
        self._stream.feed(sent)
        return bool(sent)


@contextmanager
def on_terminal(*command: str, env: Mapping[str, str] | None = None) -> Iterator[Terminal]:
    """Run a command on a terminal of 80 columns inside the context; it is ended on the way out."""
    master, slave = os.openpty()
    fcntl.ioctl(slave, termios.TIOCSWINSZ, struct.pack("HHHH", ROWS, COLUMNS, 0, 0))
    inherited = {name: value for name, value in os.environ.items() if name not in UNSET}
    process = subprocess.Popen(
        command,
        stdin=slave,
        stdout=slave,
        stderr=slave,
        env=inherited | {"TERM": "xterm-256color", "LC_ALL": "C.UTF-8"} | dict(env or {}),
        process_group=0,
    )
    os.close(slave)
    try:
        yield Terminal(process, master)
    finally:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        os.close(master)


def run_on_terminal(*arguments: str, env: Mapping[str, str] | None = None) -> Terminal:
    """Run ``paxos`` on a terminal until it exits, and return the terminal."""
    with on_terminal(sys.executable, "-m", "paxos.cli", *arguments, env=env) as terminal:
        terminal.end()
        return terminal
