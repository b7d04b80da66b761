"""The reader of ``.env`` files for ``paxos config import``.

The format has no specification. Shells, Docker and python-dotenv disagree about backslashes and
comments, and each decides silently. This reader follows python-dotenv, reports what it has changed,
and rejects a value that has two plausible meanings. No message shows a value, which may be secret.
"""

from __future__ import annotations

import io
import re
from collections import defaultdict
from enum import Enum

from dotenv.parser import parse_stream

from paxos.cli.config.import_exports import ParsedImport, format_list, text_entry
from paxos.input.text import InputInvalid

_match_quoted = re.compile(r"""\s*(['"])((?:\\.|(?!\1)[^\\])*)\1(#?)""", re.DOTALL).match
_find_escapes = re.compile(r"\\(.)", re.DOTALL).findall
_find_comment = re.compile(r"\s#+(.?)").search
_starts_like_path = re.compile(r"([A-Za-z]:|\.\.?|%\w+%|\\)\\(?!\\)").match
_is_exported = re.compile(r"\s*export[ \t]+[^\s=]").match
_find_shell_syntax = re.compile(r"""[\s;\\'"]""").search
_find_foreign_syntax = re.compile(r"^;|^//|[+:?]$").search  # a comment, or an operator of make
_DECODED_ESCAPES = frozenset("\\'\"abfnrtv")
_COMMON_ESCAPES = frozenset("\\'\"nrt")


class _Finding(Enum):
    """The message about the values of some names."""

    VARIABLE = "variables are not expanded in {}; they are stored as text"
    ESCAPE = "backslashes were read as escapes in {}; to keep them, remove the quotes"
    COMMENT = "removed the inline comment of {}; quote a value to keep # in it"
    UNCLEAR_BACKSLASH = (
        "a backslash in {} could be an escape or part of the value; remove the quotes to keep"
        " every backslash, or use double quotes and double each one that belongs to the value"
    )
    UNCLEAR_COMMENT = (
        "the # in {} could start a comment or be part of the value; put the whole value in quotes,"
        " or a space before and after #"
    )
    UNCLEAR_SHELL_SYNTAX = (
        "a shell gives the spaces, semicolons, backslashes or quotes in {} another meaning; put the"
        " whole value in single quotes, and each variable on its own line"
    )


_ERRORS = (_Finding.UNCLEAR_BACKSLASH, _Finding.UNCLEAR_COMMENT, _Finding.UNCLEAR_SHELL_SYNTAX)


def read_env(text: str) -> ParsedImport:
    """Return an entry for each ``NAME=VALUE``.

    Raises:
        InputInvalid: A line is invalid or ambiguous, or a name is a duplicate.
    """
    values: dict[str, str] = {}
    sources: dict[str, tuple[int, str]] = {}  # the line, and the text of the binding
    for binding in parse_stream(io.StringIO(text)):
        # The parser's line number includes the blank lines before a binding; skip them.
        source = binding.original.string
        line = binding.original.line + source[: len(source) - len(source.lstrip())].count("\n")
        if binding.error or (
            binding.key is not None and (binding.value is None or _find_foreign_syntax(binding.key))
        ):
            raise InputInvalid(f"not NAME=VALUE: {source.strip().partition('=')[0][:60]}", line)
        if binding.key is None or binding.value is None:
            continue
        if binding.key in values:
            raise InputInvalid(f"duplicate key {binding.key}; remove one", line)
        # Some releases of python-dotenv take the comment in "NAME= # text" for the value.
        values[binding.key] = "" if re.match(r"[^=]*=[ \t]+#", source) else binding.value
        sources[binding.key] = line, source

    names: defaultdict[_Finding, list[str]] = defaultdict(list)
    for name, (_, binding_text) in sources.items():
        source = binding_text.partition("=")[2]
        if finding := _check_syntax(source, values[name], bool(_is_exported(binding_text))):
            names[finding].append(name)
        if not source.lstrip().startswith("'") and _has_variable(values[name], values):
            names[_Finding.VARIABLE].append(name)
    messages = {each: each.value.format(format_list(names[each])) for each in names}
    if errors := [each for each in names if each in _ERRORS]:
        first_line, _ = sources[names[errors[0]][0]]
        raise InputInvalid("; ".join(messages[each] for each in errors), first_line)
    entries = [text_entry(name, value) for name, value in values.items()]
    return ParsedImport("an .env file", entries, "; ".join(messages.values()))


def _check_syntax(source: str, value: str, is_exported: bool) -> _Finding | None:
    if quoted := _match_quoted(source):
        quote, content, adjacent_comment = quoted.groups()
        if adjacent_comment:
            return _Finding.UNCLEAR_COMMENT
        return _check_double_quoted(content) if quote == '"' else _check_single_quoted(content)
    comment = _find_comment(source)
    if comment and comment[1].strip():
        return _Finding.UNCLEAR_COMMENT
    # A line with "export" is meant for a shell too. Backticks are quotes in the dotenv of Node.js.
    if value.startswith("`") or (is_exported and _find_shell_syntax(value)):
        return _Finding.UNCLEAR_SHELL_SYNTAX
    return _Finding.COMMENT if comment else None


def _check_single_quoted(content: str) -> _Finding | None:
    # A shell keeps both of two backslashes, and ends the value at the quote in 'C:\dir\'.
    is_unclear = "\\\\" in content or "\\'\n" in content
    return _Finding.UNCLEAR_BACKSLASH if is_unclear else None


def _check_double_quoted(content: str) -> _Finding | None:
    escapes = set(_find_escapes(content))
    if "$" in escapes:  # a shell removes this backslash, and python-dotenv keeps it
        return _Finding.UNCLEAR_BACKSLASH
    if not escapes & _DECODED_ESCAPES:
        return None
    # In "logs\old\new", the first backslash shows that the second is no escape either.
    if escapes - _COMMON_ESCAPES or _starts_like_path(content):
        return _Finding.UNCLEAR_BACKSLASH
    return _Finding.ESCAPE if escapes - {'"'} else None


def _has_variable(value: str, values: dict[str, str]) -> bool:
    # A password can contain $word, so that form counts only if it looks like a variable.
    words = re.findall(r"\$(\w+)", value)
    return "${" in value or "$(" in value or any(word in values or word.isupper() for word in words)
