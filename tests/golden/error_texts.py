"""Static search for the string literals that can end up in the error of a failed command.

The search starts at each ``CommandFailed(...)``, and at each subclass that only passes its text on.
It follows variables, constants, return values, parameters and fields back to literals. For
``check_count(lease, "the lease")`` it finds both ``the lease`` and ``{} is not a number from {}``.
The result holds no file names and no identifiers, so moves and renames do not change it.
"""

from __future__ import annotations

import ast
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path

ROOT = Path(__file__).parents[2]


def replicated_sources() -> list[str]:
    """Return the source of the core, the old rules and the machines. Recipes run in the client."""
    packages = ("paxos/core", "paxos/upgrade", "statemachines")
    paths = [path for each in packages for path in (ROOT / each).rglob("*.py")]
    return [p.read_text() for p in sorted(paths) if "recipes" not in p.relative_to(ROOT).parts]


def _name(node: ast.AST | None) -> str:
    return getattr(node, "id", None) or getattr(node, "attr", "")


class _Search:
    def __init__(self, sources: Iterable[str]) -> None:
        self.texts: set[str] = set()
        self._visited: set[ast.AST] = set()
        self._scope: dict[ast.AST, ast.AST] = {}
        self._calls: dict[str, list[ast.Call]] = defaultdict(list)
        self._functions: dict[str, list[ast.FunctionDef]] = defaultdict(list)
        self._returns: dict[ast.AST, list[ast.expr]] = defaultdict(list)
        self._assigned: dict[tuple[ast.AST | None, str], list[ast.expr]] = defaultdict(list)
        self._fields: dict[str, list[str]] = defaultdict(list)
        self._errors = ["CommandFailed"]
        for source in sources:
            self._index(ast.parse(source), None)
        for error in self._errors:
            for call in self._calls[error]:
                self._follow(*call.args)

    def _index(self, node: ast.AST, scope: ast.AST | None) -> None:
        if scope is not None:
            self._scope[node] = scope
        if isinstance(node, ast.ClassDef):
            fields = [each for each in node.body if isinstance(each, ast.AnnAssign)]
            self._fields[node.name] = [
                _name(each.target) if _name(each.annotation) == "str" else "" for each in fields
            ]
        match node:
            case ast.FunctionDef():
                self._functions[node.name].append(node)
                scope = node
            case ast.ClassDef(bases=[base]) if _name(base) == "CommandFailed":
                if not any(isinstance(each, ast.FunctionDef) for each in node.body):
                    self._errors.append(node.name)
            case ast.Call(func=ast.Attribute(ast.Name(name), "append"), args=[value]):
                self._assigned[scope, name].append(value)
            case ast.Call() if _name(node.func) != "__init__":
                self._calls[_name(node.func)].append(node)
            case ast.Return(value=ast.expr() as value) if scope is not None:
                self._returns[scope].append(value)
            case ast.Assign(targets=[target]) | ast.AnnAssign(target=target) if node.value:
                for name, value in _bindings(target, node.value):
                    self._assigned[scope, name].append(value)
        for child in ast.iter_child_nodes(node):
            self._index(child, scope)

    def _follow(self, *nodes: ast.AST) -> None:
        for node in nodes:
            if node not in self._visited:
                self._visited.add(node)
                self._follow(*self._inputs(node))

    def _inputs(self, node: ast.AST) -> Iterator[ast.AST]:
        """Collect the text of a literal; yield the expressions that a value is built from."""
        match node:
            case ast.Constant(value=str(text)):
                self.texts.add(text)
            case ast.JoinedStr(values=parts):
                self.texts.add("".join(p.value if type(p) is ast.Constant else "{}" for p in parts))
                yield from (p.value for p in parts if isinstance(p, ast.FormattedValue))
            case ast.Name(id=name):
                yield from self._values(name, node)
            case ast.Attribute(attr=name) if name.isupper():
                yield from self._assigned[None, name]
            case ast.Attribute(value=ast.Name(id=parameter), attr=name):
                yield from self._field_values(parameter, name, node)
            case ast.Call(func=ast.Attribute(value, "decode" | "encode" | "strip")):
                yield value
            case ast.Call(func=ast.Attribute(attr="join"), args=values):
                yield from values
            case ast.Call():
                for function in self._callees(node):
                    if _name(function.returns) in ("str", "bytes"):
                        yield from self._returns[function]
            case ast.IfExp():
                yield from (node.body, node.orelse)
            case ast.BinOp():
                yield from (node.left, node.right)
            case ast.Subscript():
                yield node.value
            case ast.BoolOp(values=values) | ast.Dict(values=values):
                yield from values

    def _callees(self, call: ast.Call) -> list[ast.FunctionDef]:
        """Return the functions of that name, and those that are passed for such a parameter."""
        names, scope = [_name(call.func)], self._scope.get(call)
        parameters = [each.arg for each in scope.args.args] if scope is not None else []
        if isinstance(call.func, ast.Name) and call.func.id in parameters:
            passed = self._passed(scope.name, [p for p in parameters if p != "self"], call.func.id)
            names += [_name(node) for value in passed for node in ast.walk(value)]
        return [function for name in names for function in self._functions[name]]

    def _passed(self, callee: str, names: list[str], name: str) -> Iterator[ast.AST]:
        """Yield what the callers of a function or constructor pass for one of its parameters."""
        for call in self._calls[callee]:
            yield from call.args[names.index(name) :][:1]
            yield from (each.value for each in call.keywords if each.arg == name)

    def _field_values(self, parameter: str, name: str, use: ast.AST) -> Iterator[ast.AST]:
        """Yield the values of a ``str`` field of a record that is passed as a parameter."""
        scope = self._scope.get(use)
        for each in scope.args.args if isinstance(scope, ast.FunctionDef) else ():
            record = _name(each.annotation)
            if each.arg == parameter and name in self._fields[record]:
                yield from self._passed(record, self._fields[record], name)

    def _values(self, name: str, use: ast.AST) -> Iterator[ast.AST]:
        """Yield what is assigned to a variable, or passed for a ``str`` parameter."""
        scope = self._scope.get(use)
        while isinstance(scope, ast.FunctionDef):
            yield from self._assigned[scope, name]
            names = [each.arg for each in scope.args.args if each.arg != "self"]
            is_text = any(a.arg == name and _name(a.annotation) == "str" for a in scope.args.args)
            if is_text:
                yield from self._passed(scope.name, names, name)
            scope = self._scope.get(scope)
        if name.isupper():
            yield from self._assigned[None, name]


def _bindings(target: ast.expr, value: ast.expr) -> Iterator[tuple[str, ast.expr]]:
    if isinstance(target, ast.Name):
        yield target.id, value
    elif isinstance(target, ast.Tuple) and isinstance(value, ast.Tuple):
        for pair in zip(target.elts, value.elts, strict=False):
            yield from _bindings(*pair)


def find(sources: Iterable[str]) -> set[str]:
    """Return the texts that contain a word, with ``{}`` for each interpolated value."""
    return {text for text in _Search(sources).texts if re.search("[a-z]{2}", text)}
