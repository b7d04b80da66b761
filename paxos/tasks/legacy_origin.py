"""The origin of a stored call that identifies its function by a checksum. It is only ever read.

Such a call follows its function to another module without an explicit kind. It relies on that for
as long as it is stored, which for a schedule is indefinitely.
"""

from __future__ import annotations

import inspect
import re
import sys
import zlib
from collections.abc import Callable
from functools import lru_cache
from pathlib import Path
from types import CodeType
from typing import Any, NamedTuple


class LegacyOrigin(NamedTuple):
    """The module that defined a function, and a checksum of the names and constants in its code."""

    module: str
    checksum: int


@lru_cache(maxsize=1024)
def has_moved(origin: LegacyOrigin, function: Callable[..., Any]) -> bool:
    """Return whether ``function`` has the code of a function that has left ``origin.module``."""
    name = function.__name__
    function = inspect.unwrap(function)
    return origin.checksum == _checksum(function) and not _is_defined_in(
        origin.module, name, function.__module__
    )


def _checksum(function: Callable[..., Any]) -> int | None:
    if (code := getattr(function, "__code__", None)) is None:
        return None
    constants = [
        c for c in code.co_consts if c not in (None, function.__doc__) and type(c) is not CodeType
    ]
    # The order of a frozenset depends on the process.
    texts = [sorted(map(repr, c)) if type(c) is frozenset else repr(c) for c in constants]
    return zlib.crc32(ascii((code.co_names, texts)).encode())


def _is_defined_in(module: str, name: str, own_module: str) -> bool:
    """Search a module's source, because importing it would run code that a submitter has named."""
    if not all(part.isidentifier() for part in module.split(".")):
        return False
    own_file = Path(getattr(sys.modules.get(own_module), "__file__", None) or "")
    definition = re.compile(rb"^\s*(async )?def %b\b" % re.escape(name.encode()), re.MULTILINE)
    for directory in sys.path:
        base = Path(directory, *module.split("."))
        for path in (base.with_suffix(".py"), base / "__init__.py"):
            if path.is_file():
                return path.resolve() != own_file.resolve() and bool(
                    definition.search(path.read_bytes())
                )
    return False
