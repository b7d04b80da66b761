"""Formatting ``cluster.toml`` with comments, and writing it atomically."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import fields
from pathlib import Path
from typing import Any

from paxos.cluster.model import KEYS, LATER_KEYS, SETTINGS, ClusterFile
from paxos.security.settings import KEYS as TLS_KEYS
from paxos.security.settings import TlsSettings, to_table
from paxos.storage.disk import flush_and_fsync, rename_durably

_TLS_TITLE = "# TLS certificates: paths of PEM files, relative to this file."


def dump(cluster: ClusterFile) -> str:
    """Return the text of a cluster file, with a comment that documents every key."""
    lines = [
        "# A paxos cluster. Every node and every client reads this file.",
        "# Every key in the limits, timing and serving tables is optional. Sizes are in bytes.",
        "",
        *_entries("", {name: getattr(cluster, name) for name in KEYS[""]}),
    ]
    for position, entry in enumerate(cluster.nodes):
        lines += ["", "[[nodes]]", *_entries("nodes", _values(entry), comments=position == 0)]
    for position, entry in enumerate(cluster.joined):
        lines += ["", "[[joined]]", *_entries("joined", _values(entry), comments=position == 0)]
    lines += ["", '# The replicated state machines: name = "module:Class".']
    if "" in cluster.machines.values():
        lines.append('# "" means that the application passes an instance.')
    lines.append("[machines]")
    lines += [f"{_toml(name, key=True)} = {_toml(kind)}" for name, kind in cluster.machines.items()]
    if cluster.tls is not None:
        lines += ["", _TLS_TITLE, "[tls]"]
        lines += _tls_entries(cluster.tls)
    for table in ("limits", "timing", "serving"):
        lines += ["", f"[{table}]", *_entries(table, _values(getattr(cluster, table)))]
    return "\n".join(lines) + "\n"


def with_tls(text: str, settings: TlsSettings) -> str:
    """Append a ``[tls]`` table to the text of a cluster file that has none."""
    return "\n".join([text.rstrip("\n"), "", _TLS_TITLE, "[tls]", *_tls_entries(settings), ""])


def _tls_entries(settings: TlsSettings) -> list[str]:
    lines = []
    for key, value in to_table(settings).items():
        lines.append(f"# {TLS_KEYS[key]}")
        if isinstance(value, str):
            lines.append(f"{key} = {_toml(value)}")
        elif isinstance(value, bool):
            lines.append(f"{key} = {str(value).lower()}")
        else:
            lines.append(f"[tls.{key}]")
            lines += [f"{_toml(name, key=True)} = {_toml(item)}" for name, item in value.items()]
    return lines


def _values(item: Any) -> dict[str, Any]:
    return {entry.name: getattr(item, entry.name) for entry in fields(item)}


def _entries(table: str, values: Mapping[str, Any], comments: bool = True) -> list[str]:
    lines = []
    for key, value in values.items():
        if comments:
            lines.append(f"# {KEYS[table][key]}")
        is_commented_out = key in LATER_KEYS and value == SETTINGS[key].default
        if comments or not is_commented_out:
            lines.append(f"{'# ' * is_commented_out}{key} = {_toml(value)}")
    return lines


def _toml(value: str | int | float | tuple[str, ...], key: bool = False) -> str:
    if isinstance(value, tuple):
        return f"[{', '.join(map(_toml, value))}]"
    if not isinstance(value, str):
        return repr(value)
    if key and value and all(c.isascii() and (c.isalnum() or c in "_-") for c in value):
        return value
    escaped = "".join(_toml_character(character) for character in value)
    return f'"{escaped}"'


def _toml_character(character: str) -> str:
    if character in '"\\':
        return f"\\{character}"
    if ord(character) < 0x20 or ord(character) == 0x7F:
        return f"\\u{ord(character):04x}"
    return character


def write_durably(path: Path, text: str) -> None:
    """Write a file atomically and durably: write a temporary file, fsync it, then rename it.

    Raises:
        OSError: The write failed. The previous contents are intact.
    """
    temporary = path.with_suffix(".tmp")
    with temporary.open("x", encoding="utf-8") as file:
        file.write(text)
        flush_and_fsync(file)
    rename_durably(temporary, path)
