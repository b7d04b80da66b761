"""Lists the imports in a syntax tree."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from typing import NamedTuple

from tests.architecture.sources import is_type_checking


class Import(NamedTuple):
    """What is imported, where, and whether for the type checker alone."""

    name: str
    node: ast.stmt
    typing_only: bool


def imports(tree: ast.AST, *, typing_only: bool = False) -> Iterator[Import]:
    """Yield every import; ``from a import b`` as ``a.b``, since b may be a module."""
    for node in ast.iter_child_nodes(tree):
        if isinstance(node, ast.Import):
            yield from (Import(each.name, node, typing_only) for each in node.names)
        elif isinstance(node, ast.ImportFrom):
            names = (f"{node.module}.{each.name}" for each in node.names)
            yield from (Import(name, node, typing_only) for name in names)
        else:
            yield from imports(node, typing_only=typing_only or is_type_checking(node))
