"""Short tracebacks for the errors with which the library refuses to start.

Such an error's message has the cause and the fix. The hundred lines of our own frames above it
would only push it, and the frames of the program, off the screen.
"""

from __future__ import annotations

import sys
from types import TracebackType

from paxos.core.errors import InvariantBroken, PaxosError

_LIBRARY_PACKAGES = frozenset(
    {"paxos", "statemachines", "transports", "trio", "outcome", *sys.stdlib_module_names}
)

_CAUSES_MAX = 10  # user code can make the chain a cycle


class ShortRefusals:
    """A context that removes the library's frames from a deliberate error that leaves it.

    The error keeps its class and its cause. A cause keeps the application's frames, such as those
    of a migration that raised. A broken invariant is a bug of ours, so it keeps all frames.
    """

    def __enter__(self) -> None:
        pass

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if not isinstance(error, PaxosError) or isinstance(error, InvariantBroken):
            return
        for _ in range(_CAUSES_MAX):
            error.__traceback__ = _application_frames(error.__traceback__)
            error.__suppress_context__ = True
            if (error := error.__cause__) is None:
                break


def _application_frames(entry: TracebackType | None) -> TracebackType | None:
    """Return a traceback with only the frames of the application."""
    kept = []
    while entry is not None:
        package = str(entry.tb_frame.f_globals.get("__name__")).partition(".")[0]
        if package not in _LIBRARY_PACKAGES:
            kept.append(entry)
        entry = entry.tb_next
    for each in reversed(kept):
        entry = TracebackType(entry, each.tb_frame, each.tb_lasti, each.tb_lineno)
    return entry
