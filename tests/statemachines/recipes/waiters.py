"""Helpers that list the keys of a recipe's waiters and wait for them to appear."""

from __future__ import annotations

from typing import Any

import trio


async def keys(client: Any, prefix: str) -> list[str]:
    return [entry.key for entry in await client.config.list(prefix)]


async def until_waiting(client: Any, prefix: str, count: int) -> None:
    """Wait until a prefix has at least ``count`` keys."""
    while len(await keys(client, prefix)) < count:
        await trio.lowlevel.checkpoint()
