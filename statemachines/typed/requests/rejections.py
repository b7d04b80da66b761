"""Transmission of a rejection's class, so that ``except NoFunds`` works in the client.

The replica appends the names of the exception's classes, and its plain attributes, to the error
text. The client looks for those names among the subclasses of ``CommandFailed`` that its program
has already defined. It never imports anything, and calls no constructor.
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from paxos.core.state_machine import CommandFailed
from paxos.errors import RequestFailed
from statemachines.typed.values.caching import cache_by_class
from statemachines.typed.values.dates import real_class
from statemachines.typed.values.encoding import ITEMS_MAX, SCALARS, Mismatch, from_bytes, to_bytes
from statemachines.typed.values.state import StateError
from statemachines.typed.values.switches import old_values
from statemachines.typed.values.zones import ZoneError, join_zones, split_zones, without_zones

ERROR_CLASS_SEPARATOR = "\x1f"
"""Separates the message from the encoded class."""

_ZONES_KEY = "\0"  # no attribute has this name
_LIBRARY_PREFIXES = ("paxos.", "statemachines.")


def raise_tagged_error(error: CommandFailed) -> None:
    """Raise an error whose text includes the class of ``error``, if the client needs that."""
    names = tuple(each.__name__ for each in type(error).__mro__ if _is_user_error_class(each))
    if not names:
        return
    fields = {} if isinstance(error, RequestFailed) else {"args": error.args, **vars(error)}
    attributes = {name: value for name, value in fields.items() if _is_serializable(value)}
    attributes = _with_offsets(attributes)
    text = f"{error}{ERROR_CLASS_SEPARATOR}{b64encode(to_bytes((names, attributes))).decode()}"
    raise CommandFailed(text) from error


def decode_rejection(failure: CommandFailed) -> CommandFailed:
    """Return the client's exception for a failure. It is a ``RequestFailed`` too."""
    reason, separator, encoded = str(getattr(failure, "reason", failure)).rpartition(
        ERROR_CLASS_SEPARATOR
    )
    try:
        names, attributes = from_bytes(b64decode(encoded, validate=True), ITEMS_MAX)
        if not separator or type(names) is not tuple or type(attributes) is not dict:
            return failure
        attributes = join_zones(attributes, str(attributes.pop(_ZONES_KEY, "")))
    except TypeError, ValueError:
        return failure  # an ordinary message
    classes = [each for each in _subclasses(CommandFailed) if _is_user_error_class(each)]
    # Each version of a machine may have its own copy of a class, so derive from all of that name.
    matches = ([each for each in classes if each.__name__ == name] for name in names)
    cls = _combine_classes(tuple(dict.fromkeys(next(filter(None, matches), []))))
    error: CommandFailed = cls.__new__(cls, reason)
    if type(arguments := attributes.pop("args", None)) is tuple and cls.__module__ == __name__:
        BaseException.__init__(error, *arguments)
    fields = {"_message": reason, "reason": reason, "slot": getattr(failure, "slot", 0)}
    vars(error).update(fields | attributes)
    return error


def _with_offsets(attributes: dict[str, Any]) -> Any:
    """Return attributes with UTC offsets, which every client decodes, and their zones apart."""
    with suppress(ZoneError):  # the rejection must still arrive
        plain, zones = split_zones(attributes)
        if zones and not old_values():
            return plain | {_ZONES_KEY: zones}
    return without_zones(attributes)


def _is_user_error_class(cls: type) -> bool:
    """Whether a class is one that the user's code can raise, and the client would not know."""
    is_user_class = not cls.__module__.startswith(_LIBRARY_PREFIXES) or cls is StateError
    return is_user_class and issubclass(cls, CommandFailed)


def _is_serializable(value: object) -> bool:
    if type(value) is tuple:
        return len(value) <= ITEMS_MAX and all(map(_is_serializable, value))
    with suppress(Mismatch, ZoneError):
        return real_class(type(value)) in SCALARS and bool(to_bytes(without_zones(value)))
    return False


def _subclasses(cls: type[CommandFailed]) -> Iterator[type]:
    for each in cls.__subclasses__():
        yield each
        yield from _subclasses(each)


@cache_by_class
def _combine_classes(classes: tuple[type, ...]) -> Any:
    """Return a class that derives from ``classes`` and from ``RequestFailed``."""
    bases = [*classes, RequestFailed]
    bases = [a for a in bases if not any(a is not b and issubclass(b, a) for b in bases)]
    if len(bases) == 1:
        return bases[0]
    # The message is complete, and the user's ``__str__`` may need attributes that were not sent.
    members = {
        "__module__": __name__,
        "__str__": lambda self: self._message,
        "__repr__": lambda self: f"{type(self).__name__}({self._message!r})",
    }
    try:
        return type(classes[0].__name__, tuple(bases), members)
    except TypeError:  # classes of the same name that cannot be combined
        return _combine_classes(classes[1:])
