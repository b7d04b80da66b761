"""Keys and prefixes as command-line arguments, and hints for those that match nothing."""

from __future__ import annotations

import shlex
from contextlib import suppress

import click

from paxos.core.errors import PaxosError
from statemachines.edge_config.client import EdgeConfigClient, RequestInvalid
from statemachines.edge_config.keys import parse_key, printable_key, similar_keys, to_stored_key


def parse_key_argument(_ctx: click.Context, _param: click.Parameter, text: str) -> str:
    """Decode a key as ``printable_key`` prints it; a click callback."""
    try:
        return parse_key(text)
    except RequestInvalid as error:
        raise click.BadParameter(str(error)) from None


def parse_prefix_argument(
    ctx: click.Context, param: click.Parameter, text: str | None
) -> str | None:
    """Like ``parse_key_argument``, for an optional prefix or range bound."""
    return None if text is None else to_stored_key(parse_key_argument(ctx, param, text))


async def similar_key_hint(store: EdgeConfigClient, missing_key: str) -> str:
    """Return a hint that names an existing key similar to ``missing_key``, or an empty string."""
    for key in similar_keys(missing_key):
        # The hint is optional: the caller may lack permission for that key, or the node may be old.
        with suppress(PaxosError, RequestInvalid):
            if await store.get(key, level="local"):
                return f"Did you mean {shlex.quote(printable_key(key))}? That is a different key."
    return ""


async def similar_prefix_hint(store: EdgeConfigClient, prefix: str) -> str:
    """Return a hint if no key starts with ``prefix``, but keys start with a similar one."""
    end = "/" * prefix.endswith("/")
    similar_prefixes = [key + end for key in similar_keys(prefix) if key + end != prefix]
    for other in similar_prefixes:
        with suppress(PaxosError, RequestInvalid):  # optional, as in ``similar_key_hint``
            if await _has_keys(store, other) and not await _has_keys(store, prefix):
                original, suggestion = (
                    shlex.quote(printable_key(each)) for each in (prefix, other)
                )
                return f"no key begins with {original}; did you mean {suggestion}?"
    return ""


async def _has_keys(store: EdgeConfigClient, prefix: str) -> bool:
    return bool((await store.summary_page(prefix, limit=1, level="local")).items)
