"""Node processes that come from a fork server, because imports are most of a node's start.

Tests and the code under test start nodes as usual, with ``subprocess`` or trio. This plugin makes
``subprocess.Popen`` ask a fork server if the command is one of ``FORKED_COMMANDS``. The test
process adopts the node, so signals, pipes and exit statuses work as for any child. Adoption needs
Linux; elsewhere, every node is a new interpreter.

A forked node has the server's command line in ``/proc``, and has imported more than it needs. If
that matters to a test, give it the mark ``unforked``. The manual's pages and the examples start
their nodes from other processes, so they always get new interpreters.
"""

import ctypes
import inspect
import json
import os
import socket
import subprocess
import sys
import threading
from collections import deque
from contextlib import contextmanager
from pathlib import Path

import pytest

FORKED_COMMANDS = (
    ("paxos.cli", "serve"),
    ("paxos.cli", "edge"),
    ("jepsen_like.live.node",),
    ("tests.archive.node_program",),
    ("tests.formation.node",),
)
"""How the words after ``python -m`` begin."""

SERVERS_PER_ENVIRONMENT = 3
"""Forks share their server's hash seed. Replicas must not, or set order would agree by luck."""

ENVIRONMENTS_MAX = 3
"""Each server holds a node's memory, so only the most recent environments keep theirs."""

STARTUP_VARIABLES = ("PYTHON", "LANG", "LC_", "TZ")
"""Prefixes of what an interpreter reads only once. ``PYTHONPATH`` selects a recorded release."""

PR_SET_CHILD_SUBREAPER = 36

_execute_child = subprocess.Popen._execute_child
_SIGNATURE = inspect.signature(_execute_child)
_PIPE_ENDS = ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")


class ForkServer:
    """One server process."""

    def __init__(self, environment):
        self._socket, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        script = Path(__file__).with_name("fork_server.py")
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, script, str(theirs.fileno())],
                env=environment,
                pass_fds=[theirs.fileno()],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
            )

    def fork(self, request, streams):
        """Start a node with these three standard streams, and return its process ID."""
        with _adopting_orphans():
            socket.send_fds(self._socket, [json.dumps(request).encode()], streams)
            pid = int(self._socket.recv(32) or 0)
        if not pid:
            raise ChildProcessError(f"the fork server could not start {request['args']}")
        return pid

    def close(self):
        self._socket.close()
        self._process.kill()
        self._process.wait()


class ForkServers:
    """The servers of this test process, which start on demand."""

    def __init__(self):
        self.enabled = True
        self._lock = threading.Lock()  # trio starts processes in threads
        self._by_variables = {}  # the most recently used last

    def execute_child(self, *arguments):
        """Replace ``Popen._execute_child``, which starts the process after the pipes are made."""
        call = _SIGNATURE.bind(*arguments).arguments
        if not (self.enabled and _can_fork(call)):
            return _execute_child(*arguments)
        environment = os.environ if call["env"] is None else call["env"]
        request = {
            "args": [os.fspath(word) for word in call["args"][2:]],
            "cwd": os.path.abspath(call["cwd"] or "."),
            "env": {name: os.fspath(value) for name, value in environment.items()},
            "start_new_session": call["start_new_session"],
            "process_group": call["process_group"],
        }
        ends = [call[name] for name in ("p2cread", "c2pwrite", "errwrite")]
        streams = [inherited if end == -1 else end for inherited, end in enumerate(ends)]
        process = call["self"]
        with self._lock:
            process.pid = self._next_server(request["env"]).fork(request, streams)
        process._child_created = True
        process._close_pipe_fds(*(call[name] for name in _PIPE_ENDS))

    def close(self):
        while self._by_variables:
            self._close_oldest()

    def _next_server(self, environment):
        variables = frozenset(
            item for item in environment.items() if item[0].startswith(STARTUP_VARIABLES)
        )
        servers = self._by_variables.pop(variables, deque())
        self._by_variables[variables] = servers
        if len(self._by_variables) > ENVIRONMENTS_MAX:
            self._close_oldest()
        is_complete = len(servers) == SERVERS_PER_ENVIRONMENT
        servers.append(servers.popleft() if is_complete else ForkServer(dict(variables)))
        return servers[-1]

    def _close_oldest(self):
        for server in self._by_variables.pop(next(iter(self._by_variables))):
            server.close()


def _can_fork(call):
    if call["shell"] or call["preexec_fn"] or call["pass_fds"] or call["executable"]:
        return False
    if call["umask"] != -1 or any(call[name] is not None for name in ("uid", "gid", "gids")):
        return False
    words = tuple(call["args"]) if isinstance(call["args"], list | tuple) else ()
    starts = [(sys.executable, "-m", *command) for command in FORKED_COMMANDS]
    return any(words[: len(start)] == start for start in starts)


@contextmanager
def _adopting_orphans():
    """Adopt only briefly: tests check that other orphans go away, and ours would stay zombies."""
    prctl = ctypes.CDLL(None).prctl
    assert prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) == 0
    try:
        yield
    finally:
        prctl(PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)


_servers = ForkServers()


@pytest.fixture(scope="session", autouse=True)
def fork_servers():
    with pytest.MonkeyPatch.context() as patch:
        if sys.platform == "linux":
            patch.setattr(
                subprocess.Popen, "_execute_child", lambda *given: _servers.execute_child(*given)
            )
        yield
    _servers.close()


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    _servers.enabled = item.get_closest_marker("unforked") is None
