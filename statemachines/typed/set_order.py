"""A scan of a function's source for results that depend on the iteration order of a set.

That order follows the hashes of strings, which differ between processes. Running a command twice
in one process cannot reveal it. The scan reports only uses that keep the order, such as building a
list, and needs the source file.
"""

from __future__ import annotations

import ast
import inspect
import linecache
from collections.abc import Collection, Iterator
from types import FunctionType

_SET_METHODS = ("union", "intersection", "difference", "symmetric_difference", "copy")
_SET_OPERATORS = (ast.Sub, ast.BitAnd, ast.BitOr, ast.BitXor)
_ITERATING_CALLS = (
    *("list", "tuple", "deque", "enumerate", "zip", "iter"),
    *("fromkeys", "join", "extend", "str", "repr"),
)
_INSERTING_CALLS = ("append", "appendleft", "extend", "insert", "setdefault", "heappush", "enqueue")
_ORDER_IGNORING_CALLS = (
    *("sorted", "set", "frozenset", "len", "any", "all", "sum", "min", "max"),
    *("isdisjoint", "issubset", "issuperset", *_SET_METHODS),
)


def find_set_iterations(
    function: FunctionType, set_fields: Collection[str]
) -> Iterator[tuple[int, str]]:
    """Yield the line and the text of each set whose order the function keeps.

    Args:
        function: The function.
        set_fields: The names of the attributes that are known to be sets.
    """
    # The globals lead to the module's loader. Python 3.15 warns if the module was not imported.
    module_globals = function.__globals__ if function.__globals__.get("__spec__") else None
    if not linecache.getlines(function.__code__.co_filename, module_globals):
        return  # generated code, for which ``inspect`` would search every imported module
    try:
        lines, first_line = inspect.getsourcelines(function.__code__)
        is_indented = lines[0][0].isspace()
        tree = ast.parse("if True:\n" * is_indented + "".join(lines))
    except (OSError, SyntaxError):  # it has no file, or is a lambda inside a longer statement
        return
    scan = _SetScan(tree, function, set_fields)
    for each in scan.find_ordered_uses(tree):
        if scan.is_set(each):
            yield first_line + each.lineno - 1 - is_indented, ast.unparse(each)


def _called_name(node: ast.AST) -> str:
    called = node.func if isinstance(node, ast.Call) else None
    return getattr(called, "id", "") or getattr(called, "attr", "")


def _keeps_order(node: ast.AST) -> bool:
    """Whether a part of a loop's body depends on the order of the iterations."""
    is_insertion = isinstance(node, ast.Subscript) and isinstance(node.ctx, ast.Store)
    return is_insertion or _called_name(node) in _INSERTING_CALLS


class _SetScan:
    """Tells which expressions of a function are sets."""

    def __init__(self, tree: ast.AST, function: FunctionType, fields: Collection[str]) -> None:
        self._fields = fields
        nodes = list(ast.walk(tree))
        names = [each.arg for each in nodes if isinstance(each, ast.arg)]
        names += [n.id for n in nodes if isinstance(n, ast.Name) and isinstance(n.ctx, ast.Store)]
        self._variables = {
            name
            for name, value in function.__globals__.items()
            if type(value) in (set, frozenset) and len(value) > 1 and name not in names
        }
        for node in nodes:
            match node:
                case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), _, value):
                    if names.count(name) == 1 and value is not None and self.is_set(value):
                        self._variables.add(name)

    def is_set(self, node: ast.expr) -> bool:
        """Whether an expression is known to be a set."""
        match node:
            case ast.Set() | ast.SetComp() | ast.Call(ast.Name("set" | "frozenset")):
                return True
            case ast.Name(name):
                return name in self._variables
            case ast.Attribute(_, name):
                return name in self._fields
            case ast.Call(ast.Attribute(owner, name)):
                return name in _SET_METHODS and self.is_set(owner)
            case ast.BinOp(left, operator, right) if isinstance(operator, _SET_OPERATORS):
                return any(self.is_set(e) or _called_name(e) == "keys" for e in (left, right))
        return False

    def find_ordered_uses(self, node: ast.AST) -> Iterator[ast.expr]:
        """Yield the expressions whose order is kept."""
        if _called_name(node) in _ORDER_IGNORING_CALLS or isinstance(node, ast.Set | ast.SetComp):
            return
        match node:
            case ast.For(_, items, body) if any(_keeps_order(n) for b in body for n in ast.walk(b)):
                yield items
            case ast.comprehension(_, items) | ast.Starred(items):
                yield items
            case ast.Call(ast.Attribute(items, "pop"), []):
                yield items
            case ast.Call(_, arguments) if _called_name(node) in _ITERATING_CALLS:
                yield from arguments
        for child in ast.iter_child_nodes(node):
            yield from self.find_ordered_uses(child)
