"""A logger that passes on only the first execution of a command; see ``proposal_tracker``.

It logs on the leader alone, because a follower cannot tell a new command from one that it is
catching up on. A callback after the command could update metrics too, but it could also change the
state on one replica.
"""

from __future__ import annotations

import logging
import traceback
from collections.abc import MutableMapping
from contextlib import suppress
from contextvars import copy_context
from typing import Any

from paxos.runtime.user_code.proposal_tracker import is_repeated_execution
from statemachines.typed.interface import CURRENT_CALL

_SCALARS = frozenset({str, bytes, int, float, bool, type(None)})


class CommandLogger(logging.LoggerAdapter[logging.Logger]):
    """A logger for commands and timers, which logs at most once in the whole cluster.

    It passes a record on only on the leader that has proposed the command. It drops those of
    followers, restarts, catch-up, restores and trial runs. Elsewhere, as in a query or a request
    handler, it passes on every record. None of its methods tells the caller which is the case,
    and none raises: an error in a call or a handler is printed to standard error.

    In a call's ``extra``, anything but numbers and text becomes its ``repr``. When a command
    crashes, that leader logs the traceback as an error, and any other run logs at most a warning.

    Args:
        logger: The logger that gets the records. It is not changed.
    """

    def __init__(self, logger: logging.Logger) -> None:
        if not isinstance(logger, logging.Logger | logging.LoggerAdapter):
            raise TypeError(
                f"CommandLogger takes a standard logger, like logging.getLogger(__name__), not"
                f" {logger!r}"
            )
        super().__init__(logger)

    def process(
        self, msg: object, kwargs: MutableMapping[str, Any]
    ) -> tuple[object, MutableMapping[str, Any]]:
        """Keep the caller's ``extra``, which the base class would replace."""
        return msg, kwargs

    def log(self, level: int, msg: object, *args: object, **kwargs: Any) -> None:
        """Like ``logging.Logger.log``. The other methods, such as ``exception``, call this one."""
        try:
            # Formatting can change an object, such as a ``defaultdict``, so every replica does it.
            if not _SCALARS.issuperset(map(type, (msg, *args))):
                msg, args = logging.LogRecord("", level, "", 0, msg, args, None).getMessage(), ()
            if extra := kwargs.get("extra"):
                kwargs["extra"] = {
                    k: v if type(v) in _SCALARS else repr(v) for k, v in extra.items()
                }
            if self.isEnabledFor(level) and not is_repeated_execution():
                kwargs["stacklevel"] = kwargs.get("stacklevel", 1) + 1  # the caller, not this line
                # A handler may inspect the command's variables, and must not be able to fail it.
                context = copy_context()
                context.run(CURRENT_CALL.set, None)
                context.run(super().log, level, msg, *args, **kwargs)
        except MemoryError:
            raise
        except Exception:  # noqa: BLE001 - it would fail the command on this replica alone
            with suppress(OSError, ValueError, RecursionError):  # a closed stream, or no stack
                traceback.print_exc()  # as a handler reports its own errors
