"""Calls to the user's state machine, with checks of what each method returns or raises."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from jepsen_like.harness import properties
from jepsen_like.harness.properties import Broken, beside, display, keep
from paxos.core.hooks import ordinary
from paxos.core.recursion import even_recursion_budget
from paxos.core.results import describe_failure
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
        return display().result(self.request, self.data)


def state_of(machine: StateMachine) -> bytes:
    """Return the snapshot of a state machine as one byte string.

    Raises:
        Broken: Taking the snapshot failed.
    """
    return b"".join(chunks_of(machine))


def chunks_of(machine: StateMachine) -> list[bytes]:
    """Return the snapshot of a state machine as a list of chunks.

    Raises:
        Broken: ``snapshot`` raised, or produced a chunk that is not bytes.
    """
    try:
        chunks = list(machine.snapshot())
    except Exception as error:
        raise Broken(properties.SNAPSHOT_WORKS, f"snapshot raised {error!r}") from error
    for chunk in chunks:
        text = "snapshot returned a chunk that is {!r}, not bytes"
        keep(isinstance(chunk, bytes), properties.SNAPSHOT_WORKS, text, chunk)
    return chunks


def restored(factory: Factory, chunks: Iterable[bytes]) -> StateMachine:
    """Return a new state machine, restored from ``chunks``.

    Raises:
        Broken: ``restore`` raised.
    """
    machine = factory()
    try:
        machine.restore(chunks)
    except Exception as error:
        text = f"restore raised {error!r} on the output of snapshot"
        raise Broken(properties.SNAPSHOT_WORKS, text) from error
    return machine


def call(verb: Callable[..., bytes | None], *arguments: object) -> Answer | None:
    """Call a state machine method as the executor does, turning exceptions into failed results.

    Every call gets the same available recursion depth, as it does on a replica. A result of None is
    returned unchanged.

    Raises:
        Broken: The method returned something other than bytes or None.
    """
    request = arguments[0] if isinstance(arguments[0], bytes) else b""
    counter, taken = even_recursion_budget()
    try:
        result = verb(*arguments)
    except BaseException as error:  # noqa: BLE001 - a replica also turns it into the result
        failure = ordinary(error)
        return Answer(describe_failure(error), True, request, failure)
    finally:
        counter.value += taken
    if result is None:
        return None
    text = "{} returned {!r}, which is not bytes"
    name = getattr(verb, "__name__", "it")
    keep(isinstance(result, bytes), properties.RESULTS_ARE_BYTES, text, name, result)
    return Answer(result, False, request)


class SlowReading:
    """Reads a snapshot one chunk at a time, as a node does while it keeps applying commands.

    Args:
        name: The node name, for the failure report.
        machine: The state machine. Its ``snapshot`` method is called immediately.
    """

    def __init__(self, name: str, machine: StateMachine) -> None:
        self._name = name
        self._right = chunks_of(machine)
        self._taken: list[bytes] = []
        try:
            self._chunks = iter(machine.snapshot())
        except Exception as error:
            raise Broken(properties.SNAPSHOT_WORKS, f"snapshot raised {error!r}") from error

    def read(self) -> bytes | None:
        """Return the next chunk, or None at the end.

        Raises:
            Broken: The chunks differ from the state at the time of the ``snapshot`` call, or end
                early.
        """
        try:
            chunk = next(self._chunks, None)
        except Exception as error:
            text = f"reading a snapshot of {self._name} after further commands raised {error!r}"
            raise Broken(properties.SNAPSHOT_STANDS_STILL, text) from error
        if chunk is not None:
            self._taken.append(chunk)
        text = "a snapshot of {} was {} when read immediately, but {} when read later"
        right = self._right if chunk is None else self._right[: len(self._taken)]
        facts = (self._name, *beside(b"".join(self._right), b"".join(self._taken)))
        keep(self._taken == right, properties.SNAPSHOT_STANDS_STILL, text, *facts)
        return chunk
