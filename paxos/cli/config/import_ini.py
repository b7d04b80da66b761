"""An INI parser for ``paxos config import``.

INI has no specification. Its dialects disagree about indentation, quotes and inline comments, and
``configparser`` resolves each case silently. This parser follows the common reading, reports what
it removed, and rejects a line that has two plausible meanings.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field

from paxos.cli.config.import_exports import ParsedImport, format_list, text_entry
from paxos.input.text import InputInvalid

_match_section = re.compile(r"\[(.+?)\]\s*(?:[;#].*)?").fullmatch
_match_subsection = re.compile(r'([^\s"]+)\s+"([^"]+)"').fullmatch  # [remote "origin"], as in git
_match_assignment = re.compile(r"([^=:]+)[=:](.*)").fullmatch
_looks_like_entry = re.compile(r"""[\w./ \t"'-]+(=(?!=)|:(?![/\\\d]))|\[[^\]]+\]$""").match
_match_quoted_value = re.compile(r"""("[^"]*"|'[^']*')\s*([;#].*)?""").fullmatch
_QUOTE_OR_COMMENT_PATTERN = re.compile(r""""[^"]*"|(?<!\S)'[^']*'|(?<!\S)(?P<comment>[;#]+)""")


def read_ini(text: str) -> ParsedImport:
    """Return an entry ``section/name`` for each value. ``[DEFAULT]`` is an ordinary section.

    Raises:
        InputInvalid: A line is invalid or ambiguous, or a name is a duplicate.
    """
    reader = _IniParser()
    for number, line in enumerate(text.split("\n"), 1):
        reader.read(line, number)
    entries = [
        text_entry(key, "\n".join(lines).rstrip("\n")) for key, lines in reader.values.items()
    ]
    warnings = []
    if reader.comment_lines:
        warnings.append(
            f"removed the inline comment on line {format_list(reader.comment_lines)}; quote a"
            " value to keep"
            " ; or # in it"
        )
    if reader.continuation_lines:
        warnings.append(
            f"read line {format_list(reader.continuation_lines)} as part of the value above;"
            " remove the"
            " indentation to make it a key"
        )
    return ParsedImport("an INI file", entries, "; ".join(warnings))


@dataclass
class _IniParser:
    values: dict[str, list[str]] = field(default_factory=dict)
    comment_lines: list[int] = field(default_factory=list)
    continuation_lines: list[int] = field(default_factory=list)
    _sections: set[str] = field(default_factory=set)
    _section: str | None = None
    _value_lines: list[str] = field(default_factory=list)
    """The lines of the latest value, or empty after a section header."""
    _indent: int = 0

    def read(self, raw: str, number: int) -> None:
        line, indent = raw.strip(), len(raw) - len(raw.lstrip())
        if line.startswith((";", "#")):
            return
        if self._value_lines and (not line or indent > self._indent):
            self._append_continuation(line, number)
        elif header := _match_section(line):
            self._start_section(header[1].strip(), number)
        elif line:
            self._parse_assignment(line, number)
            self._indent = indent

    def _append_continuation(self, line: str, number: int) -> None:
        if _looks_like_entry(line):
            if self._value_lines[0]:
                raise InputInvalid(
                    "this indented line could be a new entry or part of the value above; remove"
                    " the indentation, or start a multi-line value on the line after its name",
                    number,
                )
            self.continuation_lines.append(number)
        self._value_lines.append(line)

    def _start_section(self, name: str, number: int) -> None:
        parts = _match_subsection(name)
        section = "/".join(parts.groups()) if parts else _unquote(name)
        if section in self._sections:
            raise InputInvalid(f"duplicate name [{name}]; remove one", number)
        self._sections.add(section)
        self._section, self._value_lines = section, []

    def _parse_assignment(self, line: str, number: int) -> None:
        match = _match_assignment(line)
        if match is None or line.startswith("["):
            raise InputInvalid(f"neither [section] nor NAME = VALUE: {line[:60]!r}", number)
        if self._section is None:
            raise InputInvalid(
                "a line before the first [section]; are these NAME=VALUE lines? Add --format env",
                number,
            )
        name = _unquote(match[1].strip())
        key = f"{self._section}/{name}"
        if key in self.values:
            raise InputInvalid(f"duplicate name {name}; remove one", number)
        self._value_lines = self.values[key] = [self._parse_value(match[2].strip(), number)]

    def _parse_value(self, text: str, number: int) -> str:
        if quoted_match := _match_quoted_value(text):
            return quoted_match[1][1:-1]
        for match in _QUOTE_OR_COMMENT_PATTERN.finditer(text):
            if not match["comment"]:
                continue
            before, after = text[: match.start()], text[match.end() :]
            if after[:1].isspace() or (before and not after):
                self.comment_lines.append(number)
                return before.rstrip()
            if before:  # otherwise it is a value such as #ff0000
                raise InputInvalid(
                    f"{text[match.start() :][:30]!r} could be a comment or part of the value; put"
                    f" the value in quotes, or a space after {match['comment']}",
                    number,
                )
        return text


def _unquote(name: str) -> str:
    return name[1:-1] if len(name) > 1 and name[0] == name[-1] and name[0] in "\"'" else name
