"""The reader of ``public-names.toml``, which the API reference and the tests share."""

from __future__ import annotations

import ast
import inspect
import re
import sys
import tomllib
from collections.abc import Iterator
from functools import cache
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import NamedTuple

PATH = Path(__file__).with_name("public-names.toml")
PACKAGES = ("paxos", "statemachines", "transports", "jepsen_like")
PUBLIC = ("supported", "reexported")
STATUSES = (*PUBLIC, "private")

LINK = re.compile(r'\]\((?P<file>[\w./]+\.py) "(?P<name>[\w.]+)"\)')
"""The target of a guide's link to a name: the file that defines it, and the name as its title."""


class Entry(NamedTuple):
    """One name in the list."""

    module: str
    cls: str  # empty unless the name is a member
    name: str
    status: str
    section: str  # of the reference; only for a supported name of a module

    @property
    def path(self) -> str:
        """The full name, such as ``paxos:Node.client``."""
        return f"{self.module}:{self.cls}{'.' if self.cls else ''}{self.name}"

    @property
    def owner(self) -> ModuleType | type:
        """The module or class that has the name."""
        module = import_module(self.module)
        return getattr(module, self.cls) if self.cls else module


@cache
def entries() -> tuple[Entry, ...]:
    """Return the whole list, in order."""
    return tuple(parse(PATH.read_text("utf-8")))


def parse(text: str) -> Iterator[Entry]:
    """Yield the entries of a list."""
    for module, table in tomllib.loads(text).items():
        for key, value in table.items():
            for subkey, names in value.items() if isinstance(value, dict) else [("", value)]:
                cls, status, section = ("", key, subkey) if key in STATUSES else (key, subkey, "")
                is_valid = status in STATUSES and bool(section) == (key == "supported")
                if not (is_valid and isinstance(names, str)):
                    raise ValueError(
                        f"{PATH.name}: {key} in [{module!r}] is invalid; assign a string of names"
                        " to supported.SECTION, reexported, private or CLASS.STATUS"
                    )
                yield from (Entry(module, cls, name, status, section) for name in names.split())


@cache
def _statuses() -> dict[tuple[ModuleType | type, str], str]:
    return {(each.owner, each.name): each.status for each in entries()}


def status_of(owner: ModuleType | type, name: str) -> str | None:
    """Return the status of a name in a module or a class, or None if the list lacks it.

    The lookup is by object, so it covers re-exported classes and subclasses.
    """
    owners = owner.__mro__ if inspect.isclass(owner) else [owner]
    keys = [(each, name) for each in owners]
    if name != "__init__":
        keys.append((owner, "*"))
    return next(filter(None, map(_statuses().get, keys)), None)


def is_ours(value: object) -> bool:
    """Return whether a value is a class that this project defines."""
    return inspect.isclass(value) and value.__module__.partition(".")[0] in PACKAGES


def visible_names(owner: ModuleType | type) -> list[str]:
    """Return the names that look public: a module's exports, or a class's members."""
    if inspect.isclass(owner):
        names = [name for cls in owner.__mro__ if is_ours(cls) for name in _members(cls)]
    else:
        names = getattr(owner, "__all__", None) or _definitions(owner.__name__)
    return [name for name in dict.fromkeys(names) if not name.startswith("_")]


@cache
def _statements(module: str) -> list[ast.stmt]:
    return ast.parse(inspect.getsource(sys.modules[module])).body


def _definitions(module: str) -> Iterator[str]:
    for statement in _statements(module):
        match statement:
            case ast.ClassDef(name) | ast.FunctionDef(name) | ast.AsyncFunctionDef(name):
                yield name
            case ast.Assign(value=ast.Call(ast.Name("TypeVar" | "ParamSpec"))):
                pass
            case ast.Assign([target, *_]) | ast.AnnAssign(target):
                yield from (each.id for each in ast.walk(target) if isinstance(each, ast.Name))


@cache
def _members(cls: type) -> list[str]:
    """Return what a class declares, and the attributes that its methods assign."""
    assigned = [
        node.attr
        for statement in _statements(cls.__module__)
        if isinstance(statement, ast.ClassDef) and statement.name == cls.__name__
        for node in ast.walk(statement)
        if isinstance(node, ast.Attribute)
        and isinstance(node.ctx, ast.Store)
        and getattr(node.value, "id", "") == "self"
    ]
    return [*inspect.get_annotations(cls), *assigned, *vars(cls)]
