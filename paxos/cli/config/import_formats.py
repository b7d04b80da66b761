"""Format selection and parsers for ``paxos config import``.

The ``--format`` option selects the format. Without it, the file extension does. If the extension is
unknown, text that starts like JSON is parsed as JSON, and any other text is refused with a request
for ``--format``. Exports from other tools are recognized by their structure (see
``import_exports``).
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterator
from itertools import chain, islice
from pathlib import PurePath
from typing import Final

from paxos.cli.config.import_csv import read_csv
from paxos.cli.config.import_exports import (
    ParsedImport,
    parse_export,
    strip_leading_slashes,
)
from paxos.cli.config.import_ini import read_ini
from paxos.input.json_document import (
    DEPTH_MAX,
    parse_exact_number,
    parse_json_lines,
    parse_json_members,
)
from paxos.input.text import InputInvalid, size_error
from paxos.input.toml_document import parse_toml, quote_datetimes
from statemachines.edge_config.import_export import flatten, flatten_members

_FORMAT_BY_SUFFIX: Final = {
    ".json": "json",
    ".jsonl": "json",
    ".yaml": "yaml",
    ".yml": "yaml",
    ".toml": "toml",
    ".ini": "ini",
    ".cfg": "ini",
    ".env": "env",
    ".csv": "csv",
    ".tsv": "csv",
}
_EXPORT_MEMBERS_MAX: Final = 16
"""The export of another tool has at most this many top-level members."""

_TOML_FRAMES_MAX: Final = 4 * DEPTH_MAX
"""``tomllib`` needs up to three stack frames for a level, which is more than Python allows."""

_starts_with_section = re.compile(r"\s*\[\[? *[^\s\[\]{},][^\[\]{},\n]*\](?!\]?\s*\Z)").match


def read_entries(
    text: str, name: str, format_name: str | None = None, *, keep_slash: bool = False
) -> ParsedImport:
    """Parse a file into keys and values, and report the detected format.

    Args:
        text: The file's contents.
        name: The file name, whose extension selects the format.
        format_name: A key of ``FORMATS`` that overrides the extension.
        keep_slash: Whether the keys of an etcd or Consul export keep their leading slash.

    Raises:
        InputInvalid, RequestInvalid: The text is not valid in that format, or has an invalid key.
    """
    parsed = FORMATS[format_name or _detect_format(text, name)](text)
    return strip_leading_slashes(parsed) if parsed.slash_is_optional and not keep_slash else parsed


def read_large_entries(pieces: Iterator[str], name: str, format_name: str | None) -> ParsedImport:
    """Like ``read_entries``, for a file above ``TEXT_BYTES_MAX``, which must be a JSON document."""
    format_name = format_name or _detect_format("{", name)
    if format_name not in ("json", "document"):
        raise size_error()
    members = parse_json_members(pieces)
    first_members = list(islice(members, _EXPORT_MEMBERS_MAX))
    if format_name == "json" and parse_export([dict(first_members)]) is not None:
        raise size_error()
    return ParsedImport("a JSON document", flatten_members(chain(first_members, members)))


def _detect_format(text: str, name: str) -> str:
    path = PurePath(name.removesuffix(".gz"))
    format_name = _FORMAT_BY_SUFFIX.get(path.suffix.lower())
    if format_name is None and path.name.startswith(".env"):  # ".env" or ".env.local"
        format_name = "env"
    if format_name is None and _starts_with_section(text):
        raise InputInvalid(
            "it starts with a [section], but the file name does not say which format that is; add"
            " --format ini or --format toml"
        )
    if format_name is None and text.lstrip()[:1] not in ("{", "[", ""):
        formats = ", ".join(FORMATS)
        raise InputInvalid(
            f"cannot detect the format from the file name or contents; add --format: {formats}"
        )
    return format_name or "json"


def _parse_json(text: str) -> ParsedImport:
    documents = list(parse_json_lines(text))
    if not documents:
        raise InputInvalid("the document is empty")
    parsed = parse_export([document for _, document in documents])
    if parsed is not None:
        return parsed
    if len(documents) > 1:
        raise InputInvalid("a second JSON document begins here", documents[1][0])
    return ParsedImport("a JSON document", flatten(documents[0][1]))


def _parse_json_document(text: str) -> ParsedImport:
    documents = list(parse_json_lines(text))
    if len(documents) != 1:
        raise InputInvalid(f"it holds {len(documents)} JSON documents instead of one")
    return ParsedImport("a JSON document", flatten(documents[0][1]))


def _parse_yaml(text: str) -> ParsedImport:
    try:
        from paxos.cli.config.import_yaml import parse_yaml
    except ModuleNotFoundError:
        raise _missing_package_error("YAML", "PyYAML") from None
    documents = parse_yaml(text)
    if not documents:
        raise InputInvalid("the document is empty")
    parsed = parse_export(documents)
    if parsed is not None:
        return parsed
    if len(documents) != 1:
        raise InputInvalid(f"it holds {len(documents)} YAML documents instead of one")
    return ParsedImport("a YAML document", flatten(documents[0]))


def _parse_toml(text: str) -> ParsedImport:
    recursion_limit = sys.getrecursionlimit()
    sys.setrecursionlimit(recursion_limit + _TOML_FRAMES_MAX)
    try:
        document = parse_toml(text, _parse_toml_number)
        if (quoted := quote_datetimes(text)) != text:  # JSON has no dates or times
            document = parse_toml(quoted, _parse_toml_number)
    finally:
        sys.setrecursionlimit(recursion_limit)
    return ParsedImport("a TOML document", flatten(document))


def _parse_toml_number(text: str) -> float:
    if text.endswith(("inf", "nan")):
        raise InputInvalid(f"JSON has no number {text}; put it in quotes")
    return parse_exact_number(text.replace("_", "").removeprefix("+"))


def _parse_env(text: str) -> ParsedImport:
    try:
        from paxos.cli.config.import_env import read_env
    except ModuleNotFoundError:
        raise _missing_package_error("an .env file", "python-dotenv") from None
    return read_env(text)


def _missing_package_error(description: str, package: str) -> InputInvalid:
    return InputInvalid(f"{description} needs the package {package}: pip install {package}")


FORMATS: Final[dict[str, Callable[[str], ParsedImport]]] = {
    "json": _parse_json,
    "document": _parse_json_document,
    "yaml": _parse_yaml,
    "toml": _parse_toml,
    "ini": read_ini,
    "env": _parse_env,
    "csv": read_csv,
}
"""Parsers by ``--format`` name. ``document`` is JSON without export detection."""
