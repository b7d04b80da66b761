"""The proof that code only looks into a constant, as in ``RATES[country]["food"]``.

Like ``sharing``, it has a list of what is allowed. A mutable part that goes anywhere else, such as
into a record, a library or a result, *escapes*: it may be changed there.
"""

from __future__ import annotations

import ast
import builtins
import copy
import dataclasses
import json
import logging
from collections.abc import Iterable, Iterator, Sequence
from inspect import getattr_static
from itertools import count
from logging import Logger
from types import FunctionType, ModuleType
from typing import Any, NamedTuple

from statemachines.common.code_walk import closure_of, codes_of
from statemachines.typed.checks.set_order import parse_function
from statemachines.typed.values.encoding import SCALARS
from statemachines.typed.values.names import is_record
from statemachines.typed.values.records import field_values

ITEMS_MAX = 20_000
"""The check runs in the event loop, so a larger table counts as shared. So does a cyclic one."""

_MUTABLE_TYPES = frozenset({dict, list, set})
_CONTAINER_TYPES = _MUTABLE_TYPES | {tuple}
_READING_FUNCTIONS = (
    *(len, bool, str, repr, print, any, all, isinstance, str.join, str.format),
    *(copy.deepcopy, dataclasses.asdict, json.dumps),
    *(logging.debug, logging.info, logging.warning, logging.error),
    *(Logger.debug, Logger.info, Logger.warning, Logger.error),
)
_COPYING_FUNCTIONS = (dict, list, set, frozenset, tuple, sorted, enumerate, sum, min, max)
"""Their result holds at most the items of their only positional argument."""

_VARIABLES_MAX = 24
"""A use is followed through this many variables and parameters. That also ends a recursion."""


class Use(NamedTuple):
    """One place in which a function loads a value.

    Attributes:
        value: Any value.
        function: The function.
        name: The variable or attribute.
        span: The first and last line, and the first and last column, of that expression.
    """

    value: Any
    function: FunctionType
    name: str
    span: object


def find_escapes(use: Use, methods: Sequence[FunctionType] = ()) -> Iterable[Any]:
    """Return the outermost parts of a value that escape. ``self`` may have any of ``methods``."""
    value, function, name, span = use
    flow = _Flow(function, methods, count())
    # If a deployment has replaced the source file, the position no longer matches.
    node = flow.find(name, span)
    return flow.from_expression(node, [value]) if node else [value]


def find_read_values(use: Use) -> list[Any] | None:
    """Return the innermost values of a nested table, if this use only reads. Otherwise None."""
    if type(use.value) not in _CONTAINER_TYPES or len(use.value) > ITEMS_MAX:
        return None
    parts = [use.value]
    for each in parts:
        if type(each) in _CONTAINER_TYPES:
            parts += _items_of([each])
        if len(parts) > ITEMS_MAX:
            return None
    if not _holds_container(use.value) or any(map(_holds_container, find_escapes(use))):
        return None
    return [each for each in parts if type(each) not in _CONTAINER_TYPES]


class _Flow:
    """Follows values through one function, whatever the scope. The methods yield what escapes."""

    def __init__(
        self, function: FunctionType, methods: Sequence[FunctionType], steps: Iterator[int]
    ) -> None:
        self._function = function
        self._methods = methods
        self._steps = steps
        tree = None if function.__code__.co_name == "<lambda>" else parse_function(function)
        nodes = ast.walk(tree) if tree else ()
        self._parents = {child: node for node in nodes for child in ast.iter_child_nodes(node)}

    def find(self, name: str, span: object) -> ast.expr | None:
        for node in self._parents:
            match node:
                case ast.Name(found) | ast.Attribute(_, found) if found == name:
                    if span == (node.lineno, node.end_lineno, node.col_offset, node.end_col_offset):
                        return node
        return None

    def from_expression(self, node: ast.AST, values: Iterable[Any]) -> Iterator[Any]:
        """Follow an expression, which gives one of ``values``."""
        tables, records = [], []
        for each in values:
            if type(each) in _CONTAINER_TYPES:
                tables.append(each)
            elif type(each) not in SCALARS:
                if is_record(type(each)) and not issubclass(type(each), tuple):
                    records.append(each)
                else:  # even a lookup can change it, as in a ``defaultdict``
                    yield each
        if not (values := tables + records):
            return
        match parent := self._parents[node]:
            case ast.Assign([target], value) | ast.AnnAssign(target, _, value) if value is node:
                yield from self._from_target(target, values)
            case ast.BoolOp() | ast.IfExp():
                yield from self.from_expression(parent, values)
            case (
                ast.Compare()
                | ast.If()
                | ast.Assert()
                | ast.UnaryOp(ast.Not())
                | ast.FormattedValue()
            ):
                pass
            case ast.Call(_, arguments) if node in arguments:
                yield from self._from_argument(parent, arguments.index(node), values)
            case ast.keyword(str(name)) if isinstance(call := self._parents[parent], ast.Call):
                yield from self._from_argument(call, name, values)
            case ast.Attribute(_, _, ast.Load()):
                yield from self._from_field(parent, records)
                yield from self._from_method(parent, tables)
            case _:
                yield from records
                yield from self._from_table(node, tables)

    def _from_table(self, node: ast.AST, tables: list[Any]) -> Iterable[Any]:
        match parent := self._parents[node]:
            case ast.Subscript(owner, key, ast.Load()) if owner is node:
                is_slice = isinstance(key, ast.Slice)
                return self.from_expression(parent, tables if is_slice else _look_up(tables, key))
            case ast.For(target, items) | ast.comprehension(target, items) if items is node:
                return self._from_target(target, [i for each in tables for i in tuple(each)])
            case ast.Starred() | ast.BinOp() | ast.keyword(None):
                return _items_of(tables)
            case ast.Dict(keys, items) if node in items and keys[items.index(node)] is None:
                return _items_of(tables)  # ``{**table}``
        return tables

    def _from_field(self, node: ast.Attribute, records: list[Any]) -> Iterator[Any]:
        rows = [(each, field_values(each)) for each in records]
        yield from self.from_expression(node, [row.get(node.attr) for _, row in rows])
        for cls in dict.fromkeys(type(each) for each, row in rows if node.attr not in row):
            member = getattr_static(cls, node.attr, None)
            method = member.fget if type(member) is property else member
            yield from self._from_parameter(method, 0, [r for r in records if type(r) is cls])

    def _from_method(self, node: ast.Attribute, tables: list[Any]) -> Iterable[Any]:
        call = self._parents[node]
        if not isinstance(call, ast.Call) or call.func is not node:
            return tables
        if node.attr == "get" and call.args:
            return self.from_expression(call, _look_up(tables, call.args[0]))
        if node.attr in ("keys", "values", "items"):
            views = [tuple(getattr(each, node.attr)()) for each in tables if type(each) is dict]
            return self.from_expression(call, views)
        if node.attr == "copy":
            return _items_of(tables)
        return () if node.attr in ("index", "count") else tables

    def _from_argument(self, call: Any, key: int | str, values: list[Any]) -> Iterable[Any]:
        """Follow the argument with this index or keyword."""
        called = self._resolve(call.func)
        if any(called is each for each in _READING_FUNCTIONS):
            return ()
        if (key, len(call.args)) == (0, 1) and any(called is each for each in _COPYING_FUNCTIONS):
            return _items_of(values)
        if any(isinstance(each, ast.Starred) for each in call.args):
            return values
        name = getattr(call.func, "attr", "")
        if not name or type(self._resolve(call.func.value)) is ModuleType:
            return self._from_parameter(called, key, values)
        methods = [each for each in self._methods if each.__name__ == name]
        if (name, key) == ("get", 1) and self._methods and not methods:
            return self.from_expression(call, values)  # the default of a dictionary
        receivers = {each.__code__.co_varnames[:1] for each in methods}
        if getattr(call.func.value, "id", "") == "self" and receivers == {("self",)}:
            key = key + 1 if isinstance(key, int) else key
            return [v for each in methods for v in self._from_parameter(each, key, values)]
        return values

    def _resolve(self, node: ast.expr) -> Any:
        """Return the value of a name such as ``json.dumps``, or None if it is not known."""
        if isinstance(node, ast.Constant):
            return node.value
        if isinstance(node, ast.Attribute):
            return getattr_static(self._resolve(node.value), node.attr, None)
        name, function = getattr(node, "id", ""), self._function
        if any(name in each.co_varnames + each.co_cellvars for each in codes_of(function)):
            return None
        scopes = closure_of(function), function.__globals__, vars(builtins)
        return next((each[name] for each in scopes if name in each), None)

    def _from_parameter(self, function: Any, key: int | str, values: list[Any]) -> Iterable[Any]:
        if type(function) is not FunctionType:
            return values
        code = function.__code__
        names = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
        name = names[key] if isinstance(key, int) and key < code.co_argcount else str(key)
        if name not in names:
            return values
        return _Flow(function, self._methods, self._steps)._from_target(ast.Name(name), values)

    def _from_target(self, target: ast.expr, values: list[Any]) -> Iterator[Any]:
        match target:
            case ast.Tuple(parts) if all(
                type(each) in (list, tuple) and len(each) == len(parts) for each in values
            ):
                for n, part in enumerate(parts):
                    yield from self._from_target(part, [each[n] for each in values])
            case ast.Name() if self._can_follow_variable():
                for node in self._loads_of(target):
                    yield from self.from_expression(node, values)
            case _:
                yield from values

    def _can_follow_variable(self) -> bool:
        is_visible = {"super", "locals"}.isdisjoint(self._function.__code__.co_names)
        return is_visible and bool(self._parents) and next(self._steps) < _VARIABLES_MAX

    def _loads_of(self, target: ast.Name) -> list[ast.Name]:
        """Return the uses of a variable, but those after its block has assigned it again."""
        statement = self._parents.get(target)
        block = getattr(statement and self._parents.get(statement), "body", [])
        later = iter(block[block.index(statement) + 1 :] if statement in block else ())
        for each in later:
            if isinstance(each, ast.Assign) and getattr(each.targets[0], "id", "") == target.id:
                break
        replaced = {node for each in later for node in ast.walk(each)}
        return [
            node
            for node, parent in self._parents.items()
            if isinstance(node, ast.Name) and node.id == target.id and node not in replaced
            if isinstance(node.ctx, ast.Load) or isinstance(parent, ast.AugAssign)
        ]


def _holds_container(value: Any) -> bool:
    kind = type(value)
    return kind in _MUTABLE_TYPES or (kind is tuple and any(map(_holds_container, value)))


def _items_of(values: list[Any]) -> list[Any]:
    """Return the keys and items of containers, and other values as they are."""
    items: list[Any] = []
    for each in values:
        items += each if type(each) in _CONTAINER_TYPES else [each]
        items += each.values() if type(each) is dict else ()
    return items


def _look_up(tables: list[Any], key: ast.expr) -> list[Any]:
    """Return the values that a subscript may give."""
    values: list[Any] = []
    for each in tables:
        if type(each) is not dict:
            values += each
        else:
            values += [each.get(key.value)] if isinstance(key, ast.Constant) else each.values()
    return values
