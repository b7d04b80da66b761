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
from typing import Any, TypeVar

from paxos.input.json_document import json_text
from paxos.input.text import InputInvalid
from statemachines.edge_config.client import Put
from statemachines.edge_config.format import BYTES, TEXT
from statemachines.edge_config.keys import (
    VerbatimKey,
    is_native,
    parse_key,
    printable_key,
    stored_key,
)
from statemachines.edge_config.kv.keys import key_to_text, text_to_key

_OWN_FIELDS = {"key", "content_type", "revision"}
_ETCD_HEADER = {"cluster_id", "member_id", "revision", "raft_term"}
_LISTED_MAX = 5
_TYPE_NAMES = {str: "a string", int: "a whole number", list: "a list", dict: "an object"}

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Found:
    """The result of parsing an import file.

    Attributes:
        what: A description of the detected format.
        entries: The keys and values.
        remark: An optional note for the user.
        slash_is_optional: Whether the keys come from a store in which a leading slash is only a
            convention.
    """

    what: str
    entries: list[Put]
    remark: str = ""
    slash_is_optional: bool = False


def text_entry(key: str, value: str) -> Put:
    """Return a text entry, as ``paxos config put`` would write it."""
    return Put(key, value.encode("utf-8", "surrogatepass"), TEXT)


def listed(items: Sequence[object]) -> str:
    """Join the first few items for a remark."""
    more = len(items) - _LISTED_MAX
    return ", ".join(map(str, items[:_LISTED_MAX])) + (f" and {more} more" if more > 0 else "")


def known_export(documents: Sequence[Any]) -> Found | None:
    """Parse a known export format; return None if the documents match none.

    Args:
        documents: All documents in the file, in order.

    Raises:
        InputInvalid: The format is recognized, but the export is malformed or lacks required data.
    """
    objects = [each for each in documents if isinstance(each, dict)]
    if objects and len(objects) == len(documents):
        if all(each.keys() >= _OWN_FIELDS for each in objects):
            return _own(objects)
        if all({"apiVersion", "kind"} <= each.keys() for each in objects):
            return _kubernetes(objects)
    if len(documents) != 1:
        return None
    (document,) = documents
    if isinstance(document, dict) and _is_etcd(document):
        return _etcd(document)
    if isinstance(document, list) and document and all(map(_is_consul, document)):
        return _consul(document)
    return None


def _own(rows: Sequence[dict[str, Any]]) -> Found:
    entries = []
    for row in rows:
        key, content_type = _field(row, "key", str), _field(row, "content_type", str)
        if "type" in row:
            raise InputInvalid(
                "this is the output of `paxos config watch` or `history`; import the output "
                "of `paxos config export` or `list --json` instead"
            )
        if isinstance(row.get("value_base64"), str):
            value = _decoded(row["value_base64"], key)
        elif isinstance(row.get("value"), str):
            value = row["value"].encode()
        elif "size" in row:
            raise InputInvalid("it lists keys without their values; leave out --keys-only")
        else:
            raise InputInvalid(f"{key}: it has no value")
        entries.append(_exact(Put(stored_key(parse_key(key)), value, content_type)))
    return Found("keys as `paxos config get --json` and `list --json` print them", entries)


def _is_etcd(document: dict[str, Any]) -> bool:
    header = document.get("header")
    if not isinstance(header, dict) or not header.keys() <= _ETCD_HEADER:
        return False
    # etcd omits "kvs" if no key matches. A header with only a revision could be anyone's.
    return "kvs" in document or (
        "cluster_id" in header and document.keys() <= {"header", "count", "more"}
    )


def _etcd(document: dict[str, Any]) -> Found:
    entries = []
    for row in _field(document, "kvs", list, []):
        key = key_to_text(_decoded(_field(row, "key", str), "a key"))
        value = _decoded(row.get("value") or "", printable_key(key))
        entries.append(_exact(_any_entry(key, value)))
    missing = _field(document, "count", int, 0) - len(entries)
    options = "--limit" if entries else "--count-only"
    remark = (
        f"{missing} more keys are not in it: it was taken with {options}" if missing > 0 else ""
    )
    return Found("an export of etcd (etcdctl get -w json)", entries, remark, slash_is_optional=True)


def _is_consul(row: object) -> bool:
    return isinstance(row, dict) and {"key", "flags", "value"} <= row.keys()


def _consul(rows: Sequence[dict[str, Any]]) -> Found:
    entries = []
    for row in rows:
        key = _field(row, "key", str)
        value = _decoded(row["value"] or "", key)
        if value or not key.endswith("/"):
            entries.append(_any_entry(key, value))
    folders = len(rows) - len(entries)
    remark = f"{folders} empty folder{'s' * (folders > 1)} left out" if folders else ""
    return Found("an export of Consul (consul kv export)", entries, remark, slash_is_optional=True)


def without_slash(found: Found) -> Found:
    """Strip the conventional leading slash of etcd and Consul keys."""
    begun = [entry for entry in found.entries if entry.key.startswith("/") and entry.key != "/"]
    # If only some keys have a leading slash, stripping it could make two keys collide.
    if not begun or len(begun) < len(found.entries):
        return found
    entries = [replace(entry, key=_after_slash(entry.key)) for entry in begun]
    remark = "removed the leading slash from each key (to keep it, add --keep-slash)"
    return Found(found.what, entries, "; ".join(filter(None, (found.remark, remark))))


def _after_slash(key: str) -> str:
    if isinstance(key, VerbatimKey):
        return VerbatimKey(key_to_text(text_to_key(key)[1:]))
    return key[1:]


def _kubernetes(documents: Sequence[dict[str, Any]]) -> Found:
    found: list[dict[str, Any]] = []
    for document in documents:
        is_list = _field(document, "kind", str).endswith("List")
        found += _field(document, "items", list, []) if is_list else [document]
    entries = []
    for each in found:
        if _field(each, "kind", str, "ConfigMap") != "ConfigMap":
            raise InputInvalid(f"it holds a {each['kind']} of Kubernetes; only ConfigMaps are read")
        # Prefix each ConfigMap's keys with its name, so that they cannot collide.
        below = ""
        if len(found) > 1:
            below = f"{_scalar_text('name', _field(each, 'metadata', dict).get('name'))}/"
        for key, value in _field(each, "data", dict, {}).items():
            entries.append(text_entry(f"{below}{key}", _scalar_text(key, value)))
        for key, value in _field(each, "binaryData", dict, {}).items():
            entries.append(Put(f"{below}{key}", _decoded(value, key), BYTES))
    if len(found) == 1:
        return Found("a ConfigMap of Kubernetes", entries)
    return Found(f"{len(found)} ConfigMaps of Kubernetes, each below its name", entries)


def _scalar_text(key: str, value: object) -> str:
    """Return a ConfigMap value as text. Handwritten files often omit the quotes of a number."""
    if isinstance(value, dict | list):
        raise InputInvalid(f"{key}: a ConfigMap value must be text; write it as a block after |")
    if value is None:
        return ""
    return value if isinstance(value, str) else json_text(value)


def _field(row: object, name: str, kind: type[T], default: T | None = None) -> T:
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


def _exact(entry: Put) -> Put:
    """Exempt an entry that a store has exported from the checks for typed input."""
    if is_native(entry.key, entry.value) or not entry.key:
        return entry
    return replace(entry, key=VerbatimKey(entry.key))


def _any_entry(key: str, value: bytes) -> Put:
    try:
        value.decode()
    except UnicodeDecodeError:
        return Put(key, value, BYTES)
    return Put(key, value, TEXT)


def _decoded(text: object, where: str) -> bytes:
    if isinstance(text, str):
        try:
            return base64.b64decode(text, validate=True)
        except (binascii.Error, ValueError):
            pass
    raise InputInvalid(f"{where}: not base64, which this export format requires")
