"""The checks that keep an edge from answering for keys outside its scope."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from paxos.core.state_machine import CommandFailed
from statemachines.edge_config.format import SCHEMAS_KEY
from statemachines.edge_config.kv.keys import key_to_text
from statemachines.edge_config.kv.requests import Span


def check_in_scope(requested_keys: Any, scope: tuple[str, ...]) -> None:
    """Reject a tuple of keys or prefixes if any is outside ``scope``. It may be malformed."""
    for text in requested_keys if type(requested_keys) is tuple else ():
        if type(text) is str and not text.startswith(scope):
            raise _out_of_scope_error(text, scope)


def check_spans_in_scope(spans: Iterable[Span], scope: tuple[str, ...]) -> None:
    """Reject spans unless every key that they could contain is in ``scope``."""
    scope_spans = sorted(_scope_to_spans(scope), key=lambda span: span[0])
    for start, stop in spans:
        coverage_end: str | None = start
        for first, end in scope_spans:  # adjacent prefixes may cover a span together
            if coverage_end is not None and first <= coverage_end:
                coverage_end = None if end is None else max(coverage_end, end)
        if coverage_end is None or (stop is not None and stop <= coverage_end):
            continue
        if start == "\0":
            raise _out_of_scope_error("", scope)
        if coverage_end == start:
            raise _out_of_scope_error(start, scope)
        scope_text = ", ".join(scope)
        raise CommandFailed(
            f"a part of the range from {start!r} is not in the scope of this edge, which is"
            f" {scope_text}"
        )


def _scope_to_spans(scope: tuple[str, ...]) -> Iterator[Span]:
    for prefix in scope:
        if prefix == SCHEMAS_KEY:  # matches only a whole segment; see ``format.in_scope``
            yield from ((SCHEMAS_KEY, f"{SCHEMAS_KEY}\0"), (f"{SCHEMAS_KEY}/", f"{SCHEMAS_KEY}0"))
        elif prefix_bytes := prefix.encode():
            # The end that etcd clients compute for a prefix. UTF-8 never contains 0xFF.
            yield (
                key_to_text(prefix_bytes),
                key_to_text(prefix_bytes[:-1] + bytes([prefix_bytes[-1] + 1])),
            )
        else:
            yield "", None


def _out_of_scope_error(text: str, scope: tuple[str, ...]) -> CommandFailed:
    scope_text = ", ".join(scope)
    if not text:
        return CommandFailed(f"this edge has a part only: name a prefix, such as {scope_text}")
    return CommandFailed(f"{text!r} is not in the scope of this edge, which is {scope_text}")
