"""The depth limit of recursive and JSON values, and the stack that their conversion needs.

Whether a value can be stored must depend only on the value. So the limit counts the levels of its
plain data, and a conversion brings its own stack frames instead of using what its caller has left.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from paxos.core.serving.recursion import add_frames
from statemachines.typed.values.encoding import Mismatch

DEPTH_MAX = 450
"""The levels of maps and arrays in a recursive or JSON value."""

REQUEST_DEPTH_MAX = 500
"""The same for a whole request, which encloses such values. msgpack can encode 511 levels."""

_FRAMES = 12 * REQUEST_DEPTH_MAX  # a level takes up to 8

_OTHER_THAN_CONTAINER_HEADERS = bytes({*range(256)} - {*range(0x80, 0xA0), *range(0xDC, 0xE0)})


def call_with_stack[R](function: Callable[..., R], *arguments: Any) -> R:
    """Call a function that recurses through a value of any permitted depth."""
    counter = add_frames(_FRAMES)
    try:
        return function(*arguments)
    finally:
        counter.value -= _FRAMES


def pack_within_limit(pack: Callable[[Any], Any], value: Any) -> Any:
    """Return ``pack(value)``, or raise ``Mismatch`` if it is deeper than ``DEPTH_MAX``."""
    try:
        plain = call_with_stack(pack, value)
        if not _is_deeper(plain, DEPTH_MAX):
            return plain
    except RecursionError:
        pass
    except ValueError as error:
        if "recursion limit" not in str(error):  # msgpack's, when a field is compared to a default
            raise
    raise Mismatch(
        f"this {value.__class__.__name__} contains itself, or is nested more than {DEPTH_MAX}"
        " levels deep, counting each record and each list: keep the parts in a dictionary, and"
        " refer to them by key"
    )


def is_request_too_deep(data: bytes, plain: Any) -> bool:
    """Return whether a request, given in both forms, exceeds ``REQUEST_DEPTH_MAX``."""
    headers = data.translate(None, _OTHER_THAN_CONTAINER_HEADERS)
    return len(headers) > REQUEST_DEPTH_MAX and _is_deeper(plain, REQUEST_DEPTH_MAX)


def _is_deeper(plain: Any, limit: int) -> bool:
    level: list[Any] = [(plain,)]
    for _ in range(limit + 1):
        level = [
            item
            for each in level
            for item in (each.values() if type(each) is dict else each)
            if type(item) is tuple or type(item) is dict
        ]
        if not level:
            return False
    return True
