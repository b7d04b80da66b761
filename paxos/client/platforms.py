"""Checks for environments in which the client cannot run, with an error that names the cause."""

from __future__ import annotations

import select
import selectors
import sys

from paxos.core.errors import ConfigurationInvalid


class PlatformUnsupported(ConfigurationInvalid):
    """The operating system or a monkey-patching library prevents the client from running."""


def check_platform() -> None:
    """Check that trio and the poller can wait for sockets in this process.

    Raises:
        PlatformUnsupported: They cannot.
    """
    if library := _detect_monkey_patching():
        raise PlatformUnsupported(
            f"multipaxos does not work under {library}'s monkey patching: its I/O needs a real"
            " thread and the unpatched select module. Use threads instead, such as gunicorn's"
            " --worker-class gthread or Celery's --pool threads"
        )
    # The poller waits on the selector's own descriptor, which only epoll and kqueue have.
    if sys.platform == "win32" or not hasattr(selectors.DefaultSelector, "fileno"):
        raise PlatformUnsupported(
            "paxos needs epoll or kqueue, so it runs on Linux and macOS. On Windows, use WSL or a"
            " container"
        )


def _detect_monkey_patching() -> str:
    """Return the library that has replaced threads or removed epoll and kqueue, or ""."""
    can_poll = hasattr(select, "epoll") or hasattr(select, "kqueue")
    gevent = sys.modules.get("gevent.monkey")
    if gevent is not None and (gevent.is_module_patched("threading") or not can_poll):
        return "gevent"
    eventlet = sys.modules.get("eventlet.patcher")
    if eventlet is not None and (eventlet.is_monkey_patched("thread") or not can_poll):
        return "eventlet"
    return ""
