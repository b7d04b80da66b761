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

from paxos.input.text import InputInvalid
from statemachines.edge_config.client import Put
from statemachines.edge_config.format import BYTES, TEXT

_OWN_FIELDS = {"key", "content_type", "revision"}


@dataclass(frozen=True, slots=True)
class Found:
    """The result of parsing an import file.

    Attributes:
        what: A description of the detected format.
        entries: The keys and values.
        remark: An optional note for the user.
    """

    what: str
    entries: list[Put]
    remark: str = ""


def text_entry(key: str, value: str) -> Put:
    """Return a text entry, as ``paxos config put`` would write it."""
    return Put(key, value.encode("utf-8", "surrogatepass"), TEXT)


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
    if isinstance(document, dict) and {"header", "kvs"} <= document.keys():
        return _etcd(document)
    if isinstance(document, dict) and document.keys() == {"header"}:
        return Found("an etcd response", [])
    if isinstance(document, list) and document and all(map(_is_consul, document)):
        return _consul(document)
    return None


def _own(rows: Sequence[dict[str, Any]]) -> Found:
    entries = []
    for row in rows:
        key, content_type = row["key"], row["content_type"]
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
        entries.append(Put(key, value, content_type))
    return Found("keys as `paxos config get --json` and `list --json` print them", entries)


def _etcd(document: dict[str, Any]) -> Found:
    entries = []
    for row in document["kvs"]:
        key = _text(_decoded(row["key"], "a key"))
        entries.append(_any_entry(key, _decoded(row.get("value") or "", key)))
    missing = document.get("count", len(entries)) - len(entries)
    remark = f"{missing} more keys are not in it: it was taken with --limit" if missing > 0 else ""
    return _without_slash(Found("an export of etcd (etcdctl get -w json)", entries, remark))


def _is_consul(row: object) -> bool:
    return isinstance(row, dict) and {"key", "flags", "value"} <= row.keys()


def _consul(rows: Sequence[dict[str, Any]]) -> Found:
    entries = []
    for row in rows:
        key, value = row["key"], _decoded(row["value"] or "", row["key"])
        if value or not key.endswith("/"):
            entries.append(_any_entry(key, value))
    folders = len(rows) - len(entries)
    remark = f"{folders} empty folder{'s' * (folders > 1)} left out" if folders else ""
    return _without_slash(Found("an export of Consul (consul kv export)", entries, remark))


def _without_slash(found: Found) -> Found:
    """Strip the conventional leading slash of etcd and Consul keys, which is invalid here."""
    begun = [entry for entry in found.entries if entry.key.startswith("/")]
    # If only some keys have a leading slash, stripping it could make two keys collide.
    if not begun or len(begun) < len(found.entries):
        return found
    entries = [replace(entry, key=entry.key[1:]) for entry in begun]
    remark = "removed the leading slash from each key"
    return Found(found.what, entries, "; ".join(filter(None, (found.remark, remark))))


def _kubernetes(documents: Sequence[dict[str, Any]]) -> Found:
    found: list[dict[str, Any]] = []
    for document in documents:
        found += document.get("items") or [] if document["kind"].endswith("List") else [document]
    entries = []
    for each in found:
        if each.get("kind", "ConfigMap") != "ConfigMap":
            raise InputInvalid(f"it holds a {each['kind']} of Kubernetes; only ConfigMaps are read")
        # Prefix each ConfigMap's keys with its name, so that they cannot collide.
        below = f"{each['metadata']['name']}/" if len(found) > 1 else ""
        entries += [text_entry(f"{below}{k}", v) for k, v in (each.get("data") or {}).items()]
        for key, value in (each.get("binaryData") or {}).items():
            entries.append(Put(f"{below}{key}", _decoded(value, key), BYTES))
    if len(found) == 1:
        return Found("a ConfigMap of Kubernetes", entries)
    return Found(f"{len(found)} ConfigMaps of Kubernetes, each below its name", entries)


def _any_entry(key: str, value: bytes) -> Put:
    try:
        value.decode()
    except UnicodeDecodeError:
        return Put(key, value, BYTES)
    return Put(key, value, TEXT)


def _text(data: bytes) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError:
        raise InputInvalid(f"the key {data!r} is not text; keys must be UTF-8") from None


def _decoded(text: object, where: str) -> bytes:
    if isinstance(text, str):
        try:
            return base64.b64decode(text, validate=True)
        except (binascii.Error, ValueError):
            pass
    raise InputInvalid(f"{where}: not base64, which this export format requires")
