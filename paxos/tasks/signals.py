"""The signals of a worker, and default handling for the processes that a task forks.

A fork inherits the worker's handlers. It would ignore ``terminate()``, and even pass the signal on
to the worker through the inherited wakeup descriptor.
"""

from __future__ import annotations

import os
import signal
import threading

STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)

CANCEL_SIGNAL = signal.SIGURG
"""Tells a child process to interrupt its task.

It is not SIGTERM, which a service manager sends to let tasks finish, nor one that applications use.
The programs that the task has started get it too, and ignore it by default.
"""


def reset_signals_after_fork() -> None:
    """Make later forks of this process handle ``STOP_SIGNALS`` as a new Python program does."""
    saved = threading.local()

    def block() -> None:  # a signal may arrive before the fork has reset its handlers
        saved.mask = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)

    def unblock() -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, saved.mask)

    def reset() -> None:
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        signal.signal(signal.SIGINT, signal.default_int_handler)
        unblock()

    os.register_at_fork(before=block, after_in_parent=unblock, after_in_child=reset)
