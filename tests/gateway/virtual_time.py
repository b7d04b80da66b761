"""A decorator that runs an async test on virtual time."""

from __future__ import annotations

from functools import partial, wraps

import trio
from trio.testing import MockClock


def with_virtual_time(test):
    @wraps(test)
    def run(**arguments):
        trio.run(partial(test, **arguments), clock=MockClock(autojump_threshold=0))

    return run
