"""The origin of a task function, which tells functions of the same name apart.

A task's kind is only its function's name, so that queued tasks survive when the function moves to
another module. A worker therefore decides whether its function is the one that was submitted: it
is if the module is the same, or if the code is the same and has left the submitter's module.
"""

from __future__ import annotations

import dis
import inspect
import re
import sys
import zlib
from collections.abc import Callable
from functools import lru_cache
from pathlib import Path
from types import CodeType
from typing import Any, NamedTuple


class Origin(NamedTuple):
    """The module that defines a function, and a checksum of the names and constants in its code."""

    module: str
    checksum: int


def find_origin(function: Callable[..., Any]) -> Origin | None:
    """Return a function's origin, or None for a stub, which stands for any function of its name."""
    function = inspect.unwrap(function)
    code = getattr(function, "__code__", None)
    if code is None:
        return None
    constants = [
        c for c in code.co_consts if c not in (None, function.__doc__) and type(c) is not CodeType
    ]
    uses_variables = any("FAST" in each.opname for each in dis.get_instructions(code))
    if code.co_names == ("NotImplementedError",) or not (
        code.co_names or constants or uses_variables or code.co_freevars
    ):
        return None
    # The order of a frozenset depends on the process.
    texts = [sorted(map(repr, c)) if type(c) is frozenset else repr(c) for c in constants]
    return Origin(
        _import_name(function.__module__), zlib.crc32(ascii((code.co_names, texts)).encode())
    )


def _import_name(name: str) -> str:
    """Return the name under which a worker imports a module that may be running as a script."""
    if name not in ("__main__", "__mp_main__"):
        return name
    module = sys.modules.get(name)
    spec = getattr(module, "__spec__", None)
    return Path(getattr(module, "__file__", name)).stem if spec is None else str(spec.name)


@lru_cache(maxsize=1024)
def is_same_function(name: str, submitted: Origin, own: Origin) -> bool:
    """Return whether a worker's function called ``name`` is the one that was submitted."""
    if submitted.module == own.module:
        return True
    return submitted.checksum == own.checksum and not _is_defined_in(
        submitted.module, name, own.module
    )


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
