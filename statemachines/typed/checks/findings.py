"""The findings of the determinism scan: their kinds, texts and identities, and their exemption."""

from __future__ import annotations

import linecache
import logging
import re
from enum import Enum
from functools import cache
from typing import Any, NamedTuple

EXEMPTION_COMMENT = "# paxos: deterministic"

_EXEMPTION_PATTERN = re.compile(r"#\s*paxos:\s*deterministic\b")


class Hazard(Enum):
    """A kind of finding, and its advice. Nodes record the names, so do not change those."""

    TIME = "reads a clock: use at.now for a date, or at.time for a duration"
    RANDOM = "is random: use at.random. Create a secret in the client, and send it in the command"
    UUID = "is random: use at.uuid()"
    HOST = "depends on the host: read it in the client, and send it in the command"
    IO = (
        "does I/O on every replica, and again at each restart: do it in the client, or in a task"
        " that the command starts with .enqueue(...)"
    )
    HASH = "differs between processes: use hashlib or zlib.crc32"
    SHARED = "is not a field of the state, so a restart would lose the change: make it a field"
    FROZEN = "changes a frozen record, which would be lost: remove frozen=True from its class"
    SET_ORDER = (
        "is a set, whose order differs between replicas and reaches the state or a result: use"
        " sorted(), or dict.fromkeys(items)"
    )
    LOCAL_ZONE = "uses the host's time zone: pass a zone"
    LOCAL_DATE = "uses the host's time zone: use at.now.date()"
    TASK_CALL = "runs the task on every replica, and again at each restart: use {}.enqueue(...)"
    TASK_METHOD = "creates no task here: use {}.enqueue(...)"
    BROAD_HANDLER = (
        "can swallow an exception that only one replica gets, such as Ctrl-C, and that replica"
        " would diverge: catch only what you expect, as in except ValueError, or end with raise"
    )
    ZONED_DEFAULT = (
        "has a default whose time zone would become a fixed offset: use UTC, or set it in a command"
    )


class Finding(NamedTuple):
    """One forbidden use.

    Attributes:
        hazard: Its kind.
        text: The expression, as the source spells it.
        subject: What the expression refers to, which does not depend on the style of an import.
        place: The file, line and function, if it is in one.
        column: Tells two uses in one line apart.
    """

    hazard: Hazard
    text: str
    subject: str
    place: str = ""
    column: int | None = None

    def __str__(self) -> str:
        advice = self.hazard.value.format(self.subject)
        return f"{self.place}: {self.text} {advice}".removeprefix(": ")


def is_exempt(filename: str, line: int | None, module_globals: dict[str, Any]) -> bool:
    """Whether a line of source has the comment that exempts it."""
    linecache.checkcache(filename)  # the module may have been edited and imported again
    # The globals lead to the module's loader. Python 3.15 warns if the module was not imported.
    known_globals = module_globals if module_globals.get("__spec__") else None
    return bool(_EXEMPTION_PATTERN.search(linecache.getline(filename, line or 0, known_globals)))


@cache
def log_once(text: str) -> None:
    """Log a guess about the user's code. ``warnings.warn`` would stop a program under -W error."""
    logging.getLogger("paxos").warning("%s", text)
