"""A subscriptable ``click.ParamType`` that works with all supported versions of click.

``ParamType`` is generic from click 8.4 on. This shim lets ``ParamType[range]`` also run on older
versions.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

if TYPE_CHECKING:
    from click import ParamType
else:

    class ParamType(click.ParamType):
        """A parameter type that accepts a type argument and ignores it."""

        def __class_getitem__(cls, item: Any) -> type[click.ParamType]:
            """Return the class unchanged; only type checkers use the type argument."""
            return cls


__all__ = ["ParamType"]
