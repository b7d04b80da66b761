"""The checks that keep an edge from answering for keys outside its scope."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from paxos.core.state_machine import CommandFailed
from statemachines.edge_config.format import SCHEMAS
from statemachines.edge_config.kv.keys import key_to_text
from statemachines.edge_config.kv.requests import Span


def check_in_scope(asked: Any, scope: tuple[str, ...]) -> None:
    """Reject a tuple of keys or prefixes if any is outside ``scope``. It may be malformed."""
    for text in asked if type(asked) is tuple else ():
        if type(text) is str and not text.startswith(scope):
            raise _outside(text, scope)


def check_spans_in_scope(spans: Iterable[Span], scope: tuple[str, ...]) -> None:
    """Reject spans unless every key that they could contain is in ``scope``."""
    covered = sorted(_spans_of(scope), key=lambda span: span[0])
    for start, stop in spans:
        reached: str | None = start
        for first, end in covered:  # adjacent prefixes may cover a span together
            if reached is not None and first <= reached:
                reached = None if end is None else max(reached, end)
        if reached is None or (stop is not None and stop <= reached):
            continue
        if start == "\0":
            raise _outside("", scope)
        if reached == start:
            raise _outside(start, scope)
        told = ", ".join(scope)
        raise CommandFailed(
            f"a part of the range from {start!r} is not in the scope of this edge, which is {told}"
        )


def _spans_of(scope: tuple[str, ...]) -> Iterator[Span]:
    for prefix in scope:
        if prefix == SCHEMAS:  # matches only a whole segment; see ``format.in_scope``
            yield from ((SCHEMAS, f"{SCHEMAS}\0"), (f"{SCHEMAS}/", f"{SCHEMAS}0"))
        elif stem := prefix.encode():
            # The end that etcd clients compute for a prefix. UTF-8 never contains 0xFF.
            yield key_to_text(stem), key_to_text(stem[:-1] + bytes([stem[-1] + 1]))
        else:
            yield "", None


def _outside(text: str, scope: tuple[str, ...]) -> CommandFailed:
    told = ", ".join(scope)
    if not text:
        return CommandFailed(f"this edge has a part only: name a prefix, such as {told}")
    return CommandFailed(f"{text!r} is not in the scope of this edge, which is {told}")
