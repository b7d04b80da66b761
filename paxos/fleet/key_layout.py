"""Where the fleet keeps its own keys in the configuration, and which keys of others count.

Everything here is an ordinary key that can be read and watched. Pure.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

SCHEMAS: Final = ".schemas"
"""Holds the prefixes that have a schema, and changes with each; the schemas lie below it."""

ROLLOUTS: Final = ".rollouts"
"""Below it lies one segment for each rollout."""

EDGE: Final = ".edge"
"""A segment below which a site keeps what is its own: see ``paxos.edge.uploader``."""

_OWN: Final = frozenset({SCHEMAS, ROLLOUTS, EDGE})


def is_setting(key: str) -> bool:
    """Whether a key is a user's, and not one that the fleet keeps for itself."""
    return "." not in key or _OWN.isdisjoint(key.split("/"))


# --- what a site says of itself: SITE/.edge/reports/edges/NAME, or programs/NAME ----------------

_REPORT = re.compile(rf"(?:(.+)/)?{re.escape(EDGE)}/reports/(edges|programs)/([^/]+)").fullmatch


class ReportKey(NamedTuple):
    """What the key of a report says: whose it is."""

    site: str
    is_edge: bool
    name: str


def site_of(scope: Sequence[str]) -> str:
    """Return the site that an edge with this scope belongs to: the path of its first prefix."""
    return scope[0].removesuffix("/")


def own_prefix(site: str) -> str:
    """Return what the keys begin with that a site keeps for itself."""
    return f"{site}/{EDGE}/" if site else f"{EDGE}/"


def reports_prefix(site: str) -> str:
    """Return what the keys of all reports of a site begin with."""
    return f"{own_prefix(site)}reports/"


def report_key(site: str, name: str, *, is_edge: bool) -> str:
    """Return the key of a report: of an edge, or of a program."""
    return f"{reports_prefix(site)}{'edges' if is_edge else 'programs'}/{name}"


def parse_report_key(key: str) -> ReportKey | None:
    """Return whose report a key is; None if it is none."""
    found = _REPORT(key)
    return found and ReportKey(found[1] or "", found[2] == "edges", found[3])
