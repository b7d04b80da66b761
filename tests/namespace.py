"""A private network for each pytest-xdist worker.

A port looks free between the moment that a test chooses it and the moment that a server binds it,
and some programs insist on a fixed port. In its own network namespace, a worker has a loopback
device to itself, so no other worker or program can take a port, and no test can reach the internet.

Run as a script, this file enters a new namespace and then becomes Python with the same arguments.
Where the system has no namespaces or forbids them, workers share the machine's network, and
``free_base_port`` gives each a range of its own.
"""

import ctypes
import fcntl
import os
import shlex
import socket
import struct
import subprocess
import sys
from functools import cache
from pathlib import Path

CLONE_NEWUSER = 0x10000000
CLONE_NEWNET = 0x40000000
SIOCSIFFLAGS = 0x8914
IFF_UP = 0x1

ISOLATED_PYTHON = [sys.executable, "-P", __file__]


@cache
def why_unavailable():
    """Return why this system gives us no network namespace, or None if it does."""
    if sys.platform != "linux":
        return "it needs Linux"
    probe = subprocess.run([*ISOLATED_PYTHON, "-c", "pass"], capture_output=True, text=True)
    return probe.stderr.strip().rpartition("\n")[2] if probe.returncode else None


def pytest_report_header(config):
    if not config.getoption("numprocesses", None):
        return None
    if reason := why_unavailable():
        return f"network: shared by the workers, with a port range for each ({reason})"
    return "network: a namespace for each worker"


class XdistHooks:
    """Hooks that exist only if pytest-xdist is installed."""

    def pytest_xdist_setupnodes(self, specs):
        if why_unavailable() is None:
            for spec in specs:
                spec.python = shlex.join(ISOLATED_PYTHON)


def pytest_configure(config):
    if config.pluginmanager.hasplugin("xdist"):
        config.pluginmanager.register(XdistHooks())


def _enter_namespace():
    user, group = os.getuid(), os.getgid()
    # Only root may create a network namespace alone. Others need a user namespace as well, which
    # a process with threads cannot create: that is why this happens before the worker starts.
    flags = CLONE_NEWNET if user == 0 else CLONE_NEWNET | CLONE_NEWUSER
    if ctypes.CDLL(None, use_errno=True).unshare(flags):
        raise OSError(ctypes.get_errno(), f"unshare: {os.strerror(ctypes.get_errno())}")
    if user != 0:
        # Keep the IDs, so that tests of file permissions do not run as a pretend root.
        Path("/proc/self/setgroups").write_text("deny")
        Path("/proc/self/uid_map").write_text(f"{user} {user} 1")
        Path("/proc/self/gid_map").write_text(f"{group} {group} 1")
    with socket.socket() as any_socket:
        fcntl.ioctl(any_socket, SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", IFF_UP))


if __name__ == "__main__":
    _enter_namespace()
    os.execv(sys.executable, [sys.executable, *sys.argv[1:]])
