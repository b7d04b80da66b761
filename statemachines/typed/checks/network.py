"""The rule by which the scan recognizes network I/O: a library's code leads to a socket.

It follows the global names that a function or class uses, and the attributes of an object. So it
needs no list of libraries, and it tells ``httpx.Client`` from ``httpx.URL``. It does not follow an
import inside a function: that is usually an optional feature, such as reading a table from a URL,
and the answer must not depend on what the process has imported so far.
"""

from __future__ import annotations

import inspect
import logging
import sys
from collections.abc import Iterator
from enum import Enum
from functools import partial
from types import FunctionType, MethodType, ModuleType
from typing import Any

from statemachines.common.code_walk import (
    codes_of,
    instructions_of,
    is_proxy,
    unwrap,
)
from statemachines.typed.values.names import is_record

_SOCKET_MODULES = ("socket", "_socket", "ssl", "_ssl")
_SOCKET_NAMES = (
    "socket",
    "create_connection",
    "create_server",
    "getaddrinfo",
    "gethostbyname",
    "SSLContext",
    "create_default_context",
)
_SKIPPED_PACKAGES = (
    # A handler may use the network, but cannot affect the command:
    "logging",
    "warnings",
    # Their sockets are internal:
    "asyncio",
    "concurrent",
    "multiprocessing",
    "pdb",
    "pydoc",
    # These are everywhere, and lead nowhere:
    "builtins",
    "importlib",
    "inspect",
    "typing",
)
_LOGGER_METHODS = ("debug", "info", "warning", "error")
_OBJECT_DEPTH_MAX = 4  # an SDK's client has an endpoint, which has a session, which has a pool

_offline: dict[Any, None] = {}
"""The functions and classes that are known not to lead to a socket."""


def uses_network(value: Any, depth: int = _OBJECT_DEPTH_MAX) -> bool:
    """Whether using a library's function, class or object can open or use a connection."""
    if isinstance(value, MethodType):
        return uses_network(value.__func__) or uses_network(value.__self__, depth)
    if isinstance(value, partial):
        return uses_network(value.func)
    if inspect.isroutine(value) or isinstance(value, type):
        return _is_database_driver(value) or _leads_to_socket(value)
    if isinstance(value, ModuleType):  # an object that holds a database driver
        return depth < _OBJECT_DEPTH_MAX and "paramstyle" in vars(value)
    if _is_skipped(type(value)):
        return False
    parts = inspect.getattr_static(value, "__dict__", None) and depth and vars(value).values()
    return uses_network(type(value)) or any(
        uses_network(each, depth - 1)
        for each in list(parts or ())
        if not (is_proxy(each) or inspect.isroutine(each))
    )


def _is_database_driver(value: Any) -> bool:
    """Whether it has the interface of PEP 249. Such a driver may have its socket in C code."""
    if isinstance(value, type):
        return any(_has_methods(value, (n, "commit", "rollback")) for n in ("cursor", "execute"))
    return "paramstyle" in getattr(value, "__globals__", ()) and value.__name__ == "connect"


def _has_methods(cls: type, names: tuple[str, ...]) -> bool:
    return all(any(name in vars(each) for each in cls.__mro__) for name in names)


def _is_skipped(code: Any) -> bool:
    if _package(code) in _SKIPPED_PACKAGES:
        return True
    return isinstance(code, type) and (
        issubclass(code, BaseException | Enum | logging.Handler)
        or _has_methods(code, _LOGGER_METHODS)
    )


def _leads_to_socket(start: Any) -> bool:
    if isinstance(start, type) and is_record(start):
        return False  # creating one sends nothing, whatever its base class can do
    visited: dict[Any, None] = {}
    pending = [start]
    for each in pending:
        if getattr(each, "__module__", "") in _SOCKET_MODULES:
            if getattr(each, "__name__", "") in _SOCKET_NAMES:
                return True
        elif isinstance(each, FunctionType | type) and not (each in visited or each in _offline):
            visited[each] = None
            if isinstance(each, FunctionType) and _imports_socket(each):
                return True
            if not _is_skipped(each):
                pending += map(_code_of, _parts(each))
    _offline.update(visited)
    return False


def _has_attribute_use(function: FunctionType, name: str) -> bool:
    """Whether code has ``x.name``. ``socket.inet_aton`` names the module, but not its class."""
    return any(
        each.argval == name and each.opname == "LOAD_ATTR"
        for code in codes_of(function)
        for each in instructions_of(code)
    )


def _imports_socket(function: FunctionType) -> bool:
    """Whether a function imports ``ssl`` itself, to create a context for its connections."""
    code = function.__code__
    return "ssl" in code.co_varnames and "create_default_context" in code.co_names


def _parts(code: FunctionType | type) -> Iterator[Any]:
    if isinstance(code, type):
        yield from (*code.__bases__, *vars(code).values())
        return
    yield vars(code).get("__wrapped__")
    names = [name for each in codes_of(code) for name in each.co_names]
    namespaces = [code.__globals__]
    modules: list[ModuleType] = []
    if any(name.startswith(f"{_package(code)}.") for name in names):
        # It imports from its own package to avoid a cycle. What the package exports is loaded.
        namespaces.append(getattr(sys.modules.get(_package(code)), "__dict__", {}))
    for namespace in namespaces:
        for name in (each for each in names if each in namespace):
            value = namespace[name]
            is_own_name = name == namespace.get("__name__") and namespace is not code.__globals__
            if is_own_name and not _has_attribute_use(code, name):
                continue
            if type(value) is dict:  # a table of classes, such as the pool for each URL scheme
                yield from (each for each in list(value.values()) if _is_class_near(each, code))
            elif not issubclass(type(value), ModuleType):
                yield value
            elif value not in modules:
                modules.append(value)
                namespaces.append(vars(value))


def _is_class_near(value: Any, function: FunctionType) -> bool:
    """Whether a value is a class of a function's package, and not one that a program registered."""
    return issubclass(type(value), type) and _package(value) == _package(function)


def _package(code: Any) -> str:
    return str(getattr(code, "__module__", "")).partition(".")[0]


def _code_of(value: Any) -> Any:
    """Return the function or class that a global or a member of a class stands for."""
    if (wrapped := unwrap(value)) is not None:
        return wrapped.functions[0]
    return value if issubclass(type(value), FunctionType | type) else type(value)
