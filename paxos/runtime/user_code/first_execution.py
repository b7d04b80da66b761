"""Whether a running command is executed for the first time in its cluster, for logs alone.

A command runs on every replica, and again in each restart, catch-up, replay check and restore. Only
its run on the leader that has proposed it counts as the first. A command that is in flight during a
change of leader may thus have no first run, but none has two.

The answer differs between replicas, so it must never reach a state machine.
"""

from __future__ import annotations

import logging
import threading
import traceback
from collections.abc import MutableMapping
from contextlib import suppress
from contextvars import copy_context
from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

from paxos.core.ids import Slot
from paxos.core.serving.executor import applying_executors
from statemachines.typed.interface import CURRENT_CALL, is_trial_run

if TYPE_CHECKING:
    from paxos.core.replica import Replica

_SCALARS = frozenset({str, bytes, int, float, bool, type(None)})

_trackers: WeakValueDictionary[int, ProposalTracker] = WeakValueDictionary()
"""The tracker of each running node, by the ``id`` of its executor. Any other executor replays."""


class ProposalTracker:
    """Tells the slots that a node has filled with new commands from those that it has inherited.

    Create it after the log is replayed, and keep it for as long as the node runs.
    """

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._inherited_through: Slot = replica.learner.decided_through
        _trackers[id(replica.executor)] = self

    def on_campaign(self) -> None:
        """Exclude the slots that are decided already, of which some may not be applied yet."""
        self._inherited_through = self._replica.learner.decided_through

    def is_own(self, slot: Slot) -> bool:
        """Whether this node leads, and no earlier leader can have applied ``slot``."""
        proposer = self._replica.proposer
        return proposer.leading and slot > max(self._inherited_through, proposer.highest_reported)


def is_repeated_execution() -> bool:
    """Whether the caller is within a command or timer, and this is not its first run."""
    if is_trial_run():
        return True
    if (executor := applying_executors.get(threading.get_ident())) is None:
        return False
    tracker = _trackers.get(id(executor))
    return tracker is None or not tracker.is_own(executor.applied_through)


class CommandLogger(logging.LoggerAdapter[logging.Logger]):
    """A logger for commands and timers, which logs at most once in the whole cluster.

    It passes a record on only on the leader that has proposed the command. It drops those of
    followers, restarts, catch-up, restores and trial runs. Elsewhere, as in a query or a request
    handler, it passes on every record. None of its methods tells the caller which is the case,
    and none raises: an error in a call or a handler is printed to standard error.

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
