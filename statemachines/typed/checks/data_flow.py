"""An abstract interpreter that tells which objects each expression of a call may evaluate to.

It reads the source in the order of execution, enters the user's functions, and runs nothing. It
takes both arms of a branch unless constants decide it, and the body of a loop once.
"""

from __future__ import annotations

import ast
import builtins
import inspect
import linecache
import operator
import sys
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import MISSING, replace
from functools import cached_property, lru_cache, partial
from types import FunctionType, ModuleType
from typing import Any, NamedTuple

from paxos.core.state_machine import Stamp
from statemachines.typed.checks.abstract_values import (
    MANY,
    UNKNOWN,
    Memory,
    Value,
    Values,
    fields_of,
    instances,
    known,
    scalar_of,
    union,
)
from statemachines.typed.checks.code_walk import (
    closure_of,
    is_installed,
    is_standard,
    is_task,
    module_of,
    package_of,
    unwrap,
)
from statemachines.typed.checks.library_calls import (
    Arguments,
    call_library,
    combine,
    construct,
    container,
)

STATE = "state"
"""The start of the path of each value that comes from the state."""

_CALL_DEPTH_MAX = 16
_EXACT_CALLS_MAX = 100  # later calls reuse earlier results, because call paths grow exponentially
_COMPARISONS: dict[type, Callable[[Any, Any], bool]] = {
    ast.Eq: operator.eq,
    ast.NotEq: operator.ne,
    ast.Lt: operator.lt,
    ast.LtE: operator.le,
    ast.Gt: operator.gt,
    ast.GtE: operator.ge,
}
_WRITING_METHODS = ("add", "append", "clear", "discard", "extend", "setdefault", "update")


class Use(NamedTuple):
    """An expression whose value the code uses, rather than only naming it or writing to it.

    ``hash_ordered`` has those of its values that are built-in sets with several items.
    """

    function: FunctionType
    node: ast.expr
    values: Values
    hash_ordered: Values


def trace_method(
    cls: type, name: str, classes: Sequence[type], version: int | None = None
) -> list[Use]:
    """Return the uses in a method of the state or of a command, and in what it calls.

    Args:
        cls: The class of the method.
        name: Its name.
        classes: The state, followed by the classes in its fields.
        version: The value of ``at.version``, if it is known.
    """
    request = [] if cls is classes[0] else [instances(cls, ("request",))]
    tracer = _Tracer([cls, *classes], version)
    return tracer.trace(inspect.getattr_static(cls, name, None), request, classes[0])


def trace_migration(function: Any, classes: Sequence[type]) -> list[Use]:
    """Like ``trace_method``, for a function of the state and ``at``."""
    return _Tracer(classes, None).trace(function, [], classes[0])


@lru_cache(1024)
def parse_function(function: FunctionType) -> ast.FunctionDef | None:
    """Return the definition of a function, with the line numbers of its file, if it has one."""
    # The globals lead to the module's loader. Python 3.15 warns if the module was not imported.
    module_globals = function.__globals__ if function.__globals__.get("__spec__") else None
    if not linecache.getlines(function.__code__.co_filename, module_globals):
        return None  # generated code, for which ``inspect`` would search every imported module
    try:
        lines, first_line = inspect.getsourcelines(function.__code__)
        is_indented = lines[0][0].isspace()
        header = "if True:\n" if is_indented else ""  # a method parses only inside a block
        tree = ast.parse(header + "".join(lines))
    except (OSError, SyntaxError):  # it has no file, or is a lambda inside a longer statement
        return None
    ast.increment_lineno(tree, first_line - 1 - is_indented)
    return next((each for each in ast.walk(tree) if isinstance(each, ast.FunctionDef)), None)


class _Scope:
    """One call of a function. ``outer`` is that of the function in which it is nested."""

    def __init__(self, function: FunctionType, node: ast.AST, outer: _Scope | None) -> None:
        self.function = function
        self.node = node
        self.outer = outer
        self.returns: list[tuple[Values, Memory]] = []


class _Nested(NamedTuple):
    """A lambda or nested function."""

    node: ast.FunctionDef | ast.Lambda
    scope: _Scope


class _Tracer:
    def __init__(self, classes: Sequence[type], version: int | None) -> None:
        self._classes = classes
        self._packages = [package_of(each) for each in classes[:2]]
        self._version = UNKNOWN if version is None else known(version)
        self._uses: list[Use] = []
        self._memory = Memory()
        self._scopes: list[_Scope] = []
        self._call_count = 0
        self._results: dict[tuple[Any, ...], Values] = {}  # by function and kinds of arguments
        # For each running loop, the memory at its start and at each ``break`` or ``continue``.
        self._loops: list[list[Memory]] = []

    def trace(self, function: Any, request: list[Values], state: type) -> list[Use]:
        arguments = [*request, instances(state, (STATE,)), instances(Stamp, ("at",))]
        # The trace ends at code that nests too deeply, such as an ``if`` with 200 ``elif``s.
        with suppress(RecursionError):
            self._call(function, Arguments(arguments, {}))
        return self._uses

    # --- statements; each method returns whether the next statement can be reached ---

    def _run(self, body: Iterable[ast.stmt]) -> bool:
        return all(map(self._execute, body))

    def _merge(self, memories: list[Memory]) -> bool:
        if memories:
            self._memory = Memory(memories[0])
        for other in memories[1:]:
            for key, values in other.items():
                if self._memory.get(key) is not values:
                    self._memory.add(*key, values)
        return bool(memories)

    def _branch(self, bodies: Iterable[list[ast.stmt]]) -> bool:
        before = self._memory
        ends = []
        for body in bodies:
            self._memory = Memory(before)
            if self._run(body):
                ends.append(self._memory)
        return self._merge(ends)

    def _execute(self, node: ast.stmt) -> bool:
        scope = self._scopes[-1]
        match node:
            case ast.If(test, body, otherwise):
                return self._branch(self._choose(test, body, otherwise))
            case ast.Match():
                return self._branch(self._matching_cases(node))
            case ast.For() | ast.While():
                return self._loop(node)
            case ast.Assert(test):
                return any(self._choose(test, True, False))
            case ast.Try(body, handlers, otherwise, final):
                self._forget_constants(node)
                goes_on = self._branch([body + otherwise, *(each.body for each in handlers)])
                return self._run(final) and goes_on
            case ast.With(items, body):
                for item in items:
                    self._assign(item.optional_vars, self._use(item.context_expr) + UNKNOWN)
                return self._run(body) or any("suppress" in ast.unparse(each) for each in items)
            case ast.Return(value):
                scope.returns.append((self._use(value), Memory(self._memory)))
            case ast.Break() | ast.Continue():
                self._loops[-1].append(Memory(self._memory))
            case ast.Import() | ast.ImportFrom():
                self._import(node)
            case ast.FunctionDef(name):
                self._memory[scope, name] = known(_Nested(node, scope))
            case ast.Assign(value=value) | ast.AnnAssign(value=ast.expr() as value):
                targets = node.targets if isinstance(node, ast.Assign) else [node.target]
                is_alias = all(isinstance(each, ast.Name) for each in targets)
                values = self._evaluate(value) if is_alias else self._use(value)
                for each in targets:
                    self._assign(each, values)
            case ast.AugAssign(target, operation, value):
                left = self._use(target) if isinstance(target, ast.Name) else self._evaluate(target)
                right = self._use(value)
                result = combine(self._memory, left, operation, right, bool(self._loops), True)
                self._assign(target, result)
            case ast.Expr(ast.Call(ast.Attribute(_, name), arguments) as call):
                is_write = name in _WRITING_METHODS or (name, len(arguments)) == ("pop", 2)
                self._evaluate_call(call, is_write)
            case _:
                self._use_children(node)
        return not isinstance(node, ast.Return | ast.Raise | ast.Break | ast.Continue)

    def _import(self, node: ast.Import | ast.ImportFrom) -> None:
        """Bind the names of modules that are loaded already."""
        scope = self._scopes[-1]
        for each in node.names:
            name = each.asname or each.name.partition(".")[0]
            if isinstance(node, ast.Import):
                value = sys.modules.get(each.name if each.asname else name)
            else:
                package = scope.function.__globals__.get("__package__") or ""
                parent = package.rsplit(".", node.level - 1)[0] if node.level else ""
                module = sys.modules.get(f"{parent}.{node.module or ''}".strip("."))
                value = inspect.getattr_static(module, each.name, None)
            self._memory[scope, name] = UNKNOWN if value is None else self._global(value)

    def _choose(self, test: ast.expr, if_true: Any, if_false: Any) -> list[Any]:
        outcome = scalar_of(self._use(test))
        return [if_true, if_false] if outcome is MISSING else [if_true if outcome else if_false]

    def _matching_cases(self, node: ast.Match) -> list[list[ast.stmt]]:
        subject = scalar_of(subjects := self._use(node.subject))
        bodies: list[list[ast.stmt]] = []
        for case in node.cases:
            patterns = (
                case.pattern.patterns if type(case.pattern) is ast.MatchOr else [case.pattern]
            )
            options = [scalar_of(self._use(getattr(each, "value", None))) for each in patterns]
            is_decided = MISSING not in (subject, *options)
            if is_decided and subject not in options:
                continue
            for each in ast.walk(case.pattern):
                for name in getattr(each, "kwd_attrs", ()):
                    self._record(node.subject, self._attribute(UNKNOWN, name))
            if isinstance(case.pattern, ast.MatchAs) and case.pattern.pattern is None:
                is_decided = True  # ``case _`` and ``case name`` match anything
                self._memory[self._scopes[-1], case.pattern.name] = subjects
            outcomes = self._choose(case.guard, True, False) if case.guard else [True]
            bodies += [case.body] if any(outcomes) else []
            if is_decided and all(outcomes):
                return bodies
        return [*bodies, []]

    def _forget_constants(self, node: ast.stmt) -> None:
        """Keep a variable that a statement assigns from deciding a branch by its earlier value."""
        for each in ast.walk(node):
            if isinstance(each, ast.Name) and isinstance(each.ctx, ast.Store):
                self._memory.add(self._scopes[-1], each.id, known(MISSING))

    def _loop(self, node: ast.For | ast.While) -> bool:
        self._forget_constants(node)
        if isinstance(node, ast.For):
            items = self._use(node.iter)
            self._assign(node.target, self._memory.iterate(items))
        self._loops.append([Memory(self._memory)])
        is_entered = isinstance(node, ast.For) or any(self._choose(node.test, True, False))
        ends = [self._memory] if is_entered and self._run(node.body) else []
        self._merge(self._loops.pop() + ends)
        if any(isinstance(each, ast.Break) for each in ast.walk(node)):
            return self._branch([node.orelse, []])
        is_endless = isinstance(node, ast.While) and getattr(node.test, "value", None) is True
        return not is_endless and self._run(node.orelse)

    def _assign(self, target: ast.expr | None, values: Values) -> None:
        match target:
            case ast.Name(name):
                self._memory[self._scopes[-1], name] = values
            case ast.Attribute(owner, name):
                for each in self._use(owner):
                    self._memory[each, name] = values
            case ast.Subscript(owner, index):
                owners, key = self._evaluate(owner), scalar_of(self._use(index))
                self._memory.add_items(owners, values, key)
            case ast.Tuple(parts) | ast.List(parts):
                for position, part in enumerate(parts):
                    self._assign(part, self._memory.items_of(values, position))

    # --- expressions ---

    def _record(self, node: ast.expr, values: Values) -> Values:
        sets = (each for each in values if each.is_set and each.new_size is not None)
        hash_ordered = tuple(each for each in sets if self._memory.size(each) >= MANY)
        self._uses.append(Use(self._scopes[-1].function, node, values, hash_ordered))
        return tuple(replace(v, declared_as=None) if v.declared_as else v for v in values)

    def _use(self, node: object) -> Values:
        return self._record(node, self._evaluate(node)) if isinstance(node, ast.expr) else UNKNOWN

    def _use_children(self, node: ast.AST) -> None:
        for child in ast.iter_child_nodes(node):
            self._use(child)

    def _evaluate(self, node: ast.expr) -> Values:
        match node:
            case ast.Constant(constant):
                return known(constant)
            case ast.Name(name):
                return self._variable(name)
            case ast.Attribute(owner, name):
                return self._attribute(self._use(owner), name)
            case ast.Subscript(owner, index):
                owners, key = self._use(owner), scalar_of(self._use(index))
                return owners if type(index) is ast.Slice else self._memory.subscript(owners, key)
            case ast.Call():
                return self._evaluate_call(node, is_write=False)
            case ast.NamedExpr(target, value):
                self._assign(target, values := self._use(value))
                return values
            case ast.IfExp(test, body, otherwise):
                return union(map(self._evaluate, self._choose(test, body, otherwise)))
            case ast.BoolOp(junction, parts):
                return self._short_circuit(parts, stops_at=isinstance(junction, ast.Or))
            case ast.UnaryOp(ast.Not(), operand):
                return union(self._choose(operand, known(False), known(True)))
            case ast.Compare():
                return self._compare(node)
            case ast.BinOp(left, operation, right):
                first, second = self._use(left), self._use(right)
                return combine(self._memory, first, operation, second, bool(self._loops), False)
            case ast.Lambda():
                return known(_Nested(node, self._scopes[-1]))
            case ast.Starred(value):
                values = self._use(value)
                return self._memory.iterate(values)
        return self._evaluate_display(node)

    def _evaluate_display(self, node: ast.expr) -> Values:
        items: list[tuple[Any, Values]]
        match node:
            case ast.List(parts) | ast.Tuple(parts) | ast.Set(parts):
                is_open = any(isinstance(each, ast.Starred) for each in parts)
                is_fixed = isinstance(node, ast.Tuple) and not is_open
                items = [(n if is_fixed else MISSING, self._use(p)) for n, p in enumerate(parts)]
                cls: type = set if isinstance(node, ast.Set) else list
                return container(self._memory, cls, items, MANY if is_open else len(parts))
            case ast.Dict(keys, parts):
                pairs = zip(keys, parts, strict=True)
                items = [(scalar_of(self._use(key)), self._use(part)) for key, part in pairs]
                return container(self._memory, dict, items)
            case ast.ListComp() | ast.SetComp() | ast.GeneratorExp() | ast.DictComp():
                scope = self._scopes[-1]
                self._scopes.append(_Scope(scope.function, node, scope))
                self._loops.append([])
                items = []
                if all(map(self._enter_generator, node.generators)):
                    parts = [node.key, node.value] if isinstance(node, ast.DictComp) else [node.elt]
                    items = [(MISSING, self._use(each)) for each in parts][-1:]
                self._loops.pop()
                self._scopes.pop()
                kinds: dict[type, type] = {ast.SetComp: set, ast.DictComp: dict}
                return container(self._memory, kinds.get(type(node), list), items)
        self._use_children(node)
        return UNKNOWN

    def _enter_generator(self, node: ast.comprehension) -> bool:
        items = self._use(node.iter)
        self._assign(node.target, self._memory.iterate(items))
        return all(any(self._choose(each, True, False)) for each in node.ifs)

    def _short_circuit(self, parts: list[ast.expr], stops_at: bool) -> Values:
        undecided: list[Values] = []
        first_use = len(self._uses)
        for part in parts:
            outcome = scalar_of(values := self._use(part))
            if outcome is stops_at:
                # In ``state.new and at.version >= 2``, the first operand decides nothing.
                is_test = isinstance(part, ast.Compare)
                if is_test and not any(type(each) is ast.Call for each in parts):
                    del self._uses[first_use:]
                if not isinstance(part, ast.Constant):
                    return values
            if outcome is MISSING or bool(outcome) is stops_at or part is parts[-1]:
                undecided.append(values)
                if outcome is not MISSING:
                    break
        return union(undecided)

    def _compare(self, node: ast.Compare) -> Values:
        operands = [scalar_of(self._use(each)) for each in (node.left, *node.comparators)]
        match node.ops, node.comparators:
            case [ast.In() | ast.NotIn() as test], [collection] if operands[0] is not MISSING:
                if MISSING not in (options := self._scalars_in(collection)):
                    return known((operands[0] in options) == isinstance(test, ast.In))
            case [ast.Is() | ast.IsNot() as identity], _ if operands == [None, None]:
                return known(isinstance(identity, ast.Is))
        tests = [_COMPARISONS[type(each)] for each in node.ops if type(each) in _COMPARISONS]
        if len(tests) < len(node.ops) or not all(isinstance(each, int) for each in operands):
            return UNKNOWN
        return known(all(compare(*operands[n : n + 2]) for n, compare in enumerate(tests)))

    def _scalars_in(self, node: ast.expr) -> list[Any]:
        """Return the items of a display or an immutable global, with ``MISSING`` if unknown."""
        if isinstance(node, ast.Tuple | ast.List | ast.Set):
            return [scalar_of(self._evaluate(each)) for each in node.elts]
        values = self._evaluate(node) if isinstance(node, ast.Name | ast.Attribute) else ()
        if len(values) == 1 and type(values[0].constant) in (tuple, frozenset):
            return [scalar_of(known(each)) for each in values[0].constant]
        return [MISSING]

    def _variable(self, name: str) -> Values:
        scope: _Scope | None = self._scopes[-1]
        while scope is not None:
            if (scope, name) in self._memory:
                return self._memory[scope, name]
            scope = scope.outer
        function = self._scopes[-1].function
        for namespace in (closure_of(function), function.__globals__, vars(builtins)):
            if name in namespace:
                return self._global(namespace[name])
        return UNKNOWN

    def _global(self, constant: Any) -> Values:
        values = known(constant)
        if type(constant) in (dict, list, tuple):  # it may be a table of functions
            for key, item in list(
                constant.items() if type(constant) is dict else enumerate(constant)
            ):
                if type(item) is FunctionType:
                    self._memory.add_items(values, known(item), scalar_of(known(key)))
        return values

    def _members(self, owner: Value, name: str) -> list[Any]:
        """Return what a global or a class defines. An unknown object may be of any record class."""
        holders = self._classes if owner.cls is None else [owner.cls]
        if owner.constant is not MISSING:
            holders = [owner.constant]
        elif name in fields_of(owner.cls):
            return []
        members = (inspect.getattr_static(each, name, MISSING) for each in holders)
        return [each for each in members if each is not MISSING]

    def _attribute(self, owners: Values, name: str) -> Values:
        if name == "version" and any(each.cls is Stamp for each in owners):
            return self._version
        found = []
        for owner in owners:
            members = self._members(owner, name)
            is_namespace = issubclass(type(owner.constant), type | ModuleType)
            for member in members:
                if issubclass(type(member), property | cached_property):
                    found.append(self._call(member, Arguments([(owner,)], {})) or UNKNOWN)
                elif type(member) is classmethod:
                    cls = (owner,) if is_namespace else known(owner.cls)
                    found.append(known(_Bound(member, cls)))
                elif type(member) is FunctionType and not is_namespace:
                    found.append(known(_Bound(member, (owner,))))
                else:
                    found.append(self._global(member))
            if not members or owner.cls is None or (owner, name) in self._memory:
                found.append(self._memory.attribute(owner, name))
        return union(found)

    # --- calls ---

    def _evaluate_call(self, node: ast.Call, is_write: bool) -> Values:
        owners: Values = ()
        if isinstance(node.func, ast.Attribute):
            name = node.func.attr
            owners = (self._evaluate if is_write else self._use)(node.func.value)
            callees = self._attribute(owners, name)
        else:
            name = getattr(node.func, "id", "")
            callees = self._use(node.func)
        nodes = [*node.args, *(each.value for each in node.keywords)]
        values = [self._evaluate(each) for each in nodes]
        count = len(node.args)
        keywords = dict(zip((each.arg for each in node.keywords), values[count:], strict=True))
        if type(forwarded := (keywords.get(None) or UNKNOWN)[0].constant) is Arguments:
            keywords |= forwarded.keywords  # a decorator's ``**kwargs``
        is_starred = any(isinstance(each, ast.Starred) for each in node.args)
        arguments = Arguments(values[:count], keywords)
        if is_starred and (passed_on := self._passed_on(node)) is not None:
            arguments = Arguments([*values[: count - 1], *passed_on], keywords)
        elif is_starred:
            keywords[None] = UNKNOWN
        before, ends, results = self._memory, [], []
        for callee in callees:
            self._memory = Memory(before)
            if result := self._call(callee.constant, arguments):
                results.append(result)
                ends.append(self._memory)
        self._merge(ends)
        if len(results) == len(callees):
            return union(results)
        for each, argument in zip(nodes, values, strict=True):
            self._record(each, argument)
            for callback in argument:  # such as the key of ``sorted``
                self._call(callback.constant, Arguments([], {None: UNKNOWN}))
        return union((*results, self._call_other(name, owners, callees, arguments)))

    def _passed_on(self, node: ast.Call) -> list[Values] | None:
        """Return the arguments for which a decorator's final ``*args`` stands."""
        match node.args[-1]:
            case ast.Starred(ast.Name(name)):
                constant = self._variable(name)[0].constant
                return constant.positional if type(constant) is Arguments else None
        return None

    def _call_other(self, name: str, owners: Values, callees: Values, given: Arguments) -> Values:
        match name, given.positional:
            case "getattr", [owner, key, *_] if type(scalar_of(key)) is str:
                return self._attribute(owner, scalar_of(key))
            case "attrgetter", [key] if type(scalar_of(key)) is str:
                return self._attribute(UNKNOWN, scalar_of(key))
            case "super", []:
                defining = self._scopes[-1].function
                cls = closure_of(defining).get("__class__", object)
                own = self._variable(next(iter(defining.__code__.co_varnames), ""))
                return tuple(replace(v, cls=base) for v in own for base in cls.__bases__) or UNKNOWN
        cls = callees[0].constant
        if not (issubclass(type(cls), type) and (fields_of(cls) or self._is_user_code(cls))):
            return call_library(self._memory, name, owners, given, bool(self._loops))
        record = construct(self._memory, cls, given)
        constructor = inspect.getattr_static(cls, "__init__")
        self._call(_Bound(constructor, record), given)
        for hook in ("__post_init__", "model_post_init"):
            self._call(inspect.getattr_static(cls, hook, None), Arguments([record], {}))
        return record

    def _is_user_code(self, code: Any) -> bool:
        package = package_of(code)
        is_own = package in self._packages or not is_installed(module_of(code))
        return is_own and not is_standard(package)

    def _call(self, callee: Any, given: Arguments) -> Values | None:
        """Enter a function of the user's, and return its results. Return None for any other."""
        if type(callee) is _Nested:
            return self._enter(callee.scope.function, callee.node, callee.scope, given)
        if type(callee) is _Bound:
            positional = [callee.owner, *given.positional]
            return self._call(callee.function, Arguments(positional, given.keywords))
        if (wrapped := unwrap(callee)) is not None:
            bound = callee.args if type(callee) is partial else wrapped.arguments
            positional = [*map(known, bound), *given.positional]
            return self._call(wrapped.functions[0], Arguments(positional, given.keywords))
        if type(callee) is FunctionType and self._is_user_code(callee):
            definition = parse_function(callee)
            return self._enter(callee, definition, None, given) if definition else None
        if not callable(callee) or is_task(callee):
            return None
        if type(method := vars(type(callee)).get("__call__")) is FunctionType and (
            results := self._call(_Bound(method, known(callee)), given)
        ):
            return results
        return self._call(inspect.getattr_static(callee, "__wrapped__", None), given)

    def _enter(
        self,
        function: FunctionType,
        node: ast.FunctionDef | ast.Lambda,
        outer: _Scope | None,
        given: Arguments,
    ) -> Values | None:
        is_recursive = any(each.node is node for each in self._scopes)
        if is_recursive or len(self._scopes) > _CALL_DEPTH_MAX:
            return None
        self._call_count += 1
        key = (node, function, *map(_kind_of, (*given.positional, *given.keywords.values())))
        if self._call_count > _EXACT_CALLS_MAX and key in self._results:
            return self._results[key]
        self._scopes.append(scope := _Scope(function, node, outer))
        names = [each.arg for each in (*node.args.posonlyargs, *node.args.args)]
        defaults = zip(names[::-1], node.args.defaults[::-1], strict=False)
        bound = {
            name: known(default.value)
            for name, default in (*defaults, *_keyword_defaults(node.args))
            if isinstance(default, ast.Constant) and None not in given.keywords
        }
        bound |= given.keywords | dict(zip(names, given.positional, strict=False))
        for name in (*names, *(each.arg for each in node.args.kwonlyargs)):
            self._memory[scope, name] = bound.get(name, UNKNOWN)
        if node.args.vararg:
            rest = Arguments(given.positional[len(names) :], {})
            self._memory[scope, node.args.vararg.arg] = known(rest)
        if node.args.kwarg:
            extra = {name: each for name, each in given.keywords.items() if name not in names}
            self._memory[scope, node.args.kwarg.arg] = known(Arguments([], extra))
        if self._run([ast.Return(node.body)] if isinstance(node, ast.Lambda) else node.body):
            scope.returns.append((UNKNOWN, self._memory))
        self._scopes.pop()
        self._merge([memory for _, memory in scope.returns])
        self._results[key] = results = union(values for values, _ in scope.returns) or UNKNOWN
        if not any(type(each.constant) is _Nested for each in results):
            for variable in [each for each in self._memory if each[0] is scope]:
                del self._memory[variable]  # or every later branch would copy it
        return results


def _kind_of(argument: Values) -> Any:
    """Return what a function's reads of the state may depend on."""
    if isinstance(number := scalar_of(argument), int):
        return number
    return frozenset(
        (each.cls, each.declared_as) for each in argument if each.path[0] in (STATE, "at")
    )


def _keyword_defaults(parameters: ast.arguments) -> Iterable[tuple[str, ast.expr | None]]:
    return zip((each.arg for each in parameters.kwonlyargs), parameters.kw_defaults, strict=True)


class _Bound(NamedTuple):
    """A method, and its first argument."""

    function: Any
    owner: Values
