"""The check whether code can reach an object that other code may be using, such as a lock or cache.

Only code that cannot may be stopped, or run in a thread beside commands. The check has a list of
what is allowed, so anything unknown counts as shared. It decides only where a call runs, and never
what it returns. The verdict is not cached, because a program may rebind a global name at any time.
"""

from __future__ import annotations

import builtins
import re
import sys
import types
from collections.abc import Iterable, Iterator
from dataclasses import MISSING, fields, is_dataclass
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from dis import Instruction
from enum import Enum
from fractions import Fraction
from functools import cache, cached_property
from itertools import pairwise
from logging import Logger, LoggerAdapter, RootLogger
from operator import attrgetter, itemgetter
from typing import Any, get_args, get_origin
from uuid import UUID
from zoneinfo import ZoneInfo

from statemachines.common.code_walk import (
    CONSTRUCTORS,
    GLOBAL_LOADS,
    CodeWalk,
    Wrapped,
    closure_of,
    codes_of,
    defaults_of,
    instructions_of,
    is_iteration,
    is_standard,
    is_subscript,
    is_task,
    module_of,
    package_of,
    unwrap,
)
from statemachines.typed.checks.escapes import Use, find_read_values
from statemachines.typed.values.identity import identity
from statemachines.typed.values.names import is_frozen, is_record

OBJECTS_MAX = 5_000
"""The check runs in the event loop, so it gives up on code that reaches more objects."""

_IMMUTABLE_TYPES = frozenset(
    {
        *(types.NoneType, types.NotImplementedType, types.EllipsisType, object, bool, int, float),
        *(complex, str, bytes, range, Decimal, Fraction, UUID, re.Pattern, attrgetter, itemgetter),
        *(date, datetime, time, timedelta, timezone, ZoneInfo),
        *(types.MemberDescriptorType, types.GetSetDescriptorType, types.MethodDescriptorType),
        *(types.WrapperDescriptorType, type(vars(Wrapped)["functions"])),  # of a named tuple
    }
)
_SAFE_TYPES = {Logger, RootLogger} | _IMMUTABLE_TYPES

_SAFE_LIBRARIES = ("pydantic", "pydantic_core", "typing_extensions")
_SAFE_STANDARD_PACKAGES = frozenset(
    {
        *("abc", "array", "base64", "binascii", "bisect", "builtins", "calendar", "collections"),
        *("contextlib", "copy", "csv", "dataclasses", "datetime", "decimal", "difflib", "enum"),
        *("fnmatch", "fractions", "functools", "graphlib", "gzip", "hashlib", "heapq", "hmac"),
        *("html", "io", "ipaddress", "itertools", "json", "logging", "math", "numbers", "operator"),
        *("pathlib", "re", "reprlib", "statistics", "string", "struct", "textwrap", "time"),
        *("types", "typing", "unicodedata", "uuid", "zlib", "zoneinfo", "paxos", "statemachines"),
    }
)
"""Their functions and classes are safe in any thread. A shared instance of such a class is not."""

_UNSAFE_MEMBERS = frozenset(
    {
        # They reach objects that the code does not name:
        *("eval", "exec", "globals", "__import__", "setattr", "delattr", "open", "input"),
        # They change a setting of the whole process:
        *("redirect_stdout", "redirect_stderr", "chdir", "tzset", "setfirstweekday"),
        *("LocaleTextCalendar", "LocaleHTMLCalendar", "register_dialect", "field_size_limit"),
    }
)
"""The exceptions among the functions and classes of those packages."""

_UNSAFE_ATTRIBUTES = (
    *("__globals__", "__closure__", "__subclasses__", "__setattr__"),
    *("addHandler", "addFilter", "setLevel"),  # a logger is safe only while nobody configures it
)
_READING_METHODS = ("get", "keys", "values", "items", "index", "count", "copy")
_ATTRIBUTE_STORES = ("STORE_ATTR", "DELETE_ATTR")
_BOOKKEEPING_PATTERN = re.compile(
    r"__(annotate\w*|pydantic_\w+|init_subclass|signature)__|_abc_impl|_field_defaults"
    r"|model_(config|fields|computed_fields)"
)
_CACHE_TYPE = type(cache(abs))
_CONTAINER_BUILDS = ("BUILD_LIST", "BUILD_SET", "BUILD_MAP")
_CONTAINER_CALLS = ("loads", "sorted", "split", "splitlines", "findall", "copy", "deepcopy")
_IMMUTABLE_TYPE_FLAG = 1 << 8  # ``Py_TPFLAGS_IMMUTABLETYPE``, which only a compiled class has


def register_immutable(cls: type) -> None:
    """Let threads share the instances of a class of a higher layer, but not of its subclasses."""
    _SAFE_TYPES.add(cls)


class _Shared(Exception):
    """Ends the walk. Its message names the object."""


def find_shared_object(roots: Iterable[Any], *, only_constructs: bool = False) -> str:
    """Name a shared object that code may reach, as in ``LOCK in Report.answer``, or return "".

    Every member of a class counts, because a library may call one that the code never names.

    Args:
        roots: Functions and classes.
        only_constructs: Whether the caller only creates instances of the roots. One of their
            ordinary methods then counts only if some code names it.
    """
    roots = list(roots)
    try:
        _SharingWalk(roots, only_constructs).check()
    except _Shared as shared:
        return str(shared)
    except Exception as error:  # noqa: BLE001 - unknown counts as shared, and the log shows this
        return f"code that cannot be inspected ({error!r})"
    return ""


class _SharingWalk(CodeWalk[str]):
    """The context is a label: the name under which the user's code has reached a value."""

    def __init__(self, roots: list[Any], only_constructs: bool) -> None:
        super().__init__(map(package_of, roots))
        self._constructed = roots if only_constructs else []
        self._visited: dict[int, Any] = {}
        # Types are not tracked, so attributes are compared by name alone.
        self._loaded_attributes: set[str] = set()
        self._stored_attributes: set[str] = set()
        # The labels of the attributes of classes, functions and other objects that outlive a call.
        self._lasting_attributes: dict[str, str] = {}
        # The members of classes that count only once some code names them, with their labels.
        self._unnamed_members: dict[str, list[tuple[Any, str]]] = {}
        for each in roots:
            self.follow([each], getattr(each, "__qualname__", type(each).__qualname__))

    def check(self) -> None:
        """Raise an exception at the first shared object."""
        self.run()
        for name, label in self._lasting_attributes.items():
            if name in self._stored_attributes:
                raise _Shared(label)

    def _should_visit(self, value: Any, label: str) -> bool:
        if type(value) in _SAFE_TYPES or identity(value) in self._visited:
            return False
        if len(self._visited) >= OBJECTS_MAX:
            raise _Shared(f"too many objects to inspect, such as {label}")
        self._visited[identity(value)] = value
        return True

    # --- objects ---

    def _visit_object(self, value: Any, label: str) -> None:
        kind = type(value)
        if kind is types.BuiltinFunctionType:
            if type(value.__self__) is not types.ModuleType:
                self.follow([value.__self__], label)
            elif value.__name__ in _UNSAFE_MEMBERS or not _is_safe_module(value.__self__.__name__):
                raise _Shared(label)
        elif kind is types.MappingProxyType:
            self._follow_items([*value, *value.values()], label)
        elif issubclass(kind, tuple | frozenset) and not kind.__dictoffset__:
            self._follow_items([kind, *value], label)
        elif issubclass(kind, Enum) and not _has_cached_property(kind):
            self.follow([kind, value._value_], label)
            self._follow_attributes(value, label)
        elif is_dataclass(kind) and is_frozen(kind) and not _has_cached_property(kind):
            self.follow([kind, *(getattr(value, each.name) for each in fields(value))], label)
            self.follow(getattr(value, "__dict__", {}).values(), label)
        elif kind in (types.GenericAlias, types.UnionType) or module_of(kind) == "typing":
            self.follow([get_origin(value), *get_args(value)], label)
        elif issubclass(kind, LoggerAdapter) and package_of(kind) == "paxos":  # ``CommandLogger``
            self.follow([value.logger], label)
        elif kind is _CACHE_TYPE and not self._may_create_mutable(value.__wrapped__, []):
            self.follow([value.__wrapped__], label)  # the cache itself is thread-safe
        elif not _is_machinery(value):
            raise _Shared(label)

    def _may_create_mutable(self, code: Any, visited: list[Any]) -> bool:
        """Whether a cached call may return an object, such as a buffer, that its callers share."""
        if issubclass(type(code), type):
            return not (
                _is_immutable_class(code) or code in (zip, map, filter, enumerate, reversed)
            )
        if type(code) is not types.FunctionType or _is_safe_module(module_of(code)):
            return not visited  # nothing is known about a cache around a library's function
        result = code.__annotations__.get("return")
        if code in visited or any(
            result in (each, each.__name__) for each in _IMMUTABLE_TYPES - {object}
        ):
            return False
        visited.append(code)
        closure = closure_of(code)
        return any(
            each.opname in _CONTAINER_BUILDS
            or each.argval in _CONTAINER_CALLS
            or any(
                self._may_create_mutable(value, visited)
                for _, values in self._read_instruction(code, closure, instructions, at)
                for value in filter(callable, values or ())
            )
            for instructions in map(instructions_of, codes_of(code))
            for at, each in enumerate(instructions)
        )

    def _follow_items(self, items: list[Any], label: str) -> None:
        if not _SAFE_TYPES.issuperset(map(type, items)):  # a table of strings may be very large
            self.follow([each for each in items if type(each) not in _SAFE_TYPES], label)

    def _follow_attributes(self, owner: Any, label: str) -> None:
        for name, value in list(vars(owner).items()):
            self._add_member(name, value, label)
            self._lasting_attributes[name] = f"the attribute {name} of {label}"

    # --- classes ---

    def _visit_class(self, cls: type, label: str) -> None:
        module = module_of(cls)
        # A class that ``make_dataclass`` or a metaclass has created may carry their module's name.
        is_compiled = cls.__flags__ & _IMMUTABLE_TYPE_FLAG
        is_exported = getattr(sys.modules.get(module), "__dict__", {}).get(cls.__name__) is cls
        if _is_safe_module(module) and (is_compiled or is_exported or _is_ours(cls)):
            if cls.__name__ in _UNSAFE_MEMBERS:
                raise _Shared(label)
            return
        if is_compiled or (is_exported and is_standard(package_of(cls))):
            raise _Shared(label)
        own_fields = {each.name: each for each in fields(cls)} if is_dataclass(cls) else {}
        for name, value in list(vars(cls).items()):
            member = f"{cls.__qualname__}.{name}" if self.is_user_module(module) else label
            is_method = unwrap(value) is not None or type(value) is types.FunctionType
            is_unused = is_method and cls in self._constructed and not _is_special(name)
            self._add_member(name, value, member, is_unused=is_unused and name not in CONSTRUCTORS)
            if not (name in own_fields or is_method or hasattr(type(value), "__set__")):
                self._lasting_attributes[name] = member
        factories = [each.default_factory for each in own_fields.values()]
        self.follow([each for each in factories if each is not MISSING], label)
        self.follow([*cls.__bases__, type(cls), *_pydantic_callbacks(cls)], label)

    def _add_member(self, name: str, value: Any, label: str, *, is_unused: bool = False) -> None:
        is_code = callable(value) or hasattr(type(value), "__get__")
        is_bookkeeping = _BOOKKEEPING_PATTERN.fullmatch(name) or (_is_special(name) and not is_code)
        if (is_unused or is_bookkeeping) and name not in self._loaded_attributes:
            self._unnamed_members.setdefault(name, []).append((value, label))
        else:
            self.follow([value], label)

    # --- functions ---

    def _visit_function(self, function: types.FunctionType, label: str) -> None:
        module, closure = module_of(function), closure_of(function)
        if _is_safe_module(module):
            if function.__code__.co_name in _UNSAFE_MEMBERS:
                raise _Shared(label)
            self.follow(_wrapped_by_library(function), label)
            return
        is_user_code = self.is_user_module(module)
        for code in codes_of(function):
            instructions = instructions_of(code)
            for variable, name in _stores_through_aliases(instructions):
                place = f"{variable}.{name} in {function.__qualname__}" if is_user_code else label
                self._lasting_attributes.setdefault(name, place)
            for at in range(len(instructions)):
                for name, values in self._read_instruction(function, closure, instructions, at):
                    place = f"{name} in {function.__qualname__}" if is_user_code else label
                    if values is None:
                        raise _Shared(place)
                    self._follow_items(values, place)
        place = f"a default argument of {function.__qualname__}" if is_user_code else label
        self.follow(defaults_of(function), place)
        self._follow_attributes(function, label)

    def _read_instruction(
        self,
        function: types.FunctionType,
        closure: dict[str, Any],
        instructions: list[Instruction],
        at: int,
    ) -> Iterator[tuple[str, list[Any] | None]]:
        """Yield a name from outside the function and its values, or None if it is shared."""
        operation, name = instructions[at].opname, instructions[at].argval
        if operation in GLOBAL_LOADS:
            names = function.__globals__ if name in function.__globals__ else vars(builtins)
            yield (
                _resolve(function, names[name], instructions[at:])
                if name in names
                else (name, None)
            )
        elif operation.endswith("DEREF") and name in function.__code__.co_freevars:
            is_read = operation.startswith("LOAD") and name in closure
            yield _resolve(function, closure[name], instructions[at:]) if is_read else (name, None)
        elif operation in ("STORE_GLOBAL", "DELETE_GLOBAL"):
            yield name, None
        elif operation == "IMPORT_NAME":
            yield f"import {name}", None
        elif operation in _ATTRIBUTE_STORES:
            self._stored_attributes.add(name)
            owner = instructions[at - 1]
            if owner.opname == "CALL" or owner.argrepr.endswith(("cls", "__class__")):
                yield name, None  # perhaps a new attribute of a class, as in ``type(self).cache``
        elif operation in ("LOAD_ATTR", "LOAD_SUPER_ATTR"):
            self._loaded_attributes.add(name)
            for value, label in self._unnamed_members.pop(name, ()):
                self.follow([value], label)
            if name in _UNSAFE_ATTRIBUTES and function.__name__ not in (*CONSTRUCTORS, name):
                yield name, None


def _resolve(
    function: types.FunctionType, value: Any, instructions: list[Instruction]
) -> tuple[str, list[Any] | None]:
    """Return the name of the value that the first instruction loads, and what the code gets."""
    load, *rest = instructions
    name = load.argval
    while type(value) is types.ModuleType and rest[0].opname == "LOAD_ATTR":
        attribute = rest.pop(0).argval
        name += f".{attribute}"
        if attribute not in vars(value) and not _is_safe_module(value.__name__):
            return name, None  # a lazy import would run unknown code
        value = getattr(value, attribute)
    use = rest[0]
    is_augmented = use.opname == "COPY" and rest[1].opname == "LOAD_ATTR"  # ``x.count += 1``
    if use.opname in _ATTRIBUTE_STORES or is_augmented:
        return name, None
    if type(value) is types.FunctionType and use.argval == "__dict__":
        return name, None
    if is_task(value) and use.opname == "LOAD_ATTR" and use.argval in ("enqueue", "options"):
        return name, []
    last = instructions[name.count(".")]
    if (values := find_read_values(Use(value, function, last.argval, last.positions))) is not None:
        return name, values
    if type(value) in (dict, list, set) and _only_reads(load, rest):
        return name, [*value, *value.values()] if type(value) is dict else [*value]
    return name, [value]


def _stores_through_aliases(instructions: list[Instruction]) -> Iterator[tuple[str, str]]:
    """Yield the variable and the attribute in code such as ``c = Cache; c.text = ""``."""
    aliases: list[str] = []
    for at, (load, use) in enumerate(pairwise(instructions)):
        # One instruction may name two variables.
        if load.opname in GLOBAL_LOADS and use.opname.startswith("STORE_FAST"):
            aliases.append(use.argrepr.split(", ")[0])
        elif "LOAD_FAST" in load.opname and (variable := load.argrepr.split(", ")[-1]) in aliases:
            if use.opname in _ATTRIBUTE_STORES:
                yield variable, use.argval
            elif use.opname == "COPY" and instructions[at + 2].opname == "LOAD_ATTR":
                yield variable, instructions[at + 2].argval


def _only_reads(load: Instruction, rest: list[Instruction]) -> bool:
    """Whether the code only looks into a container, as in ``RATES[country]``."""
    if rest[0].opname == "LOAD_ATTR":
        return rest[0].argval in _READING_METHODS
    if rest[0].opname == "CONTAINS_OP" or is_iteration(rest[0].opname, rest[0].argval):
        return True
    # The key's instructions come first. Those of the subscript start where the name does.
    start = _start_of(load)
    uses = [each for each in rest if None not in start and _start_of(each) == start]
    return (
        bool(uses)
        and is_subscript(uses[0].opname, uses[0].argval)
        and not any(each.opname == "STORE_SUBSCR" for each in uses)
    )


def _start_of(instruction: Instruction) -> tuple[int | None, int | None]:
    positions = instruction.positions
    return (positions.lineno, positions.col_offset) if positions else (None, None)


def _is_safe_module(module: str) -> bool:
    """Whether the functions and classes of a module are allowed without being read."""
    package = module.partition(".")[0]
    is_listed = package.lstrip("_") in _SAFE_STANDARD_PACKAGES or module == "urllib.parse"
    return package in _SAFE_LIBRARIES or (is_listed and is_standard(package))


def _is_immutable_class(cls: type) -> bool:
    """An exception counts, because it is raised instead of being cached."""
    if cls in _SAFE_TYPES or issubclass(cls, tuple | frozenset | Enum | BaseException):
        return True
    if not (is_dataclass(cls) and is_frozen(cls)) or _has_cached_property(cls):
        return False
    return all(each.default_factory is MISSING for each in fields(cls))


def _is_ours(cls: type) -> bool:
    return package_of(cls) == "statemachines" and not is_record(cls)


def _is_machinery(value: Any) -> bool:
    """Whether a value is a marker of ``dataclasses``, or the descriptor of an enum's member."""
    return module_of(type(value)) in ("dataclasses", "enum") or (
        (module_of(type(value)), type(value).__name__) == ("builtins", "sentinel")
    )


def _is_special(name: str) -> bool:
    return name[0] == name[-1] == "_"


def _has_cached_property(cls: type) -> bool:
    """Whether even a frozen instance may gain an attribute later."""
    members = (member for each in cls.__mro__ for member in vars(each).values())
    return any(issubclass(type(each), cached_property) for each in members)


def _wrapped_by_library(function: types.FunctionType) -> Iterator[Any]:
    """Yield what a decorator such as ``contextmanager`` or ``singledispatch`` calls."""
    attributes = vars(function)
    yield attributes.get("__wrapped__")
    yield from attributes.get("registry", {}).values()
    yield from filter(callable, closure_of(function).values())


def _pydantic_callbacks(cls: type) -> Iterator[Any]:
    """Yield a model's validators, serializers, default factories and nested models."""
    parts: list[Any] = [vars(cls).get("__pydantic_core_schema__")]
    for each in parts:
        if type(each) is dict:
            parts += [part for name, part in each.items() if name != "metadata" or "type" in part]
        elif type(each) in (list, tuple):
            parts += each
        elif callable(each):
            yield each
    yield from vars(cls).get("__private_attributes__", {}).values()
