"""A msgpack Packer for each thread: to make one for each message costs as much as to use it.

Threads cannot share one, not even the compiled one. While it packs, a garbage collection may run
Python code, which lets another thread in: then both get parts of the other's bytes.
"""

from __future__ import annotations

import threading
from collections.abc import Callable

from msgpack import Packer


class _Packers(threading.local):
    def __init__(self) -> None:
        self.pack: Callable[[object], bytes] = Packer().pack


packer = _Packers()
"""Call ``packer.pack`` where it is needed, and keep it nowhere."""
