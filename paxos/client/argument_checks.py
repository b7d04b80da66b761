"""Validation of client calls: the argument types and the calling context.

A client belongs to one trio run. A request from another run or from a forked process would never
reach the client's task, and the caller would hang. These checks raise an error instead.
"""

from __future__ import annotations

import os
import threading
import weakref
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import Any

import trio
from trio.lowlevel import current_trio_token

from paxos.core.client.urgency import UrgentCommand
from paxos.errors import RequestInvalid

_BYTES_TYPE_SET = frozenset({bytes})


class EventLoopGuard:
    """The trio run that a client belongs to. It must be created inside that run."""

    def __init__(self) -> None:
        self._token: trio.lowlevel.TrioToken | None = current_trio_token()
        self._clock = trio.lowlevel.current_clock()
        self._thread = threading.current_thread().name
        self._pid = os.getpid()
        _loop_guards.add(self)

    def now(self) -> float:
        """Return the run's current time.

        Raises:
            RuntimeError: The caller is not in this run.
        """
        self.check()
        return self._clock.current_time()

    def check(self) -> None:
        """Raise ``RuntimeError`` if the caller is not in this run."""
        try:
            if current_trio_token() is self._token:
                return
        except RuntimeError:
            pass  # not in any trio run; the error below is more helpful
        raise self._wrong_context_error()

    def call_soon(self, function: Callable[[], object]) -> None:
        """Schedule ``function`` in this run, from any thread. Do nothing if the run has ended."""
        if self._token is not None:
            with suppress(trio.RunFinishedError):
                self._token.run_sync_soon(function)

    def invalidate(self) -> None:
        """Mark the run as unavailable. This is called in a forked child."""
        self._token = None

    def _wrong_context_error(self) -> RuntimeError:
        if self._token is None:
            return RuntimeError(
                f"this client was opened by process {self._pid}, and this is process"
                f" {os.getpid()}, forked from it: open a client here"
            )
        return RuntimeError(
            f"this client belongs to the trio run in thread {self._thread!r}, where it was opened:"
            " call it there, from another thread by trio.from_thread.run(...,"
            " trio_token=...), or open a client here"
        )


_loop_guards: weakref.WeakSet[EventLoopGuard] = weakref.WeakSet()


def _invalidate_loop_guards() -> None:
    for run in _loop_guards:
        run.invalidate()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_invalidate_loop_guards)


def validate_payload(machine: object, payload: object, label: str) -> bytes:
    """Check that ``machine`` is a string, and return the bytes-like ``payload`` as bytes.

    A buffer is copied, because the caller may reuse it before the request is sent or retried.

    Args:
        machine: The state machine's name.
        payload: The command or query.
        label: ``"command"`` or ``"query"``, for the error message.

    Raises:
        TypeError: An argument has the wrong type.
    """
    if type(machine) is str and type(payload) is bytes:
        return payload
    if not isinstance(machine, str):
        raise TypeError(f"a state machine's name must be a str, not {_type_name(machine)}")
    if not isinstance(payload, bytes | bytearray | memoryview):
        raise TypeError(_type_error_text(payload, label))
    return payload if isinstance(payload, UrgentCommand) else bytes(memoryview(payload))


def validate_payloads(machine: object, payloads: Sequence[Any], label: str) -> list[bytes]:
    """Like ``validate_payload``, for a sequence of commands or queries, which is copied too."""
    if isinstance(payloads, str | bytes | bytearray | memoryview):
        raise TypeError(
            f"expected a list of {_pluralize(label)} as bytes, not a single {_type_name(payloads)}:"
            " put it in a list"
        )
    if not isinstance(machine, str):
        raise TypeError(f"a state machine's name must be a str, not {_type_name(machine)}")
    payload_list = [*payloads]
    if _BYTES_TYPE_SET.issuperset(map(type, payload_list)):
        return payload_list
    return [validate_payload(machine, payload, label) for payload in payload_list]


def check_choice(value: str, choices: Collection[str], label: str) -> None:
    """Check that ``value`` is one of ``choices``.

    Raises:
        RequestInvalid: It is not. The message lists the choices.
    """
    if value not in choices:
        raise RequestInvalid(
            f"{label} must be one of {', '.join(map(repr, choices))}, not {value!r}"
        )


def _type_error_text(payload: object, label: str) -> str:
    text = f"a {label} must be bytes, not {_type_name(payload)}"
    return f"{text}: encode it, as in text.encode()" if isinstance(payload, str) else text


def _pluralize(label: str) -> str:
    return "queries" if label == "query" else f"{label}s"


def _type_name(value: object) -> str:
    return type(value).__name__
