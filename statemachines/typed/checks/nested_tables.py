"""The check that a function only looks into a nested constant, as in ``RATES[country]["food"]``.

Like ``sharing``, it has a list of what is allowed. An inner container that goes anywhere else, such
as into a call or a result, may be changed there.
"""

from __future__ import annotations

import ast
from collections.abc import Iterable
from types import FunctionType
from typing import Any

from statemachines.typed.checks.set_order import parse_function

ITEMS_MAX = 20_000
"""The check runs in the event loop, so a larger table counts as shared. So does a cyclic one."""

_MUTABLE_TYPES = frozenset({dict, list, set})
_CONTAINER_TYPES = _MUTABLE_TYPES | {tuple}


def find_read_values(
    table: Any, function: FunctionType, name: str, span: object
) -> list[Any] | None:
    """Return the innermost values of a nested table, if one use of it only reads. Otherwise None.

    Args:
        table: Any value.
        function: The function that uses it.
        name: The variable or attribute through which it does.
        span: The first and last line, and the first and last column, of that expression.
    """
    if type(table) not in _CONTAINER_TYPES or len(table) > ITEMS_MAX:
        return None
    parts = [table]
    for each in parts:
        if type(each) in _CONTAINER_TYPES:
            parts += [*each, *each.values()] if type(each) is dict else each
        if len(parts) > ITEMS_MAX:
            return None
    if _MUTABLE_TYPES.isdisjoint(map(type, parts)) or not (tree := parse_function(function)):
        return None
    uses = _Uses(tree)
    # If a deployment has replaced the source file, the position no longer matches.
    if not (node := uses.find(name, span)) or not uses.only_read(node, [table]):
        return None
    return [each for each in parts if type(each) not in _CONTAINER_TYPES]


class _Uses:
    """The uses of expressions in one function. Scopes and the order of statements are ignored."""

    def __init__(self, tree: ast.FunctionDef) -> None:
        self._parents = {c: node for node in ast.walk(tree) for c in ast.iter_child_nodes(node)}
        self._open_variables: list[str] = []

    def find(self, name: str, span: object) -> ast.expr | None:
        for node in self._parents:
            match node:
                case ast.Name(found) | ast.Attribute(_, found) if found == name:
                    if span == (node.lineno, node.end_lineno, node.col_offset, node.end_col_offset):
                        return node
        return None

    def only_read(self, node: ast.AST, values: Iterable[Any]) -> bool:
        """Whether the code only reads an expression, which gives one of ``values``."""
        if not (tables := list(filter(_can_change, values))):
            return True
        match parent := self._parents[node]:
            case ast.Subscript(owner, key, ast.Load()) if owner is node:
                is_slice = isinstance(key, ast.Slice)
                return self.only_read(parent, tables if is_slice else _look_up(tables, key))
            case ast.Attribute(_, method):
                call = self._parents[parent]
                is_called = isinstance(call, ast.Call) and call.func is parent
                return is_called and self._method_only_reads(call, method, tables)
            case ast.For(target, items) | ast.comprehension(target, items) if items is node:
                return self._target_only_reads(target, [i for each in tables for i in each])
            case ast.Assign([target], value) | ast.AnnAssign(target, _, value) if value is node:
                return self._target_only_reads(target, tables)
            case ast.Call(ast.Name("len")) | ast.Compare() | ast.If() | ast.UnaryOp(ast.Not()):
                return True
        return False

    def _method_only_reads(self, call: Any, method: str, tables: list[Any]) -> bool:
        if method == "get" and call.args:
            return self.only_read(call, _look_up(tables, call.args[0]))
        if method in ("keys", "values", "items"):
            views = [tuple(getattr(each, method)()) for each in tables if type(each) is dict]
            return self.only_read(call, views)
        return method in ("index", "count")

    def _target_only_reads(self, target: ast.expr, values: list[Any]) -> bool:
        if not (tables := list(filter(_can_change, values))):
            return True
        if isinstance(target, ast.Tuple):
            rows = [list(each) for each in tables]
            return all(len(row) == len(target.elts) for row in rows) and all(
                self._target_only_reads(each, [row[n] for row in rows])
                for n, each in enumerate(target.elts)
            )
        if not isinstance(target, ast.Name) or target.id in self._open_variables:
            return False
        self._open_variables.append(target.id)
        is_read = all(
            self.only_read(node, tables)
            for node, parent in self._parents.items()
            if isinstance(node, ast.Name) and node.id == target.id
            if isinstance(node.ctx, ast.Load) or isinstance(parent, ast.AugAssign)
        )
        self._open_variables.pop()
        return is_read


def _can_change(value: Any) -> bool:
    return type(value) in _MUTABLE_TYPES or (type(value) is tuple and any(map(_can_change, value)))


def _look_up(tables: list[Any], key: ast.expr) -> list[Any]:
    """Return the values that a subscript may give."""
    values: list[Any] = []
    for each in tables:
        if type(each) is not dict:
            values += each
        else:
            values += [each.get(key.value)] if isinstance(key, ast.Constant) else each.values()
    return values
