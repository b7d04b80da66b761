"""The report of an embedded node's failure, and the exit of its process."""

from __future__ import annotations

import logging
import os
import sys
import threading
import traceback
from collections.abc import Callable
from typing import TYPE_CHECKING, NoReturn

from paxos.logging.escape import escape_multiline
from paxos.logging.setup import logger

if TYPE_CHECKING:
    from paxos.embedding.shared import SharedNode
    from paxos.runtime.node import Node

EXIT_TIMEOUT_S = 2.0
"""How long the exit waits for standard error, and again for the log. Either may be blocked."""

_STDERR_FD = 2


def report_failure(node: Node | SharedNode, error: BaseException, *, must_exit: bool) -> None:
    """Pass a node's error to its client, and log it in case the program makes no further call."""
    node.client._record_node_failure(node.id, error)
    why = f"{type(error).__name__}: {error}"
    trace = "".join(traceback.format_exception(error)).rstrip()

    def log(**fields: str) -> None:
        logger(node=node.id).error(
            "node failed", code="node_failed", why=why, exception=trace, **fields
        )

    if must_exit:
        reason = f"node failed: node={node.id}, so exit_on_failure ends the process\n{trace}"
        _exit_process(reason, log)
    log(hint="restart the process; with open_node(exit_on_failure=True), it exits by itself")


def _exit_process(reason: str, log: Callable[[], None]) -> NoReturn:
    """Print the reason, write and flush the logs, and exit with status 1.

    ``sys.exit`` would end only the calling thread. SIGTERM can be ignored, and systemd treats it as
    a clean exit that needs no restart.
    """

    def print_reason() -> None:
        # The program's logging may drop or queue the event, and ``sys.stderr`` may lead there too.
        if sys.__stderr__ is not None:  # otherwise the number may belong to a data file
            os.write(_STDERR_FD, f"{escape_multiline(reason)}\n".encode(errors="replace"))

    def flush_logs() -> None:
        try:
            log()
            logging.shutdown()
        finally:
            for stream in filter(None, (sys.stderr, sys.stdout)):
                stream.flush()

    try:
        for step in (print_reason, flush_logs):
            thread = threading.Thread(target=step, name="paxos exit", daemon=True)
            try:
                thread.start()
            except RuntimeError, MemoryError:  # no memory is left for a thread
                step()
            else:
                thread.join(EXIT_TIMEOUT_S)
    finally:
        os._exit(1)
