"""The origin of a task function, which tells functions of the same name apart.

A task is identified by its module and name, or else by an explicit kind. Workers declare only
names, so a call carries its module, and the worker of another module's function declines it.
"""

from __future__ import annotations

import dis
import inspect
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from types import CodeType
from typing import Any, NamedTuple

from paxos.tasks.legacy_origin import LegacyOrigin


class Origin(NamedTuple):
    """The module that defines a function.

    Attributes:
        module: The name under which it was imported. For a script, that is its file's stem.
        directory: The name of the directory that contains it, or "" if it has no file.
    """

    module: str
    directory: str

    def is_same_module(self, other: Origin) -> bool:
        """Return whether two origins are one module, which may have two import names.

        ``app/jobs.py`` is ``jobs`` in a script and ``app.jobs`` in a worker. The directory tells it
        from ``sms.jobs``.
        """
        shorter, longer = sorted((self.module, other.module), key=len)
        return shorter == longer or (
            longer.endswith(f".{shorter}") and self.directory == other.directory
        )


def decode_origin(fields: Sequence[Any] | None) -> Origin | LegacyOrigin | None:
    """Return the origin that a task's details or an outbox's response holds, if any."""
    if fields is None:
        return None
    # Both are stored as pairs, so the type of the second field tells them apart.
    module, second = fields
    return LegacyOrigin(module, second) if type(second) is int else Origin(module, second)


def find_origin(function: Callable[..., Any]) -> Origin:
    """Return a function's origin."""
    name = inspect.unwrap(function).__module__
    module = sys.modules.get(name)
    path = Path(getattr(module, "__file__", None) or name)
    if name in ("__main__", "__mp_main__"):
        spec = getattr(module, "__spec__", None)
        name = path.stem if spec is None else spec.name
    return Origin(name, (path.parent if path.stem == "__init__" else path).parent.name)


def is_stub(function: Callable[..., Any]) -> bool:
    """Return whether a function only declares a signature, for a submitter that lacks the code."""
    function = inspect.unwrap(function)
    code = getattr(function, "__code__", None)
    if code is None or code.co_names == ("NotImplementedError",):
        return True
    return not (
        code.co_names
        or code.co_freevars
        or any(
            c not in (None, function.__doc__) and type(c) is not CodeType for c in code.co_consts
        )
        or any("FAST" in each.opname for each in dis.get_instructions(code))
    )
