"""Formatting ``cluster.toml`` with comments, and writing it atomically."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import fields
from pathlib import Path
from typing import Any

from paxos.cluster.model import KEYS, LATER_KEYS, SETTING_FIELDS, TUNING_TABLES, ClusterFile
from paxos.security.settings import KEY_DESCRIPTIONS as TLS_KEYS
from paxos.security.settings import TlsSettings, to_table
from paxos.storage.disk import unique_temp_name, write_atomically

_TLS_TABLE_COMMENT = "# TLS certificates: paths of PEM files, relative to this file."


def dump(cluster: ClusterFile) -> str:
    """Return the text of a cluster file, with a comment that documents every key."""
    lines = [
        "# A paxos cluster. Every node and every client reads this file.",
        "# Every key in the limits, timing and serving tables is optional. Sizes are in bytes,",
        "# and durations in seconds. Variables such as PAXOS_ELECTION_TIMEOUT_S override them.",
        "",
        *_format_entries("", {name: getattr(cluster, name) for name in KEYS[""]}),
    ]
    for position, entry in enumerate(cluster.nodes):
        lines += [
            "",
            "[[nodes]]",
            *_format_entries("nodes", _field_values(entry), with_comments=position == 0),
        ]
    for position, entry in enumerate(cluster.joined):
        lines += [
            "",
            "[[joined]]",
            *_format_entries("joined", _field_values(entry), with_comments=position == 0),
        ]
    if cluster.origin is not None:
        lines += ["", "[origin]", *_format_entries("origin", _field_values(cluster.origin))]
    lines += ["", '# The replicated state machines: name = "module:Class".']
    if "" in cluster.machines.values():
        lines.append('# "" means that the application passes it to open_node.')
    lines.append("[machines]")
    lines += [
        f"{_format_toml(name, is_key=True)} = {_format_toml(kind)}"
        for name, kind in cluster.machines.items()
    ]
    if cluster.tls is not None:
        lines += ["", _TLS_TABLE_COMMENT, "[tls]"]
        lines += _format_tls_entries(cluster.tls)
    for table in TUNING_TABLES:
        lines += ["", f"[{table}]", *_format_entries(table, _field_values(getattr(cluster, table)))]
    return "\n".join(lines) + "\n"


def with_tls(text: str, settings: TlsSettings) -> str:
    """Append a ``[tls]`` table to the text of a cluster file that has none."""
    return "\n".join(
        [text.rstrip("\n"), "", _TLS_TABLE_COMMENT, "[tls]", *_format_tls_entries(settings), ""]
    )


def _format_tls_entries(settings: TlsSettings) -> list[str]:
    lines = []
    for key, value in to_table(settings).items():
        lines.append(f"# {TLS_KEYS[key]}")
        if isinstance(value, str | bool):
            lines.append(f"{key} = {_format_toml(value)}")
        else:
            lines.append(f"[tls.{key}]")
            lines += [
                f"{_format_toml(name, is_key=True)} = {_format_toml(item)}"
                for name, item in value.items()
            ]
    return lines


def _field_values(item: Any) -> dict[str, Any]:
    return {entry.name: getattr(item, entry.name) for entry in fields(item)}


def _format_entries(table: str, values: Mapping[str, Any], with_comments: bool = True) -> list[str]:
    lines = []
    for key, value in values.items():
        if with_comments:
            lines.append(f"# {KEYS[table][key]}")
        is_commented_out = key in LATER_KEYS and value == SETTING_FIELDS[key].default
        if with_comments or not is_commented_out:
            lines.append(f"{'# ' * is_commented_out}{key} = {_format_toml(value)}")
    return lines


def _format_toml(value: str | int | float | tuple[str, ...], is_key: bool = False) -> str:
    if isinstance(value, tuple):
        return f"[{', '.join(map(_format_toml, value))}]"
    if isinstance(value, bool):
        return str(value).lower()
    if not isinstance(value, str):
        return repr(value)
    if is_key and value and all(c.isascii() and (c.isalnum() or c in "_-") for c in value):
        return value
    escaped = "".join(_escape_toml_char(character) for character in value)
    return f'"{escaped}"'


def _escape_toml_char(character: str) -> str:
    if character in '"\\':
        return f"\\{character}"
    if ord(character) < 0x20 or ord(character) == 0x7F:
        return f"\\u{ord(character):04x}"
    return character


def write_durably(path: Path, text: str) -> None:
    """Atomically write a text file that other users may read, and that no lock protects.

    Raises:
        OSError: The write failed. The file has either its old or its new contents.
    """
    write_atomically(path, [text.encode()], mode=None, temp_name=unique_temp_name(path))
