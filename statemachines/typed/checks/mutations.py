"""The objects outside the state that a machine's code visibly changes, as in ``cart.append(x)``.

At run time, a command's change looks like that of another thread, so only the code can tell them
apart. This follows objects through variables, attributes, items and the user's own functions.
It reads source, so that every Python version gives the same answer, and it calls nothing.
"""

from __future__ import annotations

import ast
import linecache
from collections import deque
from copy import copy
from functools import lru_cache
from inspect import getattr_static
from types import FunctionType
from typing import Any

from statemachines.common.code_walk import closure_of
from statemachines.typed.values.encoding import SCALARS
from statemachines.typed.values.identity import identity
from statemachines.typed.values.sorted_map import SortedMap

_Definition = ast.FunctionDef | ast.Lambda
_Variables = dict[str, list[Any]]  # the objects that each may hold

_COLLECTIONS = (dict, SortedMap, list, deque, set, tuple)
_MUTATING_METHODS = (
    *("append", "appendleft", "extend", "extendleft", "insert", "add", "update", "setdefault"),
    *("pop", "popleft", "popitem", "remove", "discard", "clear", "sort", "reverse", "rotate"),
    *("subtract", "move_to_end", "difference_update", "intersection_update"),
    *("symmetric_difference_update", "__setitem__", "__delitem__"),
)
_MUTATING_FUNCTIONS = ("setattr", "delattr", "setitem", "delitem", "heap", "insort", "shuffle")
"""Prefixes of the standard functions that change their first argument."""

_COPYING_CALLS = ("copy", "values", "dict", "list", "tuple", "sorted", "reversed")
_CALL_DEPTH_MAX = 12


class MutationSearch:
    """Reads the source of functions now, because a deployment may replace the files later.

    Attributes:
        has_source: Whether all were found, except generated methods such as ``__init__``.
    """

    def __init__(self, functions: list[FunctionType], classes: list[type]) -> None:
        self._classes = classes
        self._definitions = {each: _find_definitions(each) for each in functions}
        self.has_source = all(
            found or each.__name__.startswith("__") for each, found in self._definitions.items()
        )
        self._changed: dict[int, Any] = {}
        # The arguments and results of the calls so far. The arguments keep their identities unique.
        self._calls: dict[object, tuple[_Variables, list[Any]]] = {}
        self._stack: list[FunctionType] = []

    def find_changed(self) -> dict[int, Any]:
        """Return the objects that the functions may change, by identity."""
        search = copy(self)  # a rehearsal may search in another thread
        search._changed, search._calls, search._stack = {}, {}, []
        for each in self._definitions:
            search._enter(each, [], {})
        return search._changed

    def _enter(
        self, function: FunctionType, given: list[list[Any]], named: _Variables
    ) -> list[Any]:
        code = function.__code__
        names = code.co_varnames[: code.co_argcount]
        arguments = dict(zip(names, given, strict=False)) | named
        key = (function, *((name, *map(identity, held)) for name, held in arguments.items()))
        if function in self._stack or len(self._stack) == _CALL_DEPTH_MAX:
            return []
        if key not in self._calls:
            known = closure_of(function) | (function.__kwdefaults__ or {})
            known |= zip(names[::-1], (function.__defaults__ or ())[::-1], strict=False)
            variables: _Variables = {n: [] for n in ("return", *code.co_varnames)}
            variables |= {name: [value] for name, value in known.items()} | arguments
            self._stack.append(function)
            for each in self._definitions[function]:
                for node in [ast.Return(each.body)] if isinstance(each, ast.Lambda) else each.body:
                    self._evaluate(node, variables)
            self._stack.pop()
            self._calls[key] = arguments, variables["return"]
        return self._calls[key][1]

    def _evaluate(self, node: ast.AST, variables: _Variables) -> list[Any]:
        """Return the known objects that an expression may give. A tuple stands for a new list."""
        match node:
            case ast.Name(name):
                return variables.get(name, _unique([self._stack[-1].__globals__.get(name)]))
            case ast.Attribute(owner) | ast.Subscript(owner):
                owners = self._evaluate(owner, variables)
                if not isinstance(node.ctx, ast.Load):
                    self._mark(owners)
                if isinstance(node, ast.Attribute):
                    owners = owners or self._classes  # it may be a class variable
                    return _unique([getattr_static(each, node.attr, None) for each in owners])
                items = _items(owners, node.slice)
                return _collect(items) if isinstance(node.slice, ast.Slice) else items
            case ast.Call():
                return _unique(self._call(node, variables))
            case ast.Assign() | ast.AnnAssign() | ast.NamedExpr() if node.value:
                values = self._evaluate(node.value, variables)
                for target in node.targets if isinstance(node, ast.Assign) else [node.target]:
                    self._assign(target, values, variables)
                return values
            case ast.AugAssign(target, _, value):
                self._evaluate(value, variables)
                self._mark(self._evaluate(target, variables))
            case ast.Return(result) if result:
                variables["return"] = self._evaluate(result, variables) + variables["return"]
            case ast.IfExp(test, body, other):
                self._evaluate(test, variables)
                return self._evaluate(body, variables) + self._evaluate(other, variables)
            case _:
                return self._evaluate_parts(node, variables)
        return []

    def _evaluate_parts(self, node: ast.AST, variables: _Variables) -> list[Any]:
        if isinstance(node, ast.For):
            self._assign(node.target, _items(self._evaluate(node.iter, variables)), variables)
        values: list[Any] = []
        for _, field in ast.iter_fields(node):
            # A block may be skipped, so afterwards a variable may also have its earlier value.
            before = variables.copy()
            for each in field if isinstance(field, list) else [field]:
                values += self._evaluate(each, variables) if isinstance(each, ast.AST) else ()
            variables |= {
                n: _unique(held + variables[n])
                for n, held in before.items()
                if held is not variables[n]
            }
        if isinstance(node, ast.List | ast.Tuple | ast.Dict):
            return _collect(values)
        return values if isinstance(node, ast.BoolOp) else []

    def _assign(self, target: ast.AST, values: list[Any], variables: _Variables) -> None:
        if isinstance(target, ast.Name):
            variables[target.id] = values
        elif isinstance(target, ast.Tuple | ast.List):
            for each in target.elts:
                self._assign(each, _items(values), variables)
        else:
            self._evaluate(target, variables)

    def _call(self, node: ast.Call, variables: _Variables) -> list[Any]:
        given = [self._evaluate(each, variables) for each in node.args]
        named = {each.arg or "": self._evaluate(each.value, variables) for each in node.keywords}
        if isinstance(node.func, ast.Attribute):
            name, owners = node.func.attr, self._evaluate(node.func.value, variables)
            called = [getattr_static(each, name, None) for each in owners]
        else:
            name, owners = getattr(node.func, "id", ""), []
            called = self._evaluate(node.func, variables)
        results: list[Any] = []
        for each in self._definitions:  # by name too, because the types in the state are unknown
            if each.__name__ == name or identity(each) in map(identity, called):
                is_method = each.__code__.co_varnames[:1] in (("self",), ("cls",))
                results += self._enter(each, [owners, *given] if is_method else given, named)
        first = given[0] if given else []
        if name in _MUTATING_METHODS:
            self._mark([each for each in owners if issubclass(type(each), _COLLECTIONS)])
        elif name.startswith(_MUTATING_FUNCTIONS):
            self._mark(first)
        if name in ("get", "pop", "setdefault") and given:
            results += _items(owners, node.args[0]) + (given[1] if given[1:] else [])
        elif name in _COPYING_CALLS:
            results += _collect(_items(owners + first))
        elif name in ("items", "enumerate"):
            results += _collect(_collect(_items(owners + first)))
        return results

    def _mark(self, values: list[Any]) -> None:
        self._changed |= {identity(each): each for each in values}


def _unique(values: list[Any]) -> list[Any]:
    return list({identity(each): each for each in values if type(each) not in SCALARS}.values())


def _collect(items: list[Any]) -> list[Any]:
    return [tuple(items)] if items else []


def _items(owners: list[Any], key: ast.AST | None = None) -> list[Any]:
    items: list[Any] = []
    for each in owners:
        if issubclass(type(each), dict | SortedMap):
            is_known = isinstance(key, ast.Constant) and type(each) is dict
            items += [each.get(getattr(key, "value", None))] if is_known else each.values()
        elif issubclass(type(each), _COLLECTIONS):
            items += each
    return _unique(items)


def _find_definitions(function: FunctionType) -> list[_Definition]:
    """Return the definitions that start in a function's first line: several only for lambdas."""
    code = function.__code__
    source = "".join(linecache.getlines(code.co_filename, function.__globals__))
    return _index_definitions(source).get((code.co_name, code.co_firstlineno), [])


@lru_cache(32)
def _index_definitions(source: str) -> dict[tuple[str, int], list[_Definition]]:
    index: dict[tuple[str, int], list[_Definition]] = {}
    try:
        tree = ast.parse(source)
    except SyntaxError:  # the file was replaced after its import, so the source is unknown
        return index
    for node in ast.walk(tree):
        if isinstance(node, _Definition):
            line = min(each.lineno for each in (node, *getattr(node, "decorator_list", ())))
            index.setdefault((getattr(node, "name", "<lambda>"), line), []).append(node)
    return index
