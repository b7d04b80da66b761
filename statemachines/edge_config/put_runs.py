"""Runs of puts: consecutive commands that C code validates, and that one loop then stores.

A run has plain puts or guarded ones. A guarded put is what ``client.config.put`` sends: a
transaction that makes one put if ``SCHEMAS_KEY`` has the revision that the client knows.

A decoder accepts a command only if it is certain to succeed while the quota has room. Any other
command ends the run, and goes through the validators of ``statemachines.edge_config.format``. So
runs affect only speed. For example, a put of ``text/csv`` succeeds without being part of one.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from functools import cache
from types import GenericAlias
from typing import Annotated, Any, Final, Literal

from msgpack import packb
from msgspec import DecodeError, Meta
from msgspec.msgpack import Decoder

from statemachines.edge_config import format as fmt
from statemachines.edge_config.format import PUT_PREFIX, SCHEMAS_KEY, EdgeConfigLimits
from statemachines.edge_config.mvcc import Write

# The revision is the last zero: the rest of the prefix begins the branch and its put.
GUARD_PREFIX, _, _AFTER_REVISION = fmt.GUARDED_PUT_PREFIX.rpartition(packb(0))

_EMPTY_BRANCH: Final = packb(())
_ARRAY_OF_THREE: Final = b"\x93"

# A write to the schemas ends a run, because it changes the guard of the next put.
_KEY_PATTERN: Final = rf"\A(?!{re.escape(SCHEMAS_KEY)}\Z){fmt.PATH_PATTERN}\Z"


class PutDecoder:
    """The decoder of runs under one set of limits."""

    def __init__(self, limits: EdgeConfigLimits) -> None:
        # A character has up to 4 bytes. Above the default limit, the store marks a key as no path.
        key_length_max = min(limits.key_bytes_max, fmt.DEFAULT_LIMITS.key_bytes_max) // 4
        sizes = (int(min(max(each, 0), 2**31)) for each in (key_length_max, limits.value_bytes_max))
        self._decode_write = _make_write_decoder(*sizes)
        self._allows_guards = limits.operations_max > 0 and fmt.is_path(SCHEMAS_KEY, limits)

    def decode(self, commands: Iterable[bytes], schemas_revision: int | None) -> list[Write]:
        """Return the writes of the run with which ``commands`` start. It may be empty.

        Args:
            commands: They are read up to the first one that ends the run.
            schemas_revision: The revision that guards must name, or None for a run of plain puts.
        """
        if schemas_revision is None:
            prefix, suffix = PUT_PREFIX, b""
        elif not self._allows_guards:
            return []
        elif schemas_revision:
            prefix, suffix = GUARD_PREFIX + packb(schemas_revision) + _AFTER_REVISION, _EMPTY_BRANCH
        else:
            prefix, suffix = fmt.GUARDED_PUT_PREFIX, _EMPTY_BRANCH
        decode, start, stop = self._decode_write, len(prefix), -len(suffix) or None
        writes = []
        for command in commands:
            if not (command.startswith(prefix) and command.endswith(suffix)):
                break
            try:
                writes.append(decode(_ARRAY_OF_THREE + command[start:stop]))
            except DecodeError, UnicodeDecodeError:
                break  # the validators will accept this command, or name its error
        return writes


@cache
def _make_write_decoder(key_length_max: int, value_bytes_max: int) -> Callable[[bytes], Write]:
    fields: tuple[Any, ...] = (
        Annotated[str, Meta(max_length=key_length_max, pattern=_KEY_PATTERN)],
        Annotated[bytes, Meta(max_length=value_bytes_max)],
        Literal[*fmt.COMMON_CONTENT_TYPES],
    )
    return Decoder(GenericAlias(tuple, fields)).decode
