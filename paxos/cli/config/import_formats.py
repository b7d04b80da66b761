"""Format selection and parsers for ``paxos config import``.

The ``--format`` option selects the format. Without it, the file extension does. If the extension is
unknown, text that starts with ``{`` or ``[`` is parsed as JSON, and any other text is refused with
a request for ``--format``. Exports from other tools are recognized by their structure (see
``import_exports``).
"""

from __future__ import annotations

import io
import re
from collections.abc import Callable
from pathlib import PurePath
from typing import Final

from paxos.cli.config.import_csv import read_csv
from paxos.cli.config.import_exports import Found, known_export, listed, text_entry, without_slash
from paxos.cli.config.import_ini import read_ini
from paxos.input.json_document import parse_json_lines, written_number
from paxos.input.text import InputInvalid
from paxos.input.toml_document import parse_toml, quote_times
from statemachines.edge_config.client import Put
from statemachines.edge_config.import_export import flatten

_SUFFIXES: Final = {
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
_ESCAPE_IN_WINDOWS_PATH = re.compile(r'"[A-Za-z]:(?=\\)[^"]*(?<!\\)\\[abfnrtv]').match


def read_entries(
    text: str, name: str, asked: str | None = None, *, keep_slash: bool = False
) -> Found:
    """Parse a file into keys and values, and report the detected format.

    Args:
        text: The file's contents.
        name: The file name, whose extension selects the format.
        asked: A key of ``FORMATS`` that overrides the extension.
        keep_slash: Whether the keys of an etcd or Consul export keep their leading slash.

    Raises:
        InputInvalid, RequestInvalid: The text is not valid in that format, or has an invalid key.
    """
    found = FORMATS[asked or _format_of(text, name)](text)
    return without_slash(found) if found.slash_is_optional and not keep_slash else found


def _format_of(text: str, name: str) -> str:
    path = PurePath(name.removesuffix(".gz"))
    # ".env" and ".env.local" cannot be recognized by their extension.
    known = "env" if path.name.startswith(".env") else _SUFFIXES.get(path.suffix.lower())
    if known is None and text.lstrip()[:1] not in ("{", "[", ""):
        formats = ", ".join(FORMATS)
        raise InputInvalid(
            f"cannot detect the format from the file name or contents; add --format: {formats}"
        )
    return known or "json"


def _json(text: str) -> Found:
    documents = list(parse_json_lines(text))
    if not documents:
        raise InputInvalid("the document is empty")
    found = known_export([document for _, document in documents])
    if found is not None:
        return found
    if len(documents) > 1:
        raise InputInvalid("a second JSON document begins here", documents[1][0])
    return _document(text)


def _document(text: str) -> Found:
    documents = list(parse_json_lines(text))
    if len(documents) != 1:
        raise InputInvalid(f"it holds {len(documents)} JSON documents instead of one")
    return Found("a JSON document", flatten(documents[0][1]))


def _yaml(text: str) -> Found:
    try:
        from paxos.cli.config.import_yaml import parse_yaml
    except ModuleNotFoundError:
        raise _missing("YAML", "PyYAML") from None
    documents = parse_yaml(text)
    if not documents:
        raise InputInvalid("the document is empty")
    found = known_export(documents)
    if found is not None:
        return found
    if len(documents) != 1:
        raise InputInvalid(f"it holds {len(documents)} YAML documents instead of one")
    return Found("a YAML document", flatten(documents[0]))


def _toml(text: str) -> Found:
    document = parse_toml(text, _toml_number)
    if (quoted := quote_times(text)) != text:  # JSON has no dates or times
        document = parse_toml(quoted, _toml_number)
    return Found("a TOML document", flatten(document))


def _toml_number(text: str) -> float:
    if text.endswith(("inf", "nan")):
        raise InputInvalid(f"JSON has no number {text}; put it in quotes")
    return written_number(text.replace("_", "").removeprefix("+"))


def _env(text: str) -> Found:
    try:
        from dotenv.parser import parse_stream
    except ModuleNotFoundError:
        raise _missing("an .env file", "python-dotenv") from None
    entries: dict[str, Put] = {}
    written: dict[str, str] = {}
    for binding in parse_stream(io.StringIO(text)):
        line = binding.original.line
        # The parser's line number includes the blank lines before a binding; skip them.
        whole = binding.original.string
        line += whole[: len(whole) - len(whole.lstrip())].count("\n")
        if binding.error or (binding.key is not None and binding.value is None):
            raise InputInvalid(f"not NAME=VALUE: {whole.strip()}", line)
        if binding.key is None or binding.value is None:
            continue
        if binding.key in entries:
            raise InputInvalid(f"duplicate key {binding.key}; remove one", line)
        entries[binding.key] = text_entry(binding.key, binding.value)
        written[binding.key] = whole.partition("=")[2].strip()
    return Found("an .env file", list(entries.values()), _env_remark(entries, written))


def _env_remark(entries: dict[str, Put], written: dict[str, str]) -> str:
    """Name the values that other readers of the file may see differently."""

    def has_variable(name: str) -> bool:
        value = entries[name].value.decode(errors="replace")
        # A password can contain $word, so that form counts only if it looks like a variable.
        words = re.findall(r"\$(\w+)", value)
        return "${" in value or any(word in entries or word.isupper() for word in words)

    variables = [name for name, text in written.items() if text[:1] != "'" and has_variable(name)]
    paths = [name for name, text in written.items() if _ESCAPE_IN_WINDOWS_PATH(text)]
    remarks = []
    if variables:
        remarks.append(
            f"variables are not expanded in {listed(variables)}; they are stored as text"
        )
    if paths:
        remarks.append(
            f"backslashes were read as escapes in {listed(paths)}; put a path in single quotes"
        )
    return "; ".join(remarks)


def _missing(what: str, package: str) -> InputInvalid:
    return InputInvalid(f"{what} needs the package {package}: pip install {package}")


FORMATS: Final[dict[str, Callable[[str], Found]]] = {
    "json": _json,
    "document": _document,
    "yaml": _yaml,
    "toml": _toml,
    "ini": read_ini,
    "env": _env,
    "csv": read_csv,
}
"""Parsers by ``--format`` name. ``document`` is JSON without export detection."""
