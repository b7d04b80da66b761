"""Calls to the user's state machine, with checks of what each method returns or raises."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from jepsen_like.harness import properties
from jepsen_like.harness.properties import (
    PropertyViolation,
    current_formatter,
    diff_snapshots,
    require,
)
from paxos.core.serving.hooks import as_exception
from paxos.core.serving.recursion import set_recursion_budget
from paxos.core.serving.results import describe_failure
from paxos.core.state_machine import StateMachine
from paxos.errors import is_crash

Factory = Callable[[], StateMachine]


@dataclass(frozen=True, slots=True)
class Answer:
    """The result of a command, query or watch.

    Attributes:
        data: The result or, if the request failed, the error message.
        failed: Whether the request failed.
        request: The request, which is needed to decode the result for a report.
        error: The exception, if the state machine was called directly and raised one.
    """

    data: bytes
    failed: bool
    request: bytes = field(default=b"", compare=False)
    error: Exception | None = field(default=None, compare=False)

    @property
    def crashed(self) -> bool:
        """Whether the state machine raised an exception other than ``CommandFailed``."""
        return self.error is not None and is_crash(self.error)

    def unwrap(self) -> bytes:
        """Return the result, or raise the exception again."""
        if self.error is not None:
            raise self.error
        return self.data

    def __str__(self) -> str:
        if self.failed:
            return f"an error ({self.data.decode(errors='backslashreplace')})"
        return current_formatter().result(self.request, self.data)


def snapshot_bytes(machine: StateMachine) -> bytes:
    """Return the snapshot of a state machine as one byte string.

    Raises:
        PropertyViolation: Taking the snapshot failed.
    """
    return b"".join(snapshot_chunks(machine))


def snapshot_chunks(machine: StateMachine) -> list[bytes]:
    """Return the snapshot of a state machine as a list of chunks.

    Raises:
        PropertyViolation: ``snapshot`` raised, or produced a chunk that is not bytes.
    """
    try:
        chunks = list(machine.snapshot())
    except Exception as error:
        raise PropertyViolation(
            properties.SNAPSHOT_SUCCEEDS, f"snapshot raised {error!r}"
        ) from error
    for chunk in chunks:
        text = "snapshot returned a chunk that is {!r}, not bytes"
        require(isinstance(chunk, bytes), properties.SNAPSHOT_SUCCEEDS, text, chunk)
    return chunks


def take_effect(machine: StateMachine) -> int:
    """Return the checksum of what a typed state machine has changed since the last call, or 0."""
    take = getattr(machine, "_paxos_take_effect", None)
    return 0 if take is None else int(take())


def restore_machine(factory: Factory, chunks: Iterable[bytes]) -> StateMachine:
    """Return a new state machine, restored from ``chunks``.

    Raises:
        PropertyViolation: ``restore`` raised.
    """
    machine = factory()
    try:
        machine.restore(chunks)
    except Exception as error:
        text = f"restore raised {error!r} on the output of snapshot"
        raise PropertyViolation(properties.SNAPSHOT_SUCCEEDS, text) from error
    return machine


def call(method: Callable[..., bytes | None], *arguments: object) -> Answer | None:
    """Call a state machine method as the executor does, turning exceptions into failed results.

    Every call gets the same available recursion depth, as it does on a replica. A result of None is
    returned unchanged.

    Raises:
        PropertyViolation: The method returned something other than bytes or None.
    """
    request = arguments[0] if isinstance(arguments[0], bytes) else b""
    counter, extra_depth = set_recursion_budget()
    try:
        result = method(*arguments)
    except BaseException as error:  # noqa: BLE001 - a replica also turns it into the result
        failure = as_exception(error)
        return Answer(describe_failure(error), True, request, failure)
    finally:
        counter.value += extra_depth
    if result is None:
        return None
    text = "{} returned {!r}, which is not bytes"
    name = getattr(method, "__name__", "it")
    require(isinstance(result, bytes), properties.RESULTS_ARE_BYTES, text, name, result)
    return Answer(result, False, request)


class LazySnapshotReader:
    """Reads a snapshot one chunk at a time, as a node does while it keeps applying commands.

    Args:
        name: The node name, for the failure report.
        machine: The state machine. Its ``snapshot`` method is called immediately.
    """

    def __init__(self, name: str, machine: StateMachine) -> None:
        self._name = name
        self._expected_chunks = snapshot_chunks(machine)
        self._chunks_read: list[bytes] = []
        try:
            self._chunks = iter(machine.snapshot())
        except Exception as error:
            raise PropertyViolation(
                properties.SNAPSHOT_SUCCEEDS, f"snapshot raised {error!r}"
            ) from error

    def read(self) -> bytes | None:
        """Return the next chunk, or None at the end.

        Raises:
            PropertyViolation: The chunks differ from the state at the time of the ``snapshot``
                call, or end early.
        """
        try:
            chunk = next(self._chunks, None)
        except Exception as error:
            text = f"reading a snapshot of {self._name} after further commands raised {error!r}"
            raise PropertyViolation(properties.SNAPSHOT_ISOLATED, text) from error
        if chunk is not None:
            self._chunks_read.append(chunk)
        text = "a snapshot of {} was {} when read immediately, but {} when read later"
        expected = (
            self._expected_chunks
            if chunk is None
            else self._expected_chunks[: len(self._chunks_read)]
        )
        args = (
            self._name,
            *diff_snapshots(b"".join(self._expected_chunks), b"".join(self._chunks_read)),
        )
        require(self._chunks_read == expected, properties.SNAPSHOT_ISOLATED, text, *args)
        return chunk
