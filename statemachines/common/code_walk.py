"""The walk from a state machine's classes to the code and the objects that they can reach.

Three analyses subclass it, and each decides what to follow and what to record:

- ``typed.checks.determinism`` reports known mistakes. A finding stops a node, so in doubt it is
  silent.
- ``typed.checks.sharing`` decides whether code may run in a thread. In doubt, it may not.
- ``paxos.runtime.user_code.code_fingerprint`` hashes the code. In doubt, it includes more.

Test a value with ``type(value)``, because ``isinstance`` runs the code of a lazy proxy.
"""

from __future__ import annotations

import dis
import sys
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import cached_property, lru_cache, partial
from types import CodeType, FunctionType, MethodType
from typing import Any, NamedTuple

OUR_PACKAGES = ("paxos", "statemachines", "transports")
CONSTRUCTORS = ("__new__", "__init__", "__post_init__", "__setstate__", "model_post_init")
GLOBAL_LOADS = ("LOAD_GLOBAL", "LOAD_NAME")

_IGNORED_OPERATIONS = ("PUSH_NULL", "EXTENDED_ARG")


class Wrapped(NamedTuple):
    """What a method, property or ``partial`` calls, and the arguments that it has bound."""

    functions: tuple[Any, ...]
    arguments: tuple[Any, ...] = ()


class CodeWalk[C](ABC):
    """Passes each value to the method for its kind, with a context that the subclass chooses.

    Args:
        packages: The state machine's own packages. They are the user's code even if installed.
    """

    def __init__(self, packages: Iterable[str]) -> None:
        self._packages = frozenset(each for each in packages if not is_standard(each))
        self._steps: deque[Callable[[], None]] = deque()

    def is_user_module(self, name: str) -> bool:
        """Whether a module is of the state machine's packages, or of no library."""
        package = name.partition(".")[0]
        return package in self._packages or not (is_standard(package) or is_installed(name))

    def schedule(self, step: Callable[[], None]) -> None:
        """Let ``run`` take a step. A long chain of calls or objects would overflow the stack."""
        self._steps.append(step)

    def follow(self, values: Iterable[Any], context: C) -> None:
        """Let ``run`` visit values."""
        self._steps += [partial(self.visit, each, context) for each in values]

    def run(self) -> None:
        """Take the steps in order, until none is left."""
        while self._steps:
            self._steps.popleft()()

    def visit(self, value: Any, context: C) -> None:
        """Visit one value now."""
        if not self._should_visit(value, context):
            return
        if type(value) is FunctionType:
            self._visit_function(value, context)
        elif issubclass(type(value), type):
            self._visit_class(value, context)
        elif (wrapped := unwrap(value)) is not None:
            self._visit_wrapper(value, wrapped, context)
        else:
            self._visit_object(value, context)

    def _visit_wrapper(self, wrapper: Any, wrapped: Wrapped, context: C) -> None:
        self.follow((type(wrapper), *wrapped.functions, *wrapped.arguments), context)

    @abstractmethod
    def _should_visit(self, value: Any, context: C) -> bool: ...

    @abstractmethod
    def _visit_function(self, function: FunctionType, context: C) -> None: ...

    @abstractmethod
    def _visit_class(self, cls: type, context: C) -> None: ...

    @abstractmethod
    def _visit_object(self, value: Any, context: C) -> None: ...


# --- whose code it is ---


def module_of(code: Any) -> str:
    """Return the name of the module that defines a function or class."""
    # A decorator may have given its wrapper the ``__module__`` of another function.
    is_function = type(code) is FunctionType
    return str(code.__globals__.get("__name__") if is_function else getattr(code, "__module__", ""))


def package_of(code: Any) -> str:
    """Return the top-level package of ``module_of``."""
    return module_of(code).partition(".")[0]


def path_of(module: str) -> str:
    """Return the file of an imported module, or "" if it has none."""
    return getattr(sys.modules.get(module), "__file__", None) or ""


def is_standard(package: str) -> bool:
    """Whether a package is ours or Python's, and not a user's module with the same name."""
    if package in sys.stdlib_module_names:
        return (path_of(package) or sys.base_prefix).startswith(sys.base_prefix)
    return package in OUR_PACKAGES


def is_installed(module: str) -> bool:
    """Whether a module is in ``site-packages``. A namespace package has no file of its own."""
    return "-packages" in (path_of(module.partition(".")[0]) or path_of(module))


# --- objects ---


def unwrap(value: Any) -> Wrapped | None:
    """Return the parts of a method, property or ``partial``, and None for anything else."""
    kind = type(value)
    if kind is MethodType:
        return Wrapped((value.__func__,), (value.__self__,))
    if issubclass(kind, staticmethod | classmethod):
        return Wrapped((value.__func__,))
    if issubclass(kind, property):
        return Wrapped((value.fget, value.fset))
    if issubclass(kind, cached_property):
        return Wrapped((value.func,))
    if issubclass(kind, partial):
        return Wrapped((value.func,), (*value.args, *value.keywords.items()))
    return None


def is_proxy(value: object) -> bool:
    """Whether even ``isinstance`` would run an object's code, as for a web framework's globals."""
    return any("__class__" in vars(each) for each in type(value).__mro__[:-1])


def is_task(value: object) -> bool:
    """Whether a value is a task function, whose body a worker runs."""
    # ``paxos.tasks`` is a higher layer, so its class declares itself. ``getattr`` could run the
    # code of a user's metaclass.
    return "__runs_in_worker__" in vars(type(value))


# --- functions ---


def closure_of(function: FunctionType) -> dict[str, Any]:
    """Return the variables that a function takes from enclosing functions."""
    variables = {}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # it is not assigned yet
            variables[name] = cell.cell_contents
    return variables


def defaults_of(function: FunctionType) -> list[Any]:
    """Return the default values of a function's parameters."""
    return [*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()]


def codes_of(function: FunctionType) -> list[CodeType]:
    """Return a function's code, and that of the functions and comprehensions inside it."""
    codes = [function.__code__]
    for code in codes:
        codes += [each for each in code.co_consts if type(each) is CodeType]
    return codes


def names_in(functions: Iterable[FunctionType]) -> set[str]:
    """Return the attributes, globals and keywords that functions name.

    Special methods are left out, because a generated one, such as ``__eq__``, names every field.
    """
    codes = [c for each in functions if not each.__name__.endswith("__") for c in codes_of(each)]
    groups = [each for c in codes for each in (c.co_names, *c.co_consts) if type(each) is tuple]
    return {name for group in groups for name in group if type(name) is str}


def instructions_of(code: CodeType) -> list[dis.Instruction]:
    """Return the instructions, without those that only prepare another. Do not change the list."""
    return _disassemble(code, code.co_filename)


@lru_cache(4096)
def _disassemble(code: CodeType, filename: str) -> list[dis.Instruction]:
    """Code objects of different files can be equal, so the file is a part of the key."""
    return [each for each in dis.get_instructions(code) if each.opname not in _IGNORED_OPERATIONS]


def is_iteration(operation: str, argument: object) -> bool:
    """Whether the instruction after the load of a built-in container begins a loop over it."""
    # Later versions move ``GET_ITER``. A comprehension first saves its variables, and a generator
    # expression is called with the container in the place of ``self``.
    return operation in ("GET_ITER", "LOAD_FAST_AND_CLEAR") or (operation, argument) == ("CALL", 0)


def is_subscript(operation: str, argument: object) -> bool:
    """Whether an instruction reads ``container[key]``."""
    return (operation, argument) == ("BINARY_OP", 26)
