"""Inheritance of device settings from ``defaults`` higher up in the key hierarchy.

A device's settings are the keys below its path, such as ``eu/site-7/cam-3/fps``. A missing setting
is inherited from the nearest ancestor that has a default for it: ``eu/site-7/defaults/fps``, then
``eu/defaults/fps``, then ``defaults/fps``.
"""

from __future__ import annotations

from statemachines.common.client import Level
from statemachines.edge_config.client import EdgeConfigClient, KeyValue, RequestInvalid
from statemachines.edge_config.format import DEFAULT_LIMITS, EDGE_SEGMENT
from statemachines.edge_config.keys import find_key_error, is_binary
from statemachines.edge_config.kv.keys import key_to_text, text_to_key
from statemachines.edge_config.listing import read_listing

DEFAULTS_SEGMENT = "defaults"
"""The path segment that holds default settings, which all devices below its parent inherit."""


def inheritance_prefixes(device: str) -> list[str]:
    """Return the prefixes that a device's settings come from, in increasing order of precedence.

    Raises:
        RequestInvalid: ``device`` is not a valid path.
    """
    error = find_key_error(device, DEFAULT_LIMITS)
    if error is not None:
        raise RequestInvalid(error)
    segments = device.split("/")
    default_prefixes = [
        "/".join([*segments[:depth], DEFAULTS_SEGMENT, ""]) for depth in range(len(segments))
    ]
    return [*default_prefixes, f"{device}/"]


async def read_effective_settings(
    store: EdgeConfigClient, device: str, level: Level, max_age: float | None
) -> tuple[int, dict[str, KeyValue]]:
    """Return a revision and the device's effective settings at that revision, sorted by name.

    Args:
        store: The configuration store client.
        device: The device's path.
        level: The read consistency level.
        max_age: The maximum staleness in seconds, as an alternative to ``level``.
    """
    settings: dict[str, KeyValue] = {}
    prefixes = inheritance_prefixes(device)
    listing = await read_listing(store, prefixes, level=level, max_age=max_age)
    for prefix, items in zip(prefixes, listing.groups, strict=True):
        for item in items:
            name = item.key.removeprefix(prefix)
            if is_binary(item.key):
                name = key_to_text(text_to_key(item.key).removeprefix(prefix.encode()))
            # Skip the defaults for the device's children, and the internal keys of edges.
            if (
                name
                and not name.startswith(f"{DEFAULTS_SEGMENT}/")
                and EDGE_SEGMENT not in name.split("/")
            ):
                settings[name] = item
    return listing.revision, dict(sorted(settings.items()))
