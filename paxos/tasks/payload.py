"""The payload of a task whose arguments can hold a ``datetime``: a map of the arguments by name.

The arguments hold only UTC offsets. The time zones are in an additional first entry, under the name
of the first argument, so a plain decoder sees only parameter names, and keeps the later entry of
the two. A payload without that entry has no time zones.
"""

from __future__ import annotations

from typing import Any

from msgpack import Packer, Unpacker

from statemachines.typed.interface import (
    from_bytes,
    join_zones,
    old_values,
    split_zones,
    to_bytes,
)


def encode_with_zones(arguments: dict[str, Any]) -> bytes:
    """Encode plain arguments, or raise ValueError if a zone cannot be stored."""
    if old_values():
        return to_bytes(arguments)
    arguments, zones = split_zones(arguments)
    if not zones:
        return to_bytes(arguments)
    entries = [(next(iter(arguments)), zones), *arguments.items()]
    header: bytes = Packer().pack_map_header(len(entries))
    return header + b"".join(to_bytes(each) for entry in entries for each in entry)


def decode_with_zones(payload: bytes) -> Any:
    """Decode any payload. Raise ``Mismatch`` or ValueError if it is malformed."""
    arguments = from_bytes(payload)
    if type(arguments) is not dict:
        return arguments
    reader = Unpacker(max_buffer_size=len(payload), unicode_errors="surrogatepass")
    reader.feed(payload)
    if reader.read_map_header() == len(arguments):
        return arguments
    reader.skip()
    return join_zones(arguments, str(reader.unpack()))
