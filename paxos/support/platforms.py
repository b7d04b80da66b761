"""Checks for environments in which the library cannot run, with an error that names the cause."""

from __future__ import annotations

import logging
import select
import selectors
import sys
from functools import cache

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
    if _awaits_uwsgi_fork():
        _report_uwsgi_fork()
    check_operating_system()


def check_operating_system() -> None:
    """Raise ``PlatformUnsupported`` on Windows, and on any other system without epoll or kqueue."""
    # The poller waits on the selector's own descriptor, which only epoll and kqueue have.
    if sys.platform == "win32" or not hasattr(selectors.DefaultSelector, "fileno"):
        raise PlatformUnsupported(
            "paxos needs epoll or kqueue, so it runs on Linux and macOS. On Windows, use WSL or a"
            " container"
        )


def _awaits_uwsgi_fork() -> bool:
    """Whether uWSGI will fork this process without the GIL, which one of our threads may hold."""
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi is None or not hasattr(uwsgi, "worker_id"):
        return False
    return uwsgi.worker_id() == 0 and not uwsgi.opt.get("py-call-uwsgi-fork-hooks")


@cache
def _report_uwsgi_fork() -> None:
    # Not an exception, because such a program often works.
    logging.getLogger("paxos").error(
        "uWSGI forks its workers after multipaxos has started a thread, so they can hang: start"
        " uWSGI with --lazy-apps or --py-call-uwsgi-fork-hooks"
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
