"""The report of stored data that a later release has written.

Such data is intact, so the report must not suggest that anyone repairs or deletes it. A damaged
format number looks the same, so a reader first consults a checksum that covers the number.
"""

from __future__ import annotations

import re
from typing import Final

from paxos.core.errors import PaxosError

UPGRADE_ADVICE: Final = "a later release of multipaxos wrote it, so upgrade this program"

MAGIC_BYTES_MAX: Final = 64
"""Enough for the first line of any file that ``names_newer_format``."""


class NewerFormat(PaxosError):
    """The data is in a format of a later release.

    Each subclass also derives from its reader's error for invalid data, which programs catch.
    """


def names_newer_format(data: bytes, magic: bytes) -> bool:
    """Whether data begins with a line such as ``paxos backup format 1``, with a higher number."""
    name, number = magic.rsplit(b" ", 1)
    match = re.match(re.escape(name) + rb" ([1-9][0-9]{0,8})\n", data)
    return match is not None and int(match[1]) > int(number)
