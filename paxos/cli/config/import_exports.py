"""Detection and import of other tools' export formats.

Recognizes this CLI's ``--json`` output, ``etcdctl get -w json``, ``consul kv export`` and
Kubernetes ConfigMaps by their structure. Importing one as a plain document would wrongly turn its
field names into keys.
"""

from __future__ import annotations

import base64
import binascii
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

from paxos.input.json_document import json_text
from paxos.input.text import InputInvalid
from statemachines.edge_config.client import Put
from statemachines.edge_config.format import BYTES, TEXT
from statemachines.edge_config.keys import (
    VerbatimKey,
    is_natively_writable,
    parse_key,
    printable_key,
    to_stored_key,
)
from statemachines.edge_config.kv.keys import key_to_text, text_to_key

_PAXOS_EXPORT_FIELDS = {"key", "content_type", "revision"}
_ETCD_HEADER_FIELDS = {"cluster_id", "member_id", "revision", "raft_term"}
_LISTED_ITEMS_MAX = 5
_TYPE_NAMES = {str: "a string", int: "a whole number", list: "a list", dict: "an object"}


@dataclass(frozen=True, slots=True)
class ParsedImport:
    """The result of parsing an import file.

    Attributes:
        description: A description of the detected format.
        entries: The keys and values.
        warning: An optional note for the user.
        slash_is_optional: Whether the keys come from a store in which a leading slash is only a
            convention.
    """

    description: str
    entries: list[Put]
    warning: str = ""
    slash_is_optional: bool = False


def text_entry(key: str, value: str) -> Put:
    """Return a text entry, as ``paxos config put`` would write it."""
    return Put(key, value.encode("utf-8", "surrogatepass"), TEXT)


def format_list(items: Sequence[object]) -> str:
    """Join the first few items for a remark."""
    omitted_count = len(items) - _LISTED_ITEMS_MAX
    return ", ".join(map(str, items[:_LISTED_ITEMS_MAX])) + (
        f" and {omitted_count} more" if omitted_count > 0 else ""
    )


def parse_export(documents: Sequence[Any]) -> ParsedImport | None:
    """Parse a known export format; return None if the documents match none.

    Args:
        documents: All documents in the file, in order.

    Raises:
        InputInvalid: The format is recognized, but the export is malformed or lacks required data.
    """
    objects = [each for each in documents if isinstance(each, dict)]
    if objects and len(objects) == len(documents):
        if all(each.keys() >= _PAXOS_EXPORT_FIELDS for each in objects):
            return _parse_paxos_export(objects)
        if all({"apiVersion", "kind"} <= each.keys() for each in objects):
            return _parse_kubernetes(objects)
    if len(documents) != 1:
        return None
    (document,) = documents
    if isinstance(document, dict) and _is_etcd(document):
        return _parse_etcd(document)
    if isinstance(document, list) and document and all(map(_is_consul, document)):
        return _parse_consul(document)
    return None


def _parse_paxos_export(rows: Sequence[dict[str, Any]]) -> ParsedImport:
    entries = []
    for row in rows:
        key, content_type = _get_field(row, "key", str), _get_field(row, "content_type", str)
        if "type" in row:
            raise InputInvalid(
                "this is the output of `paxos config watch` or `history`; import the output "
                "of `paxos config export` or `list --json` instead"
            )
        if isinstance(row.get("value_base64"), str):
            value = _decode_base64(row["value_base64"], key)
        elif isinstance(row.get("value"), str):
            value = row["value"].encode()
        elif "size" in row:
            raise InputInvalid("it lists keys without their values; leave out --keys-only")
        else:
            raise InputInvalid(f"{key}: it has no value")
        entries.append(_mark_verbatim(Put(to_stored_key(parse_key(key)), value, content_type)))
    return ParsedImport("keys as `paxos config get --json` and `list --json` print them", entries)


def _is_etcd(document: dict[str, Any]) -> bool:
    header = document.get("header")
    if not isinstance(header, dict) or not header.keys() <= _ETCD_HEADER_FIELDS:
        return False
    # etcd omits "kvs" if no key matches. A header with only a revision could be anyone's.
    return "kvs" in document or (
        "cluster_id" in header and document.keys() <= {"header", "count", "more"}
    )


def _parse_etcd(document: dict[str, Any]) -> ParsedImport:
    entries = []
    for row in _get_field(document, "kvs", list, []):
        key = key_to_text(_decode_base64(_get_field(row, "key", str), "a key"))
        value = _decode_base64(row.get("value") or "", printable_key(key))
        entries.append(_mark_verbatim(_entry_from_bytes(key, value)))
    missing = _get_field(document, "count", int, 0) - len(entries)
    options = "--limit" if entries else "--count-only"
    warning = (
        f"{missing} more keys are not in it: it was taken with {options}" if missing > 0 else ""
    )
    return ParsedImport(
        "an export of etcd (etcdctl get -w json)", entries, warning, slash_is_optional=True
    )


def _is_consul(row: object) -> bool:
    return isinstance(row, dict) and {"key", "flags", "value"} <= row.keys()


def _parse_consul(rows: Sequence[dict[str, Any]]) -> ParsedImport:
    entries = []
    for row in rows:
        key = _get_field(row, "key", str)
        value = _decode_base64(row["value"] or "", key)
        if value or not key.endswith("/"):
            entries.append(_entry_from_bytes(key, value))
    folder_count = len(rows) - len(entries)
    warning = (
        f"{folder_count} empty folder{'s' * (folder_count > 1)} left out" if folder_count else ""
    )
    return ParsedImport(
        "an export of Consul (consul kv export)", entries, warning, slash_is_optional=True
    )


def strip_leading_slashes(parsed: ParsedImport) -> ParsedImport:
    """Strip the conventional leading slash of etcd and Consul keys."""
    absolute_entries = [
        entry for entry in parsed.entries if entry.key.startswith("/") and entry.key != "/"
    ]
    # If only some keys have a leading slash, stripping it could make two keys collide.
    if not absolute_entries or len(absolute_entries) < len(parsed.entries):
        return parsed
    entries = [replace(entry, key=_strip_slash(entry.key)) for entry in absolute_entries]
    warning = "removed the leading slash from each key (to keep it, add --keep-slash)"
    return ParsedImport(
        parsed.description, entries, "; ".join(filter(None, (parsed.warning, warning)))
    )


def _strip_slash(key: str) -> str:
    if isinstance(key, VerbatimKey):
        return VerbatimKey(key_to_text(text_to_key(key)[1:]))
    return key[1:]


def _parse_kubernetes(documents: Sequence[dict[str, Any]]) -> ParsedImport:
    config_maps: list[dict[str, Any]] = []
    for document in documents:
        is_list = _get_field(document, "kind", str).endswith("List")
        config_maps += _get_field(document, "items", list, []) if is_list else [document]
    entries = []
    for each in config_maps:
        if _get_field(each, "kind", str, "ConfigMap") != "ConfigMap":
            raise InputInvalid(f"it holds a {each['kind']} of Kubernetes; only ConfigMaps are read")
        # Prefix each ConfigMap's keys with its name, so that they cannot collide.
        prefix = ""
        if len(config_maps) > 1:
            prefix = f"{_scalar_text('name', _get_field(each, 'metadata', dict).get('name'))}/"
        for key, value in _get_field(each, "data", dict, {}).items():
            entries.append(text_entry(f"{prefix}{key}", _scalar_text(key, value)))
        for key, value in _get_field(each, "binaryData", dict, {}).items():
            entries.append(Put(f"{prefix}{key}", _decode_base64(value, key), BYTES))
    if len(config_maps) == 1:
        return ParsedImport("a ConfigMap of Kubernetes", entries)
    return ParsedImport(
        f"{len(config_maps)} ConfigMaps of Kubernetes, each below its name", entries
    )


def _scalar_text(key: str, value: object) -> str:
    """Return a ConfigMap value as text. Handwritten files often omit the quotes of a number."""
    if isinstance(value, dict | list):
        raise InputInvalid(f"{key}: a ConfigMap value must be text; write it as a block after |")
    if value is None:
        return ""
    return value if isinstance(value, str) else json_text(value)


def _get_field[T](row: object, name: str, kind: type[T], default: T | None = None) -> T:
    """Return a member of an export's object, or ``default`` if it is missing or null."""
    value = row.get(name) if isinstance(row, dict) else None
    if value is None and isinstance(row, dict):
        value = default
    if not isinstance(value, kind):
        raise InputInvalid(
            f'it looks like an export, but an entry has no "{name}" that is {_TYPE_NAMES[kind]};'
            " to import JSON as it is, add --format document"
        )
    return value


def _mark_verbatim(entry: Put) -> Put:
    """Exempt an entry that a store has exported from the checks for typed input."""
    if is_natively_writable(entry.key, entry.value) or not entry.key:
        return entry
    return replace(entry, key=VerbatimKey(entry.key))


def _entry_from_bytes(key: str, value: bytes) -> Put:
    try:
        value.decode()
    except UnicodeDecodeError:
        return Put(key, value, BYTES)
    return Put(key, value, TEXT)


def _decode_base64(text: object, location: str) -> bytes:
    if isinstance(text, str):
        try:
            return base64.b64decode(text, validate=True)
        except binascii.Error, ValueError:
            pass
    raise InputInvalid(f"{location}: not base64, which this export format requires")
