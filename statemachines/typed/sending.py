"""What a program at an edge gets back for the commands that it sends: receipts and rejections."""

# ruff: noqa: ASYNC109 - a timeout ends the request with an outcome, which a cancel scope cannot do

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any, Generic, TypeVar

from paxos.core.state_machine import CommandFailed, request_name
from paxos.error_texts import SendQueueFull, SendRequestInvalid, decode_request_error, parse_failure
from paxos.errors import (
    OutcomeUnknown,
    RequestRefused,
    ResultUnavailable,
)
from statemachines.common.requests import AnswerInvalid, RequestInvalid
from statemachines.common.send_format import (
    EDGE_MACHINE,
    Kind,
    StoredRejection,
    Verdict,
    decode_response,
    encode_request,
)
from statemachines.typed.codec.defaults import DEFAULT_VALUE_MARKER
from statemachines.typed.requests.base import Command, decode_request, decode_request_result, parse
from statemachines.typed.requests.rejections import ERROR_CLASS_SEPARATOR, decode_rejection
from statemachines.typed.values.encoding import Mismatch, from_bytes
from statemachines.typed.values.names import wire_name

R = TypeVar("R")
C = TypeVar("C", bound=Command[Any, Any])

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class QueueFull(RequestRefused):
    """The edge's send queue is at its size limit, so the command was not accepted."""


class ResultNotKept(ResultUnavailable):
    """The sent command **was applied**, but its result was too large to keep, or was purged."""

    applied = True


@dataclass(frozen=True)
class Rejection:
    """A sent command that the cluster rejected. The edge keeps it until it is dismissed.

    Attributes:
        number: The number of its receipt.
        sent_at: When the edge accepted it, by the edge's clock.
        name: The wire name of its class.
        reason: The error text.
        is_certain: False if another copy of the edge's data directory uploaded the command. The
            cluster may then have applied it.
    """

    number: int
    sent_at: datetime
    name: str
    reason: str
    is_certain: bool
    _command: bytes = field(repr=False)

    def command(self, *classes: type[C]) -> C:
        """Return the command, which must be of one of these classes.

        Raises:
            TypeError: None of the classes has the command's name and fields.
        """
        try:
            command: C = decode_request(self._command, {wire_name(cls): cls for cls in classes})
        except CommandFailed:
            names = " or ".join(cls.__name__ for cls in classes) or "no class"
            raise TypeError(
                f"command {self.number} is a {self.name}, and does not match {names}: pass the"
                " class that sent it"
            ) from None
        return command

    def _describe_command(self) -> str:
        return describe_command(self._command)


def describe_command(command: bytes) -> str:
    """Return a command with its wire names, for an operator who has no classes."""
    try:
        name, fields, _ = parse(command)
    except CommandFailed:
        return repr(command)
    return name + _describe_value(fields)


def describe_outcome(verdict: int, data: bytes) -> str:
    """Return what a command did, such as ``returned 2``."""
    if verdict == Verdict.REJECTED:
        return f"was rejected: {data.decode(errors='replace').partition(ERROR_CLASS_SEPARATOR)[0]}"
    if verdict == Verdict.RESULT_NOT_KEPT:
        return "returned a result that was not kept"
    if verdict != Verdict.APPLIED:
        return "had an unknown outcome"
    try:
        return f"returned {_describe_value(from_bytes(data))}"
    except Mismatch:  # the cluster's release may have types that this one lacks
        return f"returned {data!r}"


def _describe_value(value: object) -> str:
    if isinstance(value, dict):  # a record
        names = {name: name.removeprefix(DEFAULT_VALUE_MARKER) for name in value}
        pairs = (f"{name}={_describe_value(value[key])}" for key, name in names.items() if name)
        return f"({', '.join(pairs)})"
    if isinstance(value, tuple):
        return f"[{', '.join(map(_describe_value, value))}]"
    return repr(value) if isinstance(value, str) else str(value)


def decode_rejections(response: bytes) -> list[Rejection]:
    """Decode one page of ``Kind.REJECTIONS``."""
    return [
        Rejection(
            stored.number,
            _EPOCH + timedelta(microseconds=stored.time),
            request_name(stored.command).decode(errors="replace"),
            stored.reason.partition(ERROR_CLASS_SEPARATOR)[0],
            stored.verdict == Verdict.REJECTED,
            stored.command,
        )
        for stored in map(StoredRejection._make, decode_response(response))
    ]


def dismissal_numbers(rejections: Iterable[Rejection | int]) -> list[int]:
    """Return the numbers of rejections, or raise ``TypeError``."""
    numbers = [each.number if isinstance(each, Rejection) else each for each in rejections]
    for number in numbers:
        if type(number) is not int:
            raise TypeError(f"dismiss() takes rejections or their numbers, not {number!r}")
    return numbers


@contextmanager
def queue_errors() -> Iterator[None]:
    """Convert the failure of a request to a send queue. It is not a rejection by the cluster."""
    try:
        yield
    except CommandFailed as failure:
        raise _convert_queue_error(failure) from None


def _convert_queue_error(failure: CommandFailed) -> Exception:
    match cause := parse_failure(failure):
        case SendQueueFull():
            note = ". A small disk lowers the limit too" if cause.detail else ""
            return QueueFull(cause.reason + note)
        case SendRequestInvalid():
            return RequestInvalid(cause.detail)
        case _:
            return RequestInvalid(
                "only an edge has a send queue, and this client is connected to something else."
                " Connect to the site's edge, or call submit() at the cluster"
            )


class _ReceiptBase(Generic[R]):
    """The parts of a receipt that do not wait."""

    def __init__(
        self, client: Any, machine: str, command: Command[Any, R], response: bytes
    ) -> None:
        number, digest = decode_response(response)
        self.number: int = number
        """The command's position among those that this edge has sent to the state machine."""
        self._command = command
        self._watch_once: Callable[..., Any] = client.watch_once
        self._machine, self._digest = machine, digest

    def __repr__(self) -> str:
        name = type(self._command).__name__
        return f"<typed.{type(self).__name__} {self.number} for {name} to {self._machine!r}>"

    def _watch(self, timeout: float | None) -> Any:
        query = encode_request(Kind.OUTCOME, self._machine, self.number, self._digest)
        options = {} if timeout is None else {"timeout": timeout}
        return self._watch_once(EDGE_MACHINE, query, **options)

    def _convert_error(self, error: CommandFailed | RequestRefused) -> Exception:
        if isinstance(error, CommandFailed):
            return _convert_queue_error(error)
        # Not ``RequestRefused``, which says that a retry is safe.
        return OutcomeUnknown(
            f"command {self.number} is stored at the edge, and has no result yet. Do not send it"
            " again: call result() later. `paxos edge queue` shows what it waits for"
        )

    def _decode_outcome(self, response: bytes) -> R:
        verdict, data = decode_response(response)
        name = type(self._command).__name__
        if verdict == Verdict.REJECTED:
            raise decode_rejection(decode_request_error(data.decode(errors="replace"), 0))
        if verdict == Verdict.RESULT_NOT_KEPT:
            raise ResultNotKept(f"{name} was applied, but its result was not kept", 0)
        if verdict != Verdict.APPLIED:
            raise OutcomeUnknown(data.decode(errors="replace"))
        try:
            result: R = decode_request_result(self._command, data)
        except Mismatch as error:
            raise AnswerInvalid(
                f"{name} was applied, but its result cannot be decoded; the replicas run a"
                f" different release: {error}"
            ) from None
        return result


class Receipt(_ReceiptBase[R]):
    """The proof that a command is on the edge's disk. The upload does not depend on the receipt."""

    async def result(self, *, timeout: float | None = None) -> R:
        """Wait until the cluster has processed the command, and return its result.

        Args:
            timeout: The timeout in seconds. None waits for as long as the link is down.

        Raises:
            CommandFailed: The cluster rejected the command, as for ``Client.submit``.
            OutcomeUnknown: The timeout has passed, and the command stays in the queue. Or the edge
                no longer has the outcome, which it keeps for a day.
            ResultNotKept: The command was applied, but the edge does not have its result.
        """
        try:
            _, response = await self._watch(timeout)
        except (CommandFailed, RequestRefused) as error:
            raise self._convert_error(error) from None
        return self._decode_outcome(response)


class BlockingReceipt(_ReceiptBase[R]):
    """A synchronous version of ``Receipt``."""

    def result(self, *, timeout: float | None = None) -> R:
        """Block until the cluster has processed the command; see ``Receipt.result``."""
        try:
            _, response = self._watch(timeout)
        except (CommandFailed, RequestRefused) as error:
            raise self._convert_error(error) from None
        return self._decode_outcome(response)
