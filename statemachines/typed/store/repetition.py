"""A check for nondeterminism that the scan cannot see: two trial runs must have the same effect.

They must not use the network either. Only ``open_local`` can refuse that at run time: on a real
node it would depend on the process, for example on whether a connection is open already.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import cache, partial
from traceback import walk_stack
from typing import Any

from statemachines.common.trial_runs import TRIAL_NETWORK_EVENTS
from statemachines.typed.checks.findings import is_exempt
from statemachines.typed.store.object_store import ObjectStore
from statemachines.typed.values.state import StateError

_RESULT = "its result"

_NETWORK_EVENTS = (
    "socket.connect",
    "socket.sendto",
    "socket.sendmsg",
    "socket.getaddrinfo",
    "socket.gethostbyname",
    "http.client.send",
    "smtplib.send",
)
_LOGGING_PACKAGES = ("logging", "loguru", "structlog")


def check_repeatable(store: ObjectStore, name: str, command: Callable[[Any], bytes]) -> None:
    """Run a command twice without keeping its changes.

    Raises:
        StateError: The runs differ, or the command tries to use the network.
    """
    _install_audit_hook()
    events: list[str] = []
    first, second = (_effect(store, partial(_run_offline, command, events)) for _ in range(2))
    if events:
        raise StateError(
            f"{name} uses the network ({events[0]}), which it would do on every replica and again"
            " at each restart: do it in the client, or in a task that it starts with .enqueue(...)"
        )
    for part in {**first, **second}:
        if first.get(part) != second.get(part):
            raise StateError(
                f"{name} is not deterministic: two runs on the same state differ in {part}. Use"
                " at.now, at.uuid() and at.random, and keep all data in fields of the state"
            )


def _run_offline(command: Callable[[Any], bytes], events: list[str], state: Any) -> bytes:
    TRIAL_NETWORK_EVENTS.set(events)  # the context ends with the call
    return command(state)


@cache
def _install_audit_hook() -> None:
    sys.addaudithook(_refuse_network)


def _refuse_network(event: str, _: object) -> None:
    if event not in _NETWORK_EVENTS or (events := TRIAL_NETWORK_EVENTS.get(None)) is None:
        return
    for frame, line in walk_stack(sys._getframe()):
        package = str(frame.f_globals.get("__name__")).partition(".")[0]
        if frame.f_code is _run_offline.__code__:
            break
        if package in _LOGGING_PACKAGES or is_exempt(
            frame.f_code.co_filename, line, frame.f_globals
        ):
            return
    events.append(event)
    raise StateError("a command cannot use the network")  # before anything is sent


def _effect(store: ObjectStore, command: Callable[[Any], bytes]) -> dict[str, object]:
    try:
        result, changes = store.effect_of(command)
    except MemoryError:
        raise
    except Exception as error:  # noqa: BLE001 - the real run raises it again
        return {_RESULT: type(error)}
    return {_RESULT: result, **changes}
