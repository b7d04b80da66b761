"""The layout of the keys that fleet management reserves in the configuration store.

Reserved keys are ordinary keys that can be read and watched. This module does no I/O.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from statemachines.edge_config.format import DEFAULT_LIMITS
from statemachines.edge_config.format import EDGE_SEGMENT as EDGE_SEGMENT
from statemachines.edge_config.format import SCHEMAS_KEY as SCHEMAS_KEY
from statemachines.edge_config.inheritance import DEFAULTS_SEGMENT
from statemachines.edge_config.keys import find_key_error, is_binary

ROLLOUTS_ROOT: Final = ".rollouts"
"""The parent of all rollout keys, with one child segment per rollout."""

_RESERVED_SEGMENTS: Final = frozenset({SCHEMAS_KEY, ROLLOUTS_ROOT, EDGE_SEGMENT})


def is_setting_key(key: str) -> bool:
    """Return True if the key is a user setting rather than a reserved key."""
    return "." not in key or _RESERVED_SEGMENTS.isdisjoint(key.split("/"))


def source_keys(key: str) -> list[str]:
    """Return the keys that may supply a device's setting: its own, then the nearest defaults."""
    *segments, setting = key.split("/")
    defaults = (
        "/".join([*segments[:depth], DEFAULTS_SEGMENT, setting])
        for depth in reversed(range(len(segments)))
    )
    return [key, *defaults]


# --- report keys: SITE/.edge/reports/edges/NAME and SITE/.edge/reports/programs/NAME -------------

_MATCH_REPORT_KEY = re.compile(
    rf"(?:(.+)/)?{re.escape(EDGE_SEGMENT)}/reports/(edges|programs)/([^/]+)"
).fullmatch


class ReportKey(NamedTuple):
    """A parsed report key, which identifies the reporting edge or program."""

    site: str
    is_edge: bool
    name: str


def site_from_scope(scope: Sequence[str]) -> str:
    """Return the site of an edge whose data has no site name: the first prefix of ``scope``."""
    return scope[0].removesuffix("/")


def internal_prefix(site: str) -> str:
    """Return the prefix of a site's internal keys."""
    return f"{site}/{EDGE_SEGMENT}/" if site else f"{EDGE_SEGMENT}/"


def reports_prefix(site: str) -> str:
    """Return the prefix of a site's report keys."""
    return f"{internal_prefix(site)}reports/"


def report_key(site: str, name: str, *, is_edge: bool) -> str:
    """Return the key of an edge's or a program's report."""
    return f"{reports_prefix(site)}{'edges' if is_edge else 'programs'}/{name}"


def probe_key(site: str) -> str:
    """Return the key that a rollout writes to ask a site's reporters for a sign of life.

    It is next to the reports, so the edge replicates it and the reporters may read it.
    """
    return f"{reports_prefix(site)}probe"


def parse_report_key(key: str) -> ReportKey | None:
    """Parse a report key. Return None if the key is not a report key."""
    match = _MATCH_REPORT_KEY(key)
    if match is None or find_key_error(key, DEFAULT_LIMITS) or is_binary(key):
        return None  # only an etcd client could have written such a key
    return ReportKey(match[1] or "", match[2] == "edges", match[3])
