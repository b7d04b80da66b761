"""Detection of exceptions that come from a signal, such as Ctrl-C, and not from the running code.

Python runs signal handlers in the main thread, in the middle of any function. If a node runs in
that thread, a handler's ``KeyboardInterrupt`` or ``SystemExit`` can come out of a state machine. It
reaches only that replica, so it must not become a command's result. A state machine that raises the
same class itself does so on every replica. Only the traceback tells the two apart.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise
from opcode import opmap
from types import FrameType, TracebackType

_RAISE_OPCODE = opmap["RAISE_VARARGS"]

EXCEPTION_CHAIN_MAX = 100
"""How many chained exceptions are searched. User code can make the chain a cycle."""


def find_interrupt(error: BaseException) -> BaseException | None:
    """Return the signal's exception if ``error`` is one, or if user code replaced one with it."""
    for _ in range(EXCEPTION_CHAIN_MAX):
        if _is_from_signal(error):
            return error
        context = error.__context__
        if context is None or context.__traceback__ is None:
            break
        # The context may also be an earlier Ctrl-C that the host is handling around the node.
        handler_frame = context.__traceback__.tb_frame
        if all(
            entry.tb_frame is not handler_frame for entry in _walk_traceback(error.__traceback__)
        ):
            break
        error = context
    return None


def _is_from_signal(error: BaseException) -> bool:
    if isinstance(error, Exception) or error.__traceback__ is None:
        return False
    entries = list(_walk_traceback(error.__traceback__))
    last = entries[-1]
    # The default handler is written in C, so it raises at an instruction that is not a ``raise``.
    if (
        type(error) is KeyboardInterrupt
        and last.tb_frame.f_code.co_code[last.tb_lasti] != _RAISE_OPCODE
    ):
        return True
    return any(_is_signal_handler(entry.tb_frame) for entry in entries[1:])


def _walk_traceback(entry: TracebackType | None) -> Iterator[TracebackType]:
    while entry is not None:
        yield entry
        entry = entry.tb_next


def _is_signal_handler(frame: FrameType) -> bool:
    """Whether a function was called with a number and the frame that it interrupted."""
    values: list[object] = []
    for value in frame.f_locals.values():
        values += value if type(value) is tuple else [value]  # a tuple may be ``*args``
    return any(
        type(number) is int and type(value) is FrameType and value is frame.f_back
        for number, value in pairwise(values)
    )
