"""Defines a function from lines of source, for code that is specific to one annotation."""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from types import CodeType
from typing import Any


class FunctionSource:
    """The source of a function, and the objects that it refers to.

    Args:
        name: The function's name.
        parameters: Its parameter list.
        subject: What it converts. Tracebacks and profiles show this.
        names: Objects that the source uses by name.
    """

    def __init__(self, name: str, parameters: str, subject: str, **names: Any) -> None:
        self._name = name
        self._file = f"<{name} {subject}>"
        self._globals = names
        self._lines = [f"def {name}({parameters}):"]

    def refer_to(self, value: object) -> str:
        """Return a name for an object. No value of the user's is ever a part of the source."""
        name = f"g{len(self._globals)}"
        self._globals[name] = value
        return name

    def add(self, *lines: str, depth: int = 1) -> None:
        """Append lines at an indentation depth."""
        self._lines += ["    " * depth + line for line in lines]

    def define(self) -> Callable[..., Any]:
        """Return the function."""
        exec(_compile("\n".join(self._lines), self._file), self._globals)  # noqa: S102
        function: Callable[..., Any] = self._globals.pop(self._name)  # avoids a reference cycle
        return function


@lru_cache(4096)
def _compile(source: str, file: str) -> CodeType:
    """Compile a source once. A class has several serializers, and a test has many machines."""
    return compile(source, file, "exec")
