"""What ``paxos config import`` takes: which format a text is in, and the keys that it holds.

Owns the choice of a reader: the one asked for, else that of the file's name, else JSON. Exports of
programs that people come from are known by their form (``import_exports``). It guards that no
format is guessed from text that could be read in two ways.
"""

from __future__ import annotations

import configparser
import io
from collections.abc import Callable
from pathlib import PurePath
from typing import Final

from paxos.cli.config.import_csv import read_csv
from paxos.cli.config.import_exports import Found, known_export, text_entry
from paxos.input.json_document import parse_json_lines, written_number
from paxos.input.text import InputInvalid
from paxos.input.toml_document import parse_toml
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


def read_entries(text: str, name: str, asked: str | None = None) -> Found:
    """Return the keys of a text, and what it was taken for.

    Args:
        text: Of the whole file.
        name: The file's; its ending says the format.
        asked: One of FORMATS, whatever the name says.

    Raises:
        InputInvalid, RequestInvalid: It cannot be read so, or what it holds cannot be a key.
    """
    return FORMATS[asked or _format_of(text, name)](text)


def _format_of(text: str, name: str) -> str:
    path = PurePath(name.removesuffix(".gz"))
    # ".env" and ".env.local" are names without an ending.
    known = "env" if path.name.startswith(".env") else _SUFFIXES.get(path.suffix.lower())
    if known is None and text.lstrip()[:1] not in ("{", "[", ""):
        formats = ", ".join(FORMATS)
        raise InputInvalid(
            f"neither its name nor its text says the format; add --format: {formats}"
        )
    return known or "json"


def _json(text: str) -> Found:
    documents = list(parse_json_lines(text))
    if not documents:
        raise InputInvalid("it is empty")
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
    found = known_export(documents)
    if found is not None:
        return found
    if len(documents) != 1:
        raise InputInvalid(f"it holds {len(documents)} YAML documents instead of one")
    return Found("a YAML document", flatten(documents[0]))


def _toml(text: str) -> Found:
    document = parse_toml(text, _toml_number)
    return Found("a TOML document", flatten(_without_times(document)))


def _toml_number(text: str) -> float:
    return written_number(text.replace("_", "").removeprefix("+"))


def _without_times(value: object) -> object:
    """JSON has no dates and times: they are kept as text."""
    match value:
        case dict():
            return {name: _without_times(inner) for name, inner in value.items()}
        case list():
            return [_without_times(inner) for inner in value]
        case str() | int() | float():
            return value
    return str(value)


def _ini(text: str) -> Found:
    # Only Python gives [DEFAULT] a meaning of its own: here it is a section like any other.
    parser = configparser.RawConfigParser(default_section="")
    parser.optionxform = str  # type: ignore[assignment,method-assign] # or names lose their case
    try:
        parser.read_string(text)
    except configparser.MissingSectionHeaderError as error:
        reason = "a line before the first [section]; are these NAME=VALUE lines? Add --format env"
        raise InputInvalid(reason, error.lineno) from None
    except (configparser.DuplicateSectionError, configparser.DuplicateOptionError) as error:
        name = getattr(error, "option", f"[{error.section}]")
        raise InputInvalid(f"{name} stands twice; take one out", error.lineno) from None
    except configparser.ParsingError as error:
        line, what = error.errors[0]
        raise InputInvalid(f"neither [section] nor NAME = VALUE: {what}", line) from None
    entries = [
        text_entry(f"{section}/{name}", value)
        for section in parser.sections()
        for name, value in parser.items(section)
    ]
    return Found("an INI file", entries)


def _env(text: str) -> Found:
    try:
        from dotenv.parser import parse_stream
    except ModuleNotFoundError:
        raise _missing("an .env file", "python-dotenv") from None
    entries: dict[str, Put] = {}
    for binding in parse_stream(io.StringIO(text)):
        line = binding.original.line
        # The parser counts a binding from where the one before ended: over blank lines.
        whole = binding.original.string
        line += whole[: len(whole) - len(whole.lstrip())].count("\n")
        if binding.error or (binding.key is not None and binding.value is None):
            raise InputInvalid(f"not NAME=VALUE: {whole.strip()}", line)
        if binding.key is None or binding.value is None:
            continue
        if binding.key in entries:
            raise InputInvalid(f"{binding.key} stands twice; take one out", line)
        entries[binding.key] = text_entry(binding.key, binding.value)
    return Found("an .env file", list(entries.values()))


def _missing(what: str, package: str) -> InputInvalid:
    return InputInvalid(f"{what} needs the package {package}: pip install {package}")


FORMATS: Final[dict[str, Callable[[str], Found]]] = {
    "json": _json,
    "document": _document,
    "yaml": _yaml,
    "toml": _toml,
    "ini": _ini,
    "env": _env,
    "csv": read_csv,
}
"""Readers by the name that --format gives; ``document`` is JSON that is taken for no export."""
