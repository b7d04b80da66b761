"""The base classes of commands, queries and watches, and the encoding of requests and results.

A request is encoded as the wire name of its class and a map of its fields, and a result as its
value. In format 1, both omit the fields that equal their defaults, and the replica's constructors
convert the fields again. Format 2 adds the key ``DEFAULT_VALUE_MARKER`` to the map, and delivers
exactly what was sent: the request and its result include the sender's defaults (see ``defaults``),
constructors cannot change a field (see ``records``), and a rejection includes its class (see
``rejections``).

A client does not know the cluster's level, so its fields have UTC offsets, which every release can
decode. If a request or its result can hold a ``datetime``, the marker's value is the text of
``zones.split_zones``. Replicas ignore it below feature level 10. It also says that the sender can
decode zones: the result of a request without it has only offsets.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from enum import Enum, auto
from typing import Any, Generic, NamedTuple, TypeVar, get_args, get_origin

from paxos.core.state_machine import CommandFailed, Stamp
from statemachines.common.requests import RequestInvalid
from statemachines.typed.codec.arms import kinds_in
from statemachines.typed.codec.defaults import (
    DEFAULT_VALUE_MARKER,
    make_default_adder,
    make_default_resolver,
)
from statemachines.typed.codec.native_encoding import select_encoder
from statemachines.typed.codec.serialization import classes_in, form_of, record_serializer
from statemachines.typed.codec.serializers import Convert, Serializer
from statemachines.typed.codec.validation import validator
from statemachines.typed.requests.size_limits import check_total_size
from statemachines.typed.values.annotations import generic_bases, resolve
from statemachines.typed.values.caching import cache_by_class
from statemachines.typed.values.dates import Real
from statemachines.typed.values.encoding import ITEMS_MAX, Mismatch, from_bytes, to_bytes
from statemachines.typed.values.names import (
    declared_fields,
    is_pydantic_model,
    is_record,
    validate_name,
    wire_name,
)
from statemachines.typed.values.nesting import REQUEST_DEPTH_MAX, is_request_too_deep
from statemachines.typed.values.records import Decoding
from statemachines.typed.values.state import State
from statemachines.typed.values.switches import old_values
from statemachines.typed.values.zones import ZoneError, join_zones, split_zones, without_zones

S = TypeVar("S")
R = TypeVar("R")

NOT_KNOWN = "the replicas do not know this request: they run another release of the state machine"
"""The start of the error for every request that cannot be decoded.

This text is replicated state, so it cannot change. Typed clients raise ``RequestNotKnown`` for it.
"""

_FIXED_SIZE_KINDS = frozenset(
    {"scalar", "literal", "enum", "flags", "text", "secret", "fields", "tuple", "optional", "union"}
)


class _Request(ABC):  # noqa: B024 - each subclass has its own abstract method
    # No other attribute is defined here: a dataclass field of that name would take it as a default.
    __sent_by_clients__ = True

    def __init_subclass__(
        cls, *, name: str | None = None, background: bool | None = None, **options: Any
    ) -> None:
        super().__init_subclass__(**options)
        if background is not None:
            if Command in cls.__mro__:
                raise TypeError(
                    f"{cls.__qualname__} is a command, and commands run one at a time: remove"
                    " background=. For slow work, enqueue a task"
                )
            if type(background) is not bool:
                raise TypeError(f"background= takes True or False, not {background!r}")
            cls.__background__ = background  # type: ignore[attr-defined]
        # ``dataclass(slots=True)`` recreates the class without ``name``, but copies its attributes.
        if name is not None:
            cls.__wire_name__ = validate_name(name)  # type: ignore[attr-defined]

    @classmethod
    def __subclasshook__(cls, other: type) -> Any:
        # Before ``ABCMeta`` says that a query is not a ``Command``, it asks every command class in
        # the process, and each one caches its answer. That takes quadratic time and memory.
        return cls in other.__mro__ if cls in REQUEST_BASE_CLASSES else NotImplemented


class Command(_Request, Generic[S, R]):
    """A command that changes a state ``S`` and returns an ``R``. Subclass as a frozen dataclass.

    The log stores the class's name. To rename the class, keep the old name as its wire name:
    ``class AddStock(Command[Inventory, int], name="Restock")``. A subclass does not inherit it.

    In a cluster with ACLs, a command requires ``write`` permission on the whole state machine. To
    require other permissions, define ``needs(self, state)``, which returns or yields
    ``paxos.RequiredPermission`` and ``paxos.Ownership`` values.

    **Validation.** The client raises ``RequestInvalid`` and sends nothing if a field has the wrong
    type, or the request is too large. A collection may have 10,000 items. The whole request may
    have 250,000 collections and records, and 2,500,000 items, because every replica must create
    them.

    A value arrives exactly as it was created. If ``__post_init__`` converts euros to cents, the
    replica does not convert the amount again, but an exception from it there still rejects the
    request. ``__post_init__`` does not get the version, so check a limit that may change in
    ``apply``. To raise a limit that is in ``__post_init__``, move the check to ``apply``, raise the
    same exception there, and branch on ``at.version``.

    The validators of a pydantic model in a field run only where you create the model, which is the
    client. Repeat important checks in ``apply``, so that they also hold for a client with other
    code.

    **Defaults.** A field's ``default_factory`` runs in the client, so ``uuid4`` is a safe one. If
    the classes of a client and a replica differ, the receiver of a request or result gets the
    sender's default. It ignores a field that only the sender has, as long as that field is at its
    default. Otherwise ignoring it would lose data, so a request raises ``RequestNotKnown``. A
    result raises ``AnswerInvalid``, unless its class lists the field in ``__removed_fields__``.
    """

    @abstractmethod
    def apply(self, state: S, at: Stamp, /) -> R:
        """Change the state. To reject the command, raise ``CommandFailed`` or a subclass.

        This method must be deterministic. Use only the state, the command's fields and ``at``. Do
        not depend on a clock, randomness or the iteration order of a set that the method builds.

        **Exception handlers.** ``KeyboardInterrupt``, a signal handler's ``SystemExit`` and
        ``MemoryError`` reach only one replica, which must stop. If the command catches one and goes
        on, that replica diverges. So the determinism scan logs a warning about a handler or a
        ``contextlib.suppress`` that swallows one, and about ``return`` in a ``finally`` block. That
        check needs source files, and does not stop a node. It does not report ``except Exception``,
        which catches ``MemoryError`` too. Around a large allocation, name the errors that you
        expect.

        **Recursion** has a fixed limit of about 890 frames, so that all replicas raise
        ``RecursionError`` at the same depth. Do not call ``sys.setrecursionlimit`` while a command
        runs. Queries run under your program's own limit.

        **Module-level constants** are safe to store. If a command stores ``EMPTY = []`` and appends
        to it, the state keeps the item, and the library empties ``EMPTY`` again. The same holds for
        the default in ``carts.get(user, EMPTY)``. After a failed command, it also holds for a
        constant in a variable, and for a constant record of a class that the state holds. A plain
        container or record that commands only read is never touched. This protection has limits,
        which a copy such as ``list(EMPTY)`` avoids:

        - Any other change of a constant stays, and replicas can then diverge. An example is a
          rejection after appending to ``Cart(items=NO_ITEMS).items``. The node logs a warning.
        - If a command passes a constant on, such as to a record or a library, a change by another
          thread during that command is undone too. The inner containers of a shallow copy count as
          passed on. So do a container such as a ``defaultdict``, and all constants of code without
          source files.
        - Before each command, the library copies about 5,000 items of defaults and records, 5,000
          of constants in variables, and 1,000 of other constants. Beyond that, a constant is
          protected only if the command stores it or visibly changes it, as in
          ``cart.append(item)``. It then gets back the content that it had at the first command.
        """


class Query(_Request, Generic[S, R]):
    """A query that reads an ``R`` from a state ``S``. Subclass as a frozen dataclass.

    ``name=`` and ``needs`` work as for ``Command``. The default permission is ``read``.

    After 20 to 40 ms, a query is interrupted at its next *scan*: a loop over a dictionary, sorted
    map or index of the state, or a read of many records. The scan raises ``Interrupted``, which
    ``except Exception`` does not catch. The query starts again in a thread, on a copy of the state,
    and later ones of its class go there directly until one is fast. A node runs two at a time. A
    query whose caller has gone ends at its next scan, so release locks with ``with``.

    A query that uses a *shared object*, such as a lock, a cache or a metric, stays where it is, and
    writes wait for it. ``class Export(Query[Blog, str], background=True)`` always runs in a thread,
    so it must be thread-safe. Prometheus metrics, OpenTelemetry tracers and Sentry are. A
    ``Markdown()`` is not: create one inside ``answer``, and declare ``background=True`` too,
    because that library has globals. ``background=False`` never runs in a thread. A subclass
    inherits the declaration, and watches follow the same rules.

    To find shared objects, the node inspects the query's class, the functions that it calls, and
    every method of the state's and the result's classes. Immutable constants are not shared, nor is
    a global dictionary or list of them that the query only reads. If other code changes such a
    global, or what a cached function has returned, declare ``background=False``. Anything that the
    node does not recognize counts as shared, and so does an ``import`` inside a function.

    Code between scans cannot be interrupted, so its first run blocks the replica, and two endless
    queries occupy both threads until a restart. Once a run has taken 0.25 s, every node starts that
    class in a thread, until 100 in a row were fast. The copy needs a ``State`` in a ``Machine``
    that is not subclassed, or a hand-written machine with ``copy_for_queries``.
    """

    @abstractmethod
    def answer(self, state: S, /) -> R:
        """Read the state without changing it. To reject the query, raise ``CommandFailed``.

        While a migration is pending, an upgraded node refuses a query that reads a new field,
        because the field is not filled yet. To answer anyway, add a keyword parameter ``version``,
        which gets the version in force. Its default matters only in unit tests.

        - A new field of a nested dataclass counts too, and so does returning that whole dataclass,
          even if the migration does not fill the field. If a ``TypedDict`` has a new key, any use
          of that dictionary counts.
        - Queries normally go to the leader, so they are refused from the leader's upgrade until the
          switch. With follower reads, a retry can still reach a node with the old code.
        - The client retries, and raises ``RequestRefused`` at its timeout. A read with ``max_age``
          or ``level="local"`` raises it at once. A watch waits for the switch.
        """


class Watch(_Request, Generic[S, R]):
    """A request that waits until a state ``S`` has an event ``R``. Subclass as a frozen dataclass.

    ``name=`` and ``needs`` work as for ``Command``. The default permission is ``read``.
    ``background=`` works as for ``Query``.
    """

    @abstractmethod
    def answer(self, state: S, /) -> R | None:
        """Return the event, or None to keep waiting. Do not change the state.

        This is called when the watch arrives and after each batch of commands, so it must be fast.
        It does not see the states within a batch. To reject the watch, raise ``CommandFailed``.
        """


Request = Command[Any, Any] | Query[Any, Any] | Watch[Any, Any]

REQUEST_BASE_CLASSES = (Command, Query, Watch)


class Encoding(Enum):
    """The ways to encode a request. Clients send the first, and ``request_bytes`` uses both."""

    EXACT = auto()
    """Format 2."""
    COMPACT = auto()
    """Format 1 without the defaults, which a replica accepts even if it lacks their fields."""


class RequestCodec:
    """The serializers for one request class and its results.

    Args:
        cls: The class.
        keep_set_fields: Whether pydantic models keep their set fields. Only a replica that applies
            a command below feature level 9 passes False.
    """

    def __init__(self, cls: type, keep_set_fields: bool = True) -> None:
        option = Decoding.FIELDS_SET if keep_set_fields else Decoding(0)
        self.name = wire_name(cls)
        order = Decoding.ORDERED_SETS if can_order_sets(cls) else Decoding(0)
        self.serializer = record_serializer(cls, Decoding.CONVERTING | option | order)
        self.has_models = any(map(is_pydantic_model, classes_in(cls)))
        self.unpack_format_2 = record_serializer(cls, Decoding.SENT | option | order).unpack
        self.result = result_serializer(cls, Decoding.STORED | option)
        self.has_datetimes = Real.DATETIME in classes_in(cls)
        self.returns_datetimes = Real.DATETIME in classes_in(result_annotation(cls))
        self.has_collections = not _FIXED_SIZE_KINDS.issuperset(kinds_in(self.serializer.schema))
        self.to_bytes = select_encoder(self.serializer.schema)
        self.marker = {DEFAULT_VALUE_MARKER: "" if self.returns_datetimes else None}
        self.add_defaults = make_default_adder(self.serializer.schema)
        self.resolve_defaults = make_default_resolver(self.serializer.schema, keep_set_fields)
        self.add_result_defaults = make_default_adder(self.result.schema)
        self.resolve_result_defaults = make_default_resolver(self.result.schema, keep_set_fields)


get_codec: Callable[..., RequestCodec] = cache_by_class(RequestCodec)
"""Returns the serializers for a request class."""


def can_order_sets(request: type) -> bool:
    """Whether the sets of a request class are ordered on a replica.

    They are not if its state is a plain dataclass with sets. That would keep an ordered set until
    a restore replaces it with a built-in one, and only on that replica.
    """
    with suppress(TypeError):  # the machine reports an invalid class
        state = type_arguments(request)[0]
        if isinstance(state, type) and is_record(state) and not issubclass(state, State):
            return not any(frozenset in classes_in(f.annotation) for f in declared_fields(state))
    return True


def request_bytes(request: Request) -> bytes:
    """Encode a command, query or watch in the format that every release accepts.

    It omits the fields that equal their defaults, so the receiver must have the same class. Use
    ``Client`` to talk to code that is deployed separately. Only a pydantic field that was set to
    its default, or a time zone, needs the format of feature level 8.

    In this format, a rejection arrives as ``RequestFailed``, ``__post_init__`` converts the fields
    again, and a ``datetime`` in the result keeps only its UTC offset.

    Raises:
        RequestInvalid: A field does not match its annotation.
        TypeError: The argument is a class, not an instance.
    """
    if isinstance(request, type):
        raise TypeError(f"{request.__name__} is a class: pass an instance, {request.__name__}(...)")
    data = encode(request, Encoding.COMPACT)
    codec = get_codec(type(request))
    if codec.has_models or codec.has_datetimes:
        exact = encode(request, Encoding.EXACT)
        if to_bytes((codec.name, codec.serializer.pack(request))) != data:
            return exact
    return data


def encode(request: Request, encoding: Encoding) -> bytes:
    """Encode a request, or raise RequestInvalid if a field does not match its annotation."""
    cls = type(request)
    codec = get_codec(cls)
    if codec.has_collections:
        check_total_size(request)
    try:
        if encoding is Encoding.EXACT:
            fields = codec.marker | codec.add_defaults(codec.serializer.pack(request))
            if codec.has_datetimes:
                fields, zones = split_zones(fields)
                fields[DEFAULT_VALUE_MARKER] = zones or fields[DEFAULT_VALUE_MARKER]
            data = codec.to_bytes((codec.name, fields))
        else:
            serializer = record_serializer(cls)
            fields = without_zones(serializer.pack(request))
            data = to_bytes((wire_name(cls), fields))
    except (Mismatch, ZoneError) as error:
        raise RequestInvalid(str(error)) from None
    if len(data) > ITEMS_MAX:  # each item takes at least one byte
        try:
            from_bytes(data, ITEMS_MAX)
        except Mismatch:
            raise RequestInvalid(
                f"{cls.__name__} has a collection of more than {ITEMS_MAX:,} items"
            ) from None
    return data


def parse(data: bytes) -> tuple[str, Any, bool]:
    """Return a request's wire name, its plain fields, and whether it is in format 2.

    Raises:
        CommandFailed: The data is not a request.
    """
    try:
        plain = from_bytes(data, ITEMS_MAX)
    except Mismatch:
        raise CommandFailed(NOT_KNOWN) from None
    if type(plain) is not tuple or len(plain) != 2 or type(plain[0]) is not str:
        raise CommandFailed(NOT_KNOWN)
    if len(data) > REQUEST_DEPTH_MAX and is_request_too_deep(data, plain) and not old_values():
        raise CommandFailed(f"{NOT_KNOWN}: it is nested too deeply")
    name, fields = plain
    if type(fields) is not dict or DEFAULT_VALUE_MARKER not in fields:
        return name, fields, False
    zones = fields[DEFAULT_VALUE_MARKER]
    if zones and type(zones) is str and not old_values():
        try:
            fields = join_zones(fields, zones)
        except ValueError, RecursionError:
            raise unknown_request_error(is_format_2=True) from None
    return name, fields, True


def adapt_result(fields: Any, convert: Convert | None) -> Convert | None:
    """Extend the conversion of a plain result, so that the sender of ``fields`` can decode it."""
    if type(fields.get(DEFAULT_VALUE_MARKER)) is str:
        return convert
    return without_zones if convert is None else lambda plain: without_zones(convert(plain))


def decode(
    name: str,
    fields: Any,
    is_format_2: bool,
    classes: Mapping[str, Any],
    keep_set_fields: bool = True,
) -> Any:
    """Create a request of one of the ``classes`` classes from the output of ``parse``.

    Raises:
        CommandFailed: No class matches. The text starts with ``NOT_KNOWN``.
    """
    if name not in classes:
        raise unknown_request_error(is_format_2)
    codec = get_codec(classes[name], keep_set_fields)
    try:
        return (
            codec.unpack_format_2(codec.resolve_defaults(fields))
            if is_format_2
            else codec.serializer.unpack(fields)
        )
    except Mismatch:
        if not is_format_2:
            raise CommandFailed(NOT_KNOWN) from None
    check_fields(validator(codec.serializer.schema), name, codec.resolve_defaults(fields))
    raise unknown_request_error(is_format_2)


def decode_request(data: bytes, classes: Mapping[str, Any]) -> Any:
    """Decode a request of one of the ``classes`` classes, or raise ``CommandFailed(NOT_KNOWN)``."""
    return decode(*parse(data), classes)


def unknown_request_error(is_format_2: bool) -> CommandFailed:
    """Return the error for a request without a class.

    In format 2 it never is the bare ``NOT_KNOWN``, which tells the client to use format 1.
    """
    return CommandFailed(f"{NOT_KNOWN}: no class matches it" if is_format_2 else NOT_KNOWN)


def check_fields(validate: Callable[[Any, str], None], name: str, fields: Any) -> None:
    """Raise ``CommandFailed`` if a schema does not accept a request, and name the field."""
    try:
        validate(fields, name)
    except Mismatch as mismatch:
        raise CommandFailed(f"{NOT_KNOWN}: {mismatch}") from None


def decode_request_result(request: Request, data: bytes) -> Any:
    """Decode the result of a request, in either format. Raise ``Mismatch`` if it does not match."""
    codec = get_codec(type(request))
    return codec.result.unpack(codec.resolve_result_defaults(from_bytes(data)))


def type_arguments(request: type) -> tuple[Any, ...]:
    """Return ``S`` and ``R`` of a class's ``Command[S, R]``, ``Query[S, R]`` or ``Watch[S, R]``."""
    for each in request.__mro__:
        for base in vars(each).get("__orig_bases__", ()):
            if get_origin(base) in REQUEST_BASE_CLASSES:
                variables = next(v for cls, v in generic_bases(request) if cls is each)
                return get_args(resolve(base, each.__module__, variables))
    raise TypeError(
        f"{request.__qualname__} must derive from Command[state, result], or Query or Watch"
    )


def result_annotation(request: type) -> Any:
    """Return the result type of a request class."""
    return type_arguments(request)[1]


@cache_by_class
def result_serializer(request: type, decoding: Decoding = Decoding.STORED) -> Serializer:
    """Return the serializer for the results of a request class."""
    annotation = result_annotation(request)
    try:
        return form_of(annotation, (), decoding)
    except TypeError as error:
        raise TypeError(f"the result of {request.__qualname__}: {error}") from None


class RequestClasses(NamedTuple):
    """The request classes of a machine, by wire name."""

    commands: dict[str, Any]
    queries: dict[str, Any]
    watches: dict[str, Any]


def index_requests(classes: Iterable[Any]) -> RequestClasses:
    """Validate request classes, and group them by kind.

    Raises:
        TypeError: A class is not a request, cannot be replicated, or shares its wire name.
    """
    index = RequestClasses({}, {}, {})
    by_name: dict[str, type] = {}
    for each in classes:
        is_class = isinstance(each, type)
        groups = [
            class_group
            for class_group, kind in zip(index, REQUEST_BASE_CLASSES, strict=True)
            if is_class and issubclass(each, kind)
        ]
        if len(groups) != 1:
            raise TypeError(
                f"each request must be a Command or a Query or a Watch class, but {each!r} is not"
            )
        name = wire_name(each)
        if name in by_name:
            raise TypeError(
                f"each request needs a unique name, but {by_name[name].__qualname__} and"
                f" {each.__qualname__} are both stored as {name!r}"
            )
        get_codec(each)  # validate now, not at the first request
        by_name[name] = groups[0][name] = each
    return index
