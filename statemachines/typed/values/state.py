"""The base class of transactional states, and the error for a change that they do not allow."""

from __future__ import annotations

from typing import TYPE_CHECKING

from paxos.errors import CommandCrashed

_MESSAGE_LENGTH_MAX = 500  # characters of an error, which may quote a large value


class StateError(CommandCrashed):
    """A request made a change that a ``State`` does not allow. Nothing was changed.

    This is a bug in the state machine: a value of the wrong type, an attribute that is not a field,
    or a change outside a command or timer. The message names the field.

    A query's change is always discarded, but two cases raise no error. One is a query that has read
    more than 16 values of the changed dictionary. The other is a ``defaultdict``, because reading a
    missing key adds it. To mask a field in an answer, return a copy:
    ``dataclasses.replace(user, email="hidden")``.
    """

    def __init__(self, reason: str) -> None:
        super().__init__(reason, 0)
        self.args = (
            reason if len(reason) <= _MESSAGE_LENGTH_MAX else f"{reason[:_MESSAGE_LENGTH_MAX]}...",
        )


def read_only_error(path: str) -> StateError:
    """Return the error for a change of a field outside a command or timer."""
    return StateError(
        f"{path} can be changed only by a command or by pass_time, not by a query, a watch, needs,"
        " due or other code"
    )


class State:
    """The base class of a state machine's state. Subclass as a dataclass.

    Fields can hold lists, dictionaries and other dataclasses, also nested. Every field needs a
    default. In a ``Machine``, a command has the effect that it has on an ordinary dataclass, or it
    fails and changes nothing:

    - A command or timer that raises changes nothing.
    - What a restart could not bring back fails the command with ``StateError``: a value of the
      wrong type, an attribute that is not a field, or one mutable object in two places.
    - Queries, watches, ``needs`` and ``due`` cannot change the state.

    An instance that you create yourself, for example in a migration or a unit test, is an ordinary
    dataclass.

    **Optional methods.** A state may define ``due`` and ``pass_time`` as in ``paxos.Timed``, and
    ``skip_numbers`` as in ``paxos.Numbered``. These names and ``needs`` are special only as
    methods, so fields and properties may have them.

    **Stored values.** An immutable value that you store in two places comes back as two equal
    objects, so compare with ``==``. Dictionary fields and sets are subclasses of the built-in
    types, so pass ``dict(shop.orders)`` to a function that needs the exact type, such as
    ``pprint``. A ``defaultdict`` has the factory of its field's default, or else the class of its
    values. A pydantic model keeps its ``model_fields_set``.

    **Frozen records are faster to scan.** The check for changes makes a loop over mutable records
    about twice as slow. It costs more for pydantic models, ``slots=True`` and most unions, which it
    must encode again. A frozen record without lists, sets or dictionaries needs no check.

    **Trees.** A recursive or JSON value can be 450 levels deep, where each record, list and JSON
    dictionary is one level. A tree is decoded as a whole. If it can grow large, keep its nodes in a
    dictionary field, and let them refer to each other by key.

    **Sets.** A set from the state or from a request iterates in sorted order, and so does one that
    you derive from it, as in ``state.agents - busy``. Its items sort as in an ``Index``, except
    that enums sort by name, and ``pop()`` takes the first. A set that a command builds is Python's
    own until the command ends. That includes the default of a new record, and a set that pydantic's
    validation creates. The determinism scan misses a use of its order if the set is in a field. So
    after ``team = teams.setdefault(name, Team())``, write ``min(team.members)``, not
    ``next(iter(team.members))``.

    **Time zones.** A ``datetime`` keeps its ``ZoneInfo`` or ``datetime.timezone``. A zone without a
    name, such as one from ``dateutil``, is refused. When the clocks go back, the two times 02:30
    are different keys in a dictionary field. The default of a field of the state keeps only its UTC
    offset, which the determinism scan reports.

    If a host lacks a stored zone or has other rules for it, the value keeps its instant, and the
    node logs a warning. Your code can still compare, store and return the value. Deriving another
    time from it, for example by adding a day, raises ``ValueError``, and that node is then
    outvoted. ``astimezone(ZoneInfo(...))`` converts the value to the host's rules.

    **Error reports** capture local variables, which include the state. So a state and its
    dictionaries and sets have a short ``repr`` within ``logging``, Sentry, structlog, and the
    tracebacks of rich, loguru and ``traceback``. A field with more than 10 items shows only their
    number, and any other is cut off at 1,000 characters. Your own ``repr(state.users)`` is always
    complete, because a command may store it. To omit a field, declare it with
    ``field(repr=False)``.
    """

    __slots__ = ("__dict__", "__guard__", "__weakref__")

    if not TYPE_CHECKING:  # type checkers would accept any attribute otherwise

        def __setattr__(self, name: str, value: object) -> None:
            guard = getattr(self, "__guard__", None)  # set by a store in ``paxos.upgrade``
            if guard is not None and not guard.is_writing and guard.state is self:
                guard.check(name)
            super().__setattr__(name, value)
