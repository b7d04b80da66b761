"""The base classes of commands, queries and watches, and the encoding of requests and results.

A request is encoded as the wire name of its class and a map of its fields, and a result as its
value.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping
from functools import cache
from typing import Any, Generic, NamedTuple, TypeVar, get_args, get_origin

from paxos.core.state_machine import CommandFailed, Stamp
from statemachines.common.requests import RequestInvalid
from statemachines.typed.encoding import ITEMS_MAX, Mismatch, from_bytes, to_bytes
from statemachines.typed.forms import Form
from statemachines.typed.names import valid_name, wire_name
from statemachines.typed.serialization import form_of, record_form

S = TypeVar("S")
R = TypeVar("R")

NOT_KNOWN = "the replicas do not know this request: they run another release of the state machine"
"""The start of the error for every request that cannot be decoded.

This text is replicated state, so it cannot change. Typed clients raise ``RequestNotKnown`` for it.
"""


class _Request(ABC):  # noqa: B024 - each subclass has its own abstract method
    # No other attribute is defined here: a dataclass field of that name would take it as a default.
    __sent_by_clients__ = True

    def __init_subclass__(cls, *, name: str | None = None, **options: Any) -> None:
        super().__init_subclass__(**options)
        # ``dataclass(slots=True)`` recreates the class without ``name``, but copies its attributes.
        if name is not None:
            cls.__wire_name__ = valid_name(name)  # type: ignore[attr-defined]


class Command(_Request, Generic[S, R]):
    """A command that changes a state ``S`` and returns an ``R``. Subclass as a frozen dataclass.

    The log stores the class's name. To rename the class, keep the old name as its wire name:
    ``class AddStock(Command[Inventory, int], name="Restock")``.

    In a cluster with ACLs, a command requires ``write`` permission on the whole state machine. To
    require other permissions, define ``needs(self, state)``, which returns or yields ``paxos.Need``
    and ``paxos.Ownership`` values.
    """

    @abstractmethod
    def apply(self, state: S, at: Stamp, /) -> R:
        """Change the state. To reject the command, raise ``CommandFailed`` before any change.

        This method must be deterministic. Use only the state, the command's fields and ``at``. Do
        not depend on a clock, randomness or the iteration order of a set.
        """


class Query(_Request, Generic[S, R]):
    """A query that reads an ``R`` from a state ``S``. Subclass as a frozen dataclass.

    ``name=`` and ``needs`` work as for ``Command``. The default permission is ``read``.
    """

    @abstractmethod
    def answer(self, state: S, /) -> R:
        """Read the state without changing it. To reject the query, raise ``CommandFailed``."""


class Watch(_Request, Generic[S, R]):
    """A request that waits until a state ``S`` has an event ``R``. Subclass as a frozen dataclass.

    ``name=`` and ``needs`` work as for ``Command``. The default permission is ``read``.
    """

    @abstractmethod
    def answer(self, state: S, /) -> R | None:
        """Return the event, or None to keep waiting. Do not change the state.

        This is called when the watch arrives and after each batch of commands, so it must be fast.
        It does not see the states within a batch. To reject the watch, raise ``CommandFailed``.
        """


Request = Command[Any, Any] | Query[Any, Any] | Watch[Any, Any]

KINDS = (Command, Query, Watch)


def request_bytes(request: Request) -> bytes:
    """Encode a command, query or watch for the state machine.

    Raises:
        RequestInvalid: A field does not match its annotation.
        TypeError: The argument is a class, not an instance.
    """
    if isinstance(request, type):
        raise TypeError(f"{request.__name__} is a class: pass an instance, {request.__name__}(...)")
    made = type(request)
    try:
        data = to_bytes((wire_name(made), record_form(made).pack(request)))
    except Mismatch as fault:
        raise RequestInvalid(str(fault)) from None
    if len(data) > ITEMS_MAX:  # each item takes at least one byte
        try:
            from_bytes(data, ITEMS_MAX)
        except Mismatch:
            raise RequestInvalid(
                f"{made.__name__} has a collection of more than {ITEMS_MAX:,} items"
            ) from None
    return data


def request_of(data: bytes, known: Mapping[str, Any]) -> Any:
    """Decode a request of one of the ``known`` classes, or raise ``CommandFailed(NOT_KNOWN)``."""
    try:
        plain = from_bytes(data, ITEMS_MAX)
        if type(plain) is tuple and len(plain) == 2 and type(plain[0]) is str and plain[0] in known:
            return record_form(known[plain[0]]).unpack(plain[1])
    except Mismatch:
        pass
    raise CommandFailed(NOT_KNOWN)


def result_annotation(request: type) -> Any:
    """Return the ``R`` in the ``Command[S, R]``, ``Query[S, R]`` or ``Watch[S, R]`` of a class."""
    for each in request.__mro__:
        for base in vars(each).get("__orig_bases__", ()):
            if get_origin(base) in KINDS:
                return get_args(base)[1]
    raise TypeError(
        f"{request.__qualname__} must derive from Command[state, result], or Query or Watch"
    )


def _find_result_form(request: type) -> Form:
    annotation = result_annotation(request)
    try:
        return form_of(annotation)
    except TypeError as error:
        raise TypeError(f"the result of {request.__qualname__}: {error}") from None


result_form: Callable[[type], Form] = cache(_find_result_form)
"""Returns the serializer for the results of a request class."""


class Requests(NamedTuple):
    """The request classes of a machine, by wire name."""

    commands: dict[str, Any]
    queries: dict[str, Any]
    watches: dict[str, Any]


def index_requests(classes: Iterable[Any]) -> Requests:
    """Validate request classes, and group them by kind.

    Raises:
        TypeError: A class is not a request, cannot be replicated, or shares its wire name.
    """
    found = Requests({}, {}, {})
    named: dict[str, type] = {}
    for each in classes:
        is_class = isinstance(each, type)
        groups = [
            g for g, kind in zip(found, KINDS, strict=True) if is_class and issubclass(each, kind)
        ]
        if len(groups) != 1:
            raise TypeError(
                f"each request must be a Command or a Query or a Watch class, but {each!r} is not"
            )
        name = wire_name(each)
        if name in named:
            raise TypeError(
                f"each request needs a unique name, but {named[name].__qualname__} and"
                f" {each.__qualname__} are both stored as {name!r}"
            )
        record_form(each)  # validate now, not at the first request
        result_form(each)
        named[name] = groups[0][name] = each
    return found
