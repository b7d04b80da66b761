"""The subprocess side of ``cross_process``, which runs commands on a state machine.

Requests and responses are lines of JSON on stdin and stdout. Output that the state machine prints
is redirected to stderr. The clocks can be shifted before any user code is imported. This module
imports no test framework.
"""

from __future__ import annotations

import ctypes
import datetime as dt
import functools
import gc
import importlib
import importlib.util
import json
import os
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, BinaryIO

from paxos.core.state_machine import HasSchema, StateMachine, migrate, supported_versions
from paxos.testing.state_machine_suite import at_newest, fire_timers, run, run_all, stamps, state_of
from statemachines.typed.interface import own_schema


def shift_clocks(offset_s: float) -> None:
    """Shift the clocks of the ``time`` and ``datetime`` modules by ``offset_s``."""
    nanoseconds = int(offset_s * 1e9)
    for name in ("time", "monotonic", "perf_counter"):
        setattr(time, name, _offset_clock(getattr(time, name), offset_s))
        ns_clock_name = f"{name}_ns"
        setattr(time, ns_clock_name, _offset_clock(getattr(time, ns_clock_name), nanoseconds))
    for name in ("localtime", "gmtime", "ctime"):
        setattr(time, name, _default_to_now(getattr(time, name), time.time))
    for name in ("strftime", "asctime"):
        setattr(time, name, _default_to_localtime(getattr(time, name), time.localtime))
    _patch_datetime()


def _offset_clock(clock: Callable[[], Any], offset: float) -> Callable[[], Any]:
    return lambda: clock() + offset


def _default_to_now(
    convert: Callable[[float], Any], now: Callable[[], float]
) -> Callable[..., Any]:
    return lambda seconds=None: convert(now() if seconds is None else seconds)


def _default_to_localtime(
    convert: Callable[..., str], now: Callable[[], Any]
) -> Callable[..., str]:
    # strftime(format[, t]) and asctime([t]) use the current time if t is omitted.
    format_arg_count = 1 if convert.__name__ == "strftime" else 0
    return lambda *args: convert(*args) if len(args) > format_arg_count else convert(*args, now())


def _now(cls: type[dt.datetime], tz: dt.tzinfo | None = None) -> dt.datetime:
    return cls.fromtimestamp(time.time(), tz)


def _patch_datetime() -> None:
    """Replace the clock methods of ``datetime`` and ``date`` in place.

    Subclasses would not do: typed state machines accept only the exact types.
    """
    methods: dict[str, Callable[..., Any]] = {
        "now": _now,
        "utcnow": lambda cls: cls.fromtimestamp(time.time(), dt.UTC).replace(tzinfo=None),
        "today": lambda cls: cls.fromtimestamp(time.time()),
    }
    for kind in (dt.date, dt.datetime):
        (attributes,) = gc.get_referents(vars(kind))  # the dictionary behind the read-only view
        attributes.update(
            {name: classmethod(m) for name, m in methods.items() if name in attributes}
        )
        ctypes.pythonapi.PyType_Modified(ctypes.py_object(kind))


@functools.cache
def load(module_name: str, path: str, attribute: str) -> Callable[[], StateMachine]:
    """Import and return the state machine factory, given its module, file and qualified name."""
    found: Any = _load_module(module_name, path)
    for part in attribute.split("."):
        found = getattr(found, part)
    return found  # type: ignore[no-any-return]


def _load_module(name: str, path: str) -> object:
    loaded = sys.modules.get(name)
    if loaded is None and name != "__main__":
        try:
            loaded = importlib.import_module(name)
        except ImportError:
            loaded = None  # a test module may be importable only by path
    if loaded is not None and _same_file(getattr(loaded, "__file__", None), path):
        return loaded
    alias = name if name != "__main__" and loaded is None else f"elsewhere {name}"
    spec = importlib.util.spec_from_file_location(alias, path)
    if spec is None or spec.loader is None:
        raise ImportError(f"{path} is not a Python file")
    module = importlib.util.module_from_spec(spec)
    sys.modules[alias] = module
    spec.loader.exec_module(module)
    return module


def _same_file(one: str | None, other: str) -> bool:
    return one is not None and Path(one).resolve() == Path(other).resolve()


def handle_request(request: dict[str, Any]) -> dict[str, Any]:
    """Run the commands and queries of one request on a new state machine."""
    factory = load(request["module"], request["path"], request["attribute"])
    commands = [command.encode("latin-1") for command in request["commands"]]
    queries = [query.encode("latin-1") for query in request["queries"]]
    machine = at_newest(factory)()
    results = run_all(machine, commands)
    at = next(stamps())
    query_results = [run(_QueryAdapter(machine), query, at) for query in queries]
    fire_timers(machine)
    migrated_snapshot = _migrated_snapshot(factory(), request["old_version"], commands)
    texts = [
        result.decode("latin-1")
        for result in (*results, *query_results, state_of(machine), migrated_snapshot)
    ]
    return {"texts": texts}


def _migrated_snapshot(machine: StateMachine, version: int, commands: list[bytes]) -> bytes:
    """Apply the commands at an old version, migrate to the newest, and return the snapshot."""
    oldest, newest = supported_versions(machine)
    if not oldest <= version < newest:
        return b""
    at = stamps()
    try:
        if isinstance(machine, HasSchema):
            machine.adopt(version, own_schema(machine, version))
        else:
            migrate(machine, oldest, version, next(at))
        for command in commands:
            with suppress(Exception):  # a failed command is a result like any other
                machine.apply(command, next(at).at_version(version))
        migrate(machine, version, newest, next(at))
        return state_of(machine)
    except Exception as error:  # noqa: BLE001 - the run on a cluster reports it, with the traceback
        return type(error).__qualname__.encode()


class _QueryAdapter:
    """An adapter that exposes ``query`` as ``apply``: the conformance suite only runs commands."""

    def __init__(self, machine: StateMachine) -> None:
        self.apply = lambda query, _at: machine.query(query)
        self.query, self.snapshot, self.restore = machine.query, machine.snapshot, machine.restore


def serve(requests: BinaryIO, responses: BinaryIO) -> None:
    """Handle one request per line until the end of the input."""
    for line in requests:
        try:
            reply = handle_request(json.loads(line))
        except Exception as error:  # noqa: BLE001 - sent to the parent, which raises it
            reply = {"error": f"{type(error).__qualname__}: {error}"}
        responses.write(json.dumps(reply).encode() + b"\n")
        responses.flush()


def main() -> None:
    """Serve on stdin and stdout. The only argument is the clock offset in seconds."""
    responses = os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)
    offset_s = float(sys.argv[1])
    if offset_s:
        shift_clocks(offset_s)
    serve(sys.stdin.buffer, responses)


if __name__ == "__main__":
    main()
