"""A fingerprint of the code that computes the results of a node's commands.

Nodes compare it in the handshake. A follower answers a write in place of the leader only if their
fingerprints are equal. A difference merely costs latency, so in doubt, more is included.

The fingerprint follows the state machines' classes to the functions, constants and settings that
they name, with the values that those have when the node starts. For example, it includes a limit
that was read from the environment at import time. No such walk finds everything, so it also
includes the source files of the user's packages that it reaches.
"""

from __future__ import annotations

import inspect
import sys
from collections import deque
from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import date, time, timedelta, tzinfo
from decimal import Decimal
from enum import Enum
from fractions import Fraction
from functools import cache, cached_property, partial
from hashlib import blake2b
from pathlib import Path
from re import Pattern
from types import (
    BuiltinFunctionType,
    CodeType,
    FunctionType,
    MappingProxyType,
    MemberDescriptorType,
    MethodType,
    ModuleType,
    NoneType,
)
from typing import Any
from uuid import UUID

from paxos.core.state_machine import StateMachine
from paxos.release import version
from statemachines.typed import Machine

_SCALAR_TYPES = (
    *(NoneType, bool, int, float, complex, str, bytes, range),
    *(Decimal, Fraction, UUID, date, time, timedelta, tzinfo),
)
_OUR_PACKAGES = ("paxos", "statemachines", "transports")


def fingerprint_code(machines: Mapping[str, StateMachine]) -> str:
    """Return the fingerprint of state machines that are still in their initial state.

    The walk may run the user's code, such as a ``__repr__``, and passes on its exceptions.
    """
    roots: list[object] = []
    for name, machine in sorted(machines.items()):
        roots += [name, type(machine)]
        if isinstance(machine, Machine):
            roots += machine._replicated_code()
        if type(machine) is not Machine:
            roots += [machine, repr(getattr(machine, "_limits", None))]  # of a built-in one
    walk = _Walk({_package_of(each) for each in roots if isinstance(each, type)})
    return walk.run([version(), *roots])


def _package_of(code: Any) -> str:
    return str(getattr(code, "__module__", "")).partition(".")[0]


class _Walk:
    """Hashes everything that some objects lead to, in an order that depends only on the code."""

    def __init__(self, user_packages: set[str]) -> None:
        self._user_packages = user_packages
        self._hash = blake2b(digest_size=8)
        self._pending: deque[Any] = deque()
        self._visited: dict[int, tuple[int, object]] = {}  # a number for each, and a reference
        self._hashed_paths: set[str] = set()
        # Of a module or instance, only the attributes count that some visited code names. Each
        # owner has the number of names that were looked up in it so far.
        self._names: dict[str, None] = {}
        self._owners: list[list[Any]] = []

    def run(self, roots: Iterable[object]) -> str:
        self._pending.extend(roots)
        while self._pending:
            while self._pending:
                self._visit(self._pending.popleft())
            self._visit_named_attributes()
        return self._hash.hexdigest()

    def _add(self, *facts: object) -> None:
        self._hash.update(repr(facts).encode())

    def _visit(self, value: Any) -> None:
        kind = type(value)  # ``isinstance`` would run the code of a proxy
        if issubclass(kind, Enum):
            self._pending += [kind, value._name_, value._value_]
        elif issubclass(kind, _SCALAR_TYPES):
            self._add(hex(value) if kind is int else value)  # ``repr`` refuses a long integer
        elif issubclass(kind, tuple | frozenset):  # which equal ones are one object is incidental
            self._visit_collection(value)
        elif id(value) in self._visited:
            self._add("again", self._visited[id(value)][0])
        else:
            self._visited[id(value)] = len(self._visited), value
            self._visit_object(value, kind)

    def _visit_collection(self, value: Any) -> None:
        items = list(value.items() if isinstance(value, Mapping) else value)
        self._add(len(items))
        self._pending += sorted(items, key=repr) if isinstance(value, set | frozenset) else items
        if type(value) is not tuple:
            self._pending.append(type(value))

    def _visit_object(self, value: Any, kind: type) -> None:
        if issubclass(kind, list | set | dict | deque | MappingProxyType):
            self._visit_collection(value)
        elif kind is CodeType:
            self._add(value.co_code, value.co_names, value.co_exceptiontable)
            self._names |= dict.fromkeys(value.co_names)
            self._pending.append(value.co_consts)
        elif kind is FunctionType:
            self._visit_function(value)
        elif issubclass(kind, type):
            self._visit_class(value)
        elif kind in (staticmethod, classmethod, MethodType):
            self._pending += [value.__func__, getattr(value, "__self__", None)]
        elif kind is property:
            self._pending += [value.fget, value.fset]
        elif kind is cached_property:
            self._pending.append(value.func)
        elif kind is partial:
            self._pending += [value.func, value.args, value.keywords]
        elif kind is Pattern:
            self._add(value.pattern, value.flags)
        elif kind is BuiltinFunctionType:
            self._add(value.__qualname__)
        else:
            self._owners.append([value, 0])
            self._pending.append(kind)
            if _package_of(kind) not in _OUR_PACKAGES:  # the body of a task is no part of a command
                self._pending.append(inspect.getattr_static(value, "__wrapped__", None))

    def _visit_function(self, function: FunctionType) -> None:
        self._add(function.__qualname__)
        self._pending.append(vars(function).get("__wrapped__"))
        if not self._is_user_module(function.__globals__.get("__name__", "")):
            return
        self._pending += [function.__code__, function.__defaults__, function.__kwdefaults__]
        for cell in function.__closure__ or ():
            with suppress(ValueError):  # it is not assigned yet
                self._pending.append(cell.cell_contents)
        codes = [function.__code__]
        for code in codes:
            codes += [each for each in code.co_consts if type(each) is CodeType]
            for name in code.co_names:
                self._pending.append(function.__globals__.get(name))
                if name not in function.__globals__ and name in sys.modules:  # a local import
                    self._pending.append(sys.modules[name])

    def _visit_class(self, cls: type) -> None:
        self._add(cls.__qualname__)
        if self._is_user_module(cls.__module__):
            self._pending += cls.__bases__
            for name, member in list(vars(cls).items()):
                # The other special members are the bookkeeping of libraries.
                if not name.startswith("__") or type(member) is FunctionType:
                    self._pending += [name, member]

    def _is_user_module(self, name: str) -> bool:
        """Return whether to follow a module's code. Of an installed library, hash only the file."""
        package = name.partition(".")[0]
        path = getattr(sys.modules.get(name), "__file__", None) or ""
        is_standard = package in sys.stdlib_module_names and (
            not path or path.startswith(sys.base_prefix)
        )
        if is_standard or package in _OUR_PACKAGES:
            return False
        is_user_module = package in self._user_packages or "-packages" not in path
        directories = getattr(sys.modules.get(package), "__path__", ()) if is_user_module else ()
        for each in list(directories) or [path]:
            if each and each not in self._hashed_paths:
                self._hashed_paths.add(each)
                self._hash.update(_digest_sources(each))
        return is_user_module

    def _visit_named_attributes(self) -> None:
        names = [name for name in self._names if not name.startswith("__")]
        for entry in self._owners:
            owner, count = entry
            entry[1] = len(names)
            for name in names[count:]:
                if (value := _read_attribute(owner, name)) is not None:
                    self._pending += [name, value]


@cache  # a running process keeps the code that it has imported
def _digest_sources(path: str) -> bytes:
    """Return a digest of a file, or of the Python files below a directory."""
    digest = blake2b(digest_size=8)
    for file in sorted(Path(path).rglob("*.py")) if Path(path).is_dir() else [Path(path)]:
        with suppress(OSError):  # it is in a zip file, for example
            digest.update(file.read_bytes())
    return digest.digest()


def _read_attribute(owner: Any, name: str) -> object:
    """Return an object's own data, or None. The members of its class are visited with the class."""
    kind = type(owner)
    if issubclass(kind, ModuleType):
        return None if owner is sys else vars(owner).get(name)
    member = next((vars(base)[name] for base in kind.__mro__ if name in vars(base)), None)
    if (
        member is None
        or type(member) is MemberDescriptorType
        or not hasattr(type(member), "__get__")
    ):
        # This may run ``__getattr__``, as the lazy settings of a web framework need.
        with suppress(Exception):
            value = getattr(owner, name)
            is_own = name in getattr(owner, "__dict__", ()) or member is not None
            # A proxy may return a new proxy for every name.
            return value if is_own or issubclass(type(value), _PLAIN_TYPES) else None
    return None


_PLAIN_TYPES = (*_SCALAR_TYPES, tuple, frozenset, list, set, dict)
