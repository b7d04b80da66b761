"""Measures cost in function calls, which do not vary between machines or runs."""

from __future__ import annotations

import gc
import sys
from types import FrameType


class CallCounter:
    """Counts Python and C function calls, except during garbage collection.

    Args:
        drivers: Files to exclude, together with the C calls that they make.

    Attributes:
        python: Python calls. Each resumption of a generator counts as one.
        c: The C calls that the interpreter reports to profilers.
    """

    def __init__(self, *drivers: str) -> None:
        self.python = 0
        self.c = 0
        self._drivers = frozenset((__file__, *drivers))

    @property
    def calls(self) -> int:
        """The sum of Python and C calls."""
        return self.python + self.c

    def __enter__(self) -> CallCounter:
        gc.disable()
        sys.setprofile(self._count)
        return self

    def __exit__(self, *_: object) -> None:
        sys.setprofile(None)
        gc.enable()

    def _count(self, frame: FrameType, event: str, _argument: object) -> None:
        # The frame is that of the function called, for a C function that of its caller.
        if event == "call":
            self.python += frame.f_code.co_filename not in self._drivers
        elif event == "c_call":
            self.c += frame.f_code.co_filename not in self._drivers
