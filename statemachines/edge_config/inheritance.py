"""Settings that devices inherit from the levels above them. Owns which keys count, and which wins.

A device has the keys below its own path, such as ``eu/site-7/cam-3/fps``. A setting that it lacks
comes from ``defaults`` of the nearest level above that has it: ``eu/site-7/defaults/fps``, then
``eu/defaults/fps``, then ``defaults/fps``.
"""

from __future__ import annotations

from statemachines.common.client import Level
from statemachines.edge_config.client import EdgeConfigClient, KeyValue, RequestInvalid
from statemachines.edge_config.format import DEFAULT_LIMITS
from statemachines.edge_config.keys import key_fault

DEFAULTS = "defaults"
"""Below this segment a level keeps what all devices below it inherit."""


def levels_of(device: str) -> list[str]:
    """Return the prefixes that a device has its settings from, its own last.

    Raises:
        RequestInvalid: It is no path.
    """
    fault = key_fault(device, DEFAULT_LIMITS)
    if fault is not None:
        raise RequestInvalid(fault)
    segments = device.split("/")
    above = ["/".join([*segments[:depth], DEFAULTS, ""]) for depth in range(len(segments))]
    return [*above, f"{device}/"]


async def read_effective(
    store: EdgeConfigClient, device: str, level: Level, max_age: float | None
) -> tuple[int, dict[str, KeyValue]]:
    """Return a revision, and what counted for a device then: by the setting's name, in order.

    Args:
        store: The configuration.
        device: Its path.
        level: How fresh it must be.
        max_age: How old it may be instead, in seconds.
    """
    found: dict[str, KeyValue] = {}
    revision: int | None = None
    for prefix in levels_of(device):
        items = store.items(prefix, revision=revision, level=level, max_age=max_age)
        async for item in items:
            name = item.key.removeprefix(prefix)
            if not name.startswith(f"{DEFAULTS}/"):  # those are for what is below the device
                found[name] = item
        revision, max_age = items.revision, None
    assert revision is not None  # there is a level
    return revision, dict(sorted(found.items()))
