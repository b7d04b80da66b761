"""The checks that keep an edge from answering for keys outside its scope."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from paxos.core.state_machine import CommandFailed
from statemachines.edge_config.format import SCHEMAS
from statemachines.edge_config.kv.keys import key_to_text
from statemachines.edge_config.kv.requests import Span


def check_in_scope(requested: Any, scope: tuple[str, ...]) -> None:
    """Reject a tuple of keys or prefixes if any is outside ``scope``. It may be malformed."""
    for text in requested if type(requested) is tuple else ():
        if type(text) is str and not text.startswith(scope):
            raise _out_of_scope_error(text, scope)


def check_spans_in_scope(spans: Iterable[Span], scope: tuple[str, ...]) -> None:
    """Reject spans unless every key that they could contain is in ``scope``."""
    covered = sorted(_spans_of(scope), key=lambda span: span[0])
    for start, stop in spans:
        covered_to: str | None = start
        for first, end in covered:  # adjacent prefixes may cover a span together
            if covered_to is not None and first <= covered_to:
                covered_to = None if end is None else max(covered_to, end)
        if covered_to is None or (stop is not None and stop <= covered_to):
            continue
        if start == "\0":
            raise _out_of_scope_error("", scope)
        if covered_to == start:
            raise _out_of_scope_error(start, scope)
        scope_text = ", ".join(scope)
        raise CommandFailed(
            f"a part of the range from {start!r} is not in the scope of this edge, which is"
            f" {scope_text}"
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


def _out_of_scope_error(text: str, scope: tuple[str, ...]) -> CommandFailed:
    scope_text = ", ".join(scope)
    if not text:
        return CommandFailed(f"this edge has a part only: name a prefix, such as {scope_text}")
    return CommandFailed(f"{text!r} is not in the scope of this edge, which is {scope_text}")
