"""A program that prints the public API of the importable release as JSON.

It reads a JSON list of names, such as ``paxos:Client.submit``, and skips those that the release
lacks. The output maps the way a program reaches each name to its arguments, or to null for a plain
value. It also covers what has no import path: the objects that a running client returns.
"""

from __future__ import annotations

import asyncio
import dataclasses
import inspect
import json
import re
import sys
from contextlib import suppress
from pkgutil import resolve_name

import trio

import paxos

PROTOCOLS = ["aenter", "aexit", "aiter", "await", "enter", "exit", "iter", "len", "getitem"]


def arguments(function):
    """Return the names of the positional, all, and the required parameters."""
    every = inspect.signature(function).parameters.values()
    named = [each for each in every if each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD)]
    if function.__name__ == "__new__":
        del named[0]  # the class, which no caller names
    return {
        "by place": [each.name for each in named if each.kind != each.KEYWORD_ONLY],
        "all": [each.name for each in named],
        "required": [each.name for each in named if each.default is each.empty],
    }


def signature(value):
    return arguments(value) if inspect.isfunction(value) or inspect.ismethod(value) else None


def members(path, cls):
    """Yield the public members of a class, and the protocols that it supports."""
    fields = (
        [each.name for each in dataclasses.fields(cls)] if dataclasses.is_dataclass(cls) else []
    )
    for name in (*fields, *dir(cls)):
        if name.strip("_") in PROTOCOLS and name.startswith("__"):
            yield f"{path}.{name}", None
        elif not name.startswith("_"):
            yield f"{path}.{name}", signature(getattr(cls, name, None))


def imported(names):
    """Yield what programs import, and which ``except`` clauses catch each exception."""
    values = {}
    for path in names:
        with suppress(ImportError, AttributeError):
            values[path] = resolve_name(path)
    for path, value in values.items():
        owner, _, name = path.rpartition(".")
        if name == "__init__" and hasattr(values.get(owner), "__struct_fields__"):
            found = arguments(values[owner])  # a struct's constructor is no Python function
            yield path, {key: ["self", *each] for key, each in found.items()}
        else:
            yield path, signature(value)
    classes = {path: value for path, value in values.items() if inspect.isclass(value)}
    for path, cls in classes.items():
        # The list omits protocols, and what a class inherits from the standard library.
        inherited = {name for base in filter(is_standard, cls.__mro__) for name in vars(base)}
        for member, found in members(path, cls):
            if member in names or member.endswith("__") or member.rpartition(".")[2] in inherited:
                yield member, found
    errors = {path: cls for path, cls in classes.items() if issubclass(cls, Exception)}
    bases = errors | {each.__name__: each for each in (OSError, TimeoutError, ValueError)}
    for path, error in errors.items():
        yield from ((f"{path} is a {p}", None) for p, b in bases.items() if issubclass(error, b))


def is_standard(cls):
    return cls.__module__.partition(".")[0] in sys.stdlib_module_names


async def returned(kind, client, client_members):
    """Return the members of a client, of what it offers, and of the results of common calls."""

    async def result(value):
        return await value if inspect.isawaitable(value) else value

    config = client.config
    objects = {
        ".lease()": client.lease(),
        ".semaphore()": client.semaphore("name", 2),
        ".queue().take()": client.queue("name").take(),
        ".config.put()": await result(config.put("key", 1)),
        ".config.get()": await result(config.get("key")),
        ".config.list()": await result(config.list()),
        ".config.compare_and_set()": await result(config.compare_and_set("key", 0, 2)),
        ".config.transaction()": await result(config.transaction({}, put={"key": 3})),
        ".config.delete()": await result(config.delete("key")),
    }
    changes = objects[".config.watch()"] = config.watch(after=0)
    objects[".config.watch()[0]"] = next(changes) if kind == "blocking" else await anext(changes)
    for name in ("config", "checked_config", "schemas", "fleet", "rollouts"):
        objects[f".{name}"] = getattr(client, name)
    for name in ("lock", "elected", "counter", "queue", "registry"):
        objects[f".{name}()"] = getattr(client, name)("name")
    # The list has the members of the client itself, but not of the classes that wrap these.
    found = {
        f"{kind} client.{name}": signature(getattr(type(client), name, None))
        for name in client_members
    }
    for path, value in objects.items():
        found.update(members(f"{kind} client{path}", type(value)))
        for name in getattr(value, "__dict__", ()):
            if not name.startswith("_"):
                found[f"{kind} client{path}.{name}"] = None
    return found


def main():
    names = set(json.load(sys.stdin))
    client_members = re.findall(r"\bpaxos:Client\.([a-z]\w*)", " ".join(names))
    machines = {"config": resolve_name("statemachines.edge_config:EdgeConfig")}

    async def of_async_client(kind):
        async with paxos.open_local(machines, replicas=1) as client:
            return await returned(kind, client, client_members)

    found = dict(imported(names))
    found |= trio.run(of_async_client, "trio") | asyncio.run(of_async_client("asyncio"))
    with paxos.blocking.open_local(machines, replicas=1) as client:
        found |= trio.run(returned, "blocking", client, client_members)
    print(json.dumps(found))


if __name__ == "__main__":
    main()
