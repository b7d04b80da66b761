"""Helpers that list the keys of a recipe's waiters and wait for them to appear."""

from __future__ import annotations

from typing import Any

from tests.waiting import until


async def keys(client: Any, prefix: str) -> list[str]:
    return [entry.key for entry in await client.config.list(prefix)]


async def until_waiting(client: Any, prefix: str, count: int) -> None:
    """Wait until a prefix has at least ``count`` keys."""

    async def has_enough_keys() -> bool:
        return len(await keys(client, prefix)) >= count

    await until(has_enough_keys, f"{count} keys under {prefix!r}")
