"""The limit on one simulated run, so that a livelock or an endless loop cannot hang a sweep."""

from __future__ import annotations

import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager

CPU_LIMIT_PER_SEED_S = 120.0
"""A hundred times what a seed usually takes. CPU time does not depend on the machine's load."""


class _CpuLimitExceeded(BaseException):
    """Not an ``Exception``, which the simulator would report as the crash of a node."""


def _on_cpu_limit(*_: object) -> None:
    raise _CpuLimitExceeded


@contextmanager
def time_limit(profile: str, seed: int) -> Iterator[None]:
    """Raise ``TimeoutError`` if the block exceeds ``CPU_LIMIT_PER_SEED_S``. Main thread only."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    previous = signal.signal(signal.SIGVTALRM, _on_cpu_limit)
    signal.setitimer(signal.ITIMER_VIRTUAL, CPU_LIMIT_PER_SEED_S)
    try:
        yield
    except _CpuLimitExceeded as error:
        raise TimeoutError(
            f"seed {seed} did not end within {CPU_LIMIT_PER_SEED_S:g} s of CPU time; see why with"
            f" --profile {profile} --seeds {seed}:{seed + 1} --trace FILE"
        ) from error
    except Exception as error:
        error.add_note(f"repeat it with --profile {profile} --seeds {seed}:{seed + 1}")
        raise
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.signal(signal.SIGVTALRM, previous)
