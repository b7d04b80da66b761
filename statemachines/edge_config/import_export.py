"""Import and export of the configuration store as one JSON document.

This module converts between documents and entries, and does no I/O. Importing an export reproduces
the same keys, bytes and content types.
"""

from __future__ import annotations

import base64
import binascii
import json
from collections.abc import Iterable, Iterator
from typing import Any

from paxos.input.json_document import check_depth, parse_json
from paxos.input.text import InputInvalid
from statemachines.edge_config.client import KeyValue, Put, RequestInvalid, json_value
from statemachines.edge_config.format import BYTES, DEFAULT_LIMITS, JSON, TEXT
from statemachines.edge_config.keys import (
    VerbatimKey,
    escape_key,
    find_key_error,
    is_natively_writable,
    parse_key,
)

_JSON_KEY = "$json"
_TEXT_KEY = "$text"
_BASE64_KEY = "$base64"
_CONTENT_TYPE_KEY = "$content_type"
_RESERVED_KEYS = frozenset({_JSON_KEY, _TEXT_KEY, _BASE64_KEY, _CONTENT_TYPE_KEY})

_FORMAT_MARKERS = frozenset({"apiVersion", "content_type"})
"""With these names, an import could take the document for a ConfigMap or for ``get --json``."""

_EXPORT_DEPTH_MAX = 100
"""A deeper JSON value is exported as text. Indented, it could exceed the limits of an import."""


def flatten(document: object) -> list[Put]:
    """Return the entries of a document, sorted by key.

    Each nested object member adds a segment to the path. These two forms are equivalent, and may be
    mixed::

        {"site-7": {"cam-3": {"fps": 25, "model": "people-v4"}}}
        {"site-7/cam-3/fps": 25, "site-7/cam-3/model": "people-v4"}

    Anything other than a non-empty object is stored as a JSON value. Other values use one of these
    forms, which may appear anywhere except at the top level:

    * ``{"$json": VALUE}``: a JSON value that is itself an object;
    * ``{"$text": "...", "$content_type": "text/plain"}``: text in UTF-8;
    * ``{"$base64": "...", "$content_type": "image/png"}``: any bytes.

    The content type defaults to text/plain for ``$text`` and to application/octet-stream for
    ``$base64``. Other names with a dollar sign have no special meaning.

    A key that is not a path, with or without a leading slash, must be percent-encoded, as in
    ``bytes://site-7/%00``.

    Raises:
        RequestInvalid: The document is not an object, a path is invalid or duplicated, or one of
            the three forms is malformed. The message names the path.
    """
    if not isinstance(document, dict):
        raise RequestInvalid("the document is not a JSON object of paths")
    return flatten_members(reversed(document.items()))


def flatten_members(members: Iterable[tuple[str, object]]) -> list[Put]:
    """Like ``flatten``, given the members of a document one at a time."""
    entries: dict[str, Put] = {}
    for path, value in _iter_leaves(members):
        entry = _parse_entry(path, value)
        if entry.key in entries:
            raise RequestInvalid(f"{path}: the document contains this path twice")
        entries[entry.key] = entry
    return [entries[path] for path in sorted(entries)]


def _iter_leaves(members: Iterable[tuple[str, object]]) -> Iterator[tuple[str, object]]:
    for member in members:
        pending = [member]
        while pending:
            path, value = pending.pop()
            # Stop at a path that is already too long, instead of copying it for each member.
            is_within_limit = len(str(path)) <= DEFAULT_LIMITS.key_bytes_max
            if (
                is_within_limit
                and isinstance(value, dict)
                and value
                and _RESERVED_KEYS.isdisjoint(value)
            ):
                pending.extend((f"{path}/{name}", inner) for name, inner in value.items())
            else:
                yield path, value


def parse_document(text: str | bytes) -> list[Put]:
    """Parse a JSON document and return its entries.

    Raises:
        RequestInvalid: The text is not JSON, has a duplicate member, or is rejected by ``flatten``.
    """
    try:
        document = parse_json(text)
    except InputInvalid as error:
        raise RequestInvalid(str(error)) from None
    return flatten(document)


def export_document(items: Iterable[KeyValue | Put]) -> dict[str, Any]:
    """Return a flat document, keyed by path, that ``flatten`` converts to the same entries."""
    return {_export_key(item): _export_value(item.value, item.content_type) for item in items}


def _export_key(item: KeyValue | Put) -> str:
    """Return an item's key, percent-encoded if an import would not take it as it is."""
    is_plain = is_natively_writable(item.key, item.value) and item.key not in _FORMAT_MARKERS
    return item.key if is_plain else escape_key(item.key)


def _parse_entry(path: Any, value: object) -> Put:
    key = parse_key(path) if isinstance(path, str) else path
    if not isinstance(key, VerbatimKey) and (problem := find_key_error(key, DEFAULT_LIMITS)):
        raise RequestInvalid(problem)
    try:
        if value and isinstance(value, dict):
            return _parse_literal_entry(key, value)
        return Put(key, json_value(value), JSON)
    except RequestInvalid as error:
        raise RequestInvalid(f"{path}: {error}") from None


def _parse_literal_entry(path: str, literal: dict[str, Any]) -> Put:
    member_names = literal.keys() - {_CONTENT_TYPE_KEY}
    content_type = literal.get(_CONTENT_TYPE_KEY)
    if content_type is not None and not isinstance(content_type, str):
        raise RequestInvalid(f"{_CONTENT_TYPE_KEY} is not text")
    if member_names == {_JSON_KEY} and content_type is None:
        return Put(path, json_value(literal[_JSON_KEY]), JSON)
    if member_names == {_TEXT_KEY} and isinstance(literal[_TEXT_KEY], str):
        try:
            return Put(path, literal[_TEXT_KEY].encode(), content_type or TEXT)
        except UnicodeEncodeError:
            raise RequestInvalid(f"{_TEXT_KEY} cannot be written in UTF-8") from None
    if member_names == {_BASE64_KEY} and isinstance(literal[_BASE64_KEY], str):
        try:
            value = base64.b64decode(literal[_BASE64_KEY], validate=True)
        except binascii.Error, ValueError:
            raise RequestInvalid(f"{_BASE64_KEY} is not base64") from None
        return Put(path, value, content_type or BYTES)
    raise RequestInvalid(
        f"an object with {_JSON_KEY}, {_TEXT_KEY} or {_BASE64_KEY} cannot have other"
        f" members, except {_CONTENT_TYPE_KEY} with the last two. To use such a name in a"
        " key, write"
        " the whole path at the top level"
    )


def _export_value(value: bytes, content_type: str) -> Any:
    """Return the JSON form that ``flatten`` converts to exactly this value and content type."""
    if content_type == JSON:
        try:
            document = json.loads(value)
            if len(value) > 2 * _EXPORT_DEPTH_MAX:
                check_depth(document, _EXPORT_DEPTH_MAX)
            if json_value(document) == value:
                return {_JSON_KEY: document} if isinstance(document, dict) else document
        except ValueError, RecursionError:
            pass  # it is too deep, or another client stored invalid JSON; export the bytes
    try:
        return {_TEXT_KEY: value.decode(), _CONTENT_TYPE_KEY: content_type}
    except UnicodeDecodeError:
        return {_BASE64_KEY: base64.b64encode(value).decode(), _CONTENT_TYPE_KEY: content_type}
