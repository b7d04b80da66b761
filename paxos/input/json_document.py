"""A strict JSON parser and serializer that preserves the exact digits of numbers.

The parser rejects duplicate member names, NaN, infinity and excessive nesting, so no part of a
document is silently lost. A syntax error gives the line, the column, the enclosing member and a
suggested fix.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Any, Final, NoReturn

from paxos.input.text import TEXT_BYTES_MAX, InputInvalid, decode_text, size_error

DEPTH_MAX: Final = 500
"""Maximum nesting depth. It is fixed here because Python's own limit varies between versions."""

# An unclosed string is one token. Otherwise each escaped quote in it would start another scan.
_TOKEN_PATTERN = re.compile(r'"(?:[^"\\]++|\\.)*+"?|[{}\[\]]|(?P<comma>,)|[^\s"{}\[\]:,]+')
_WORD_PATTERN = re.compile(r"[^\s,:\[\]{}\"']{1,40}")
_WHITESPACE = re.compile(r"[ \t\r\n\ufeff]*")
_COLON_PATTERN = re.compile(r"\s*:")
_MEMBER_START_PATTERN = re.compile(r'[ \t\r\n\ufeff]*+([{,])[ \t\r\n]*+(?=")')
_VALUE_START_PATTERN = re.compile(r"[ \t\r\n]*+:[ \t\r\n]*+")
_MEMBER_END_PATTERN = re.compile(r"[ \t\r\n]*+(?=[,}])")
_TRUNCATED_ESCAPE_PATTERN = re.compile(r"u[0-9a-fA-F]{0,4}\s*+\Z")
_TRUNCATED_HINT = "unexpected end of input; is it truncated?"
_OPENING_BRACKETS: Final[dict[str, str | int]] = {"{": "", "[": 0}
"""The initial path element inside each kind of opening bracket."""
_CLOSING_BRACKETS = ("}", "]")
_NON_FINITE_LITERALS = ("NaN", "Infinity", "-Infinity")
_HINTS_BY_MESSAGE = {
    "Unterminated string": 'the string that starts here is not closed: a " is missing',
    "Invalid control character": r"a string contains a line break or a tab; write \n or \t instead",
    "Invalid \\": r"a backslash in a string must be escaped: \\",
}
_HINTS_BY_PATTERN = (
    (re.compile("```"), "remove the Markdown code fences (```)"),
    (re.compile("['`\u2018\u2019\u201c\u201d\u201e]"), 'strings need double quotes: "like this"'),
    (re.compile(r"#|//|/\*"), "JSON has no comments; remove them"),
    (re.compile(r"True\b"), "write true, not True"),
    (re.compile(r"False\b"), "write false, not False"),
    (re.compile(r"(None|nil|undefined)\b"), "write null for a missing value"),
)


class ExactNumber(float):
    """A float that keeps its source text, for numbers that would not round-trip through a float."""

    __slots__ = ("text",)
    text: str

    def __new__(cls, text: str) -> ExactNumber:
        """Create the nearest float, and store the source text with it."""
        number = super().__new__(cls, text)
        number.text = text
        return number


def parse_exact_number(text: str) -> float:
    """Parse a JSON number with a fraction or an exponent, preserving its exact digits."""
    value = float(text)
    return value if repr(value) == text else ExactNumber(text)


def parse_json(text: str | bytes) -> Any:
    """Parse one JSON document. Numbers keep their exact digits for ``json_text``.

    Raises:
        InputInvalid: The text is not valid JSON, or is ambiguous (it has duplicate member names).
    """
    text = decode_text(text) if isinstance(text, bytes) else text
    document, end = _parse_document(text, _skip_whitespace(text, 0))
    end = _skip_whitespace(text, end)
    if end < len(text):
        raise _syntax_error(text, end, "Extra data")
    return document


def parse_json_lines(text: str | bytes) -> Iterator[tuple[int, Any]]:
    """Parse a sequence of JSON documents, and yield (starting line number, document) pairs.

    The input can be JSON Lines, or consecutive documents that each span several lines.

    Raises:
        InputInvalid: See ``parse_json``.
    """
    text = decode_text(text) if isinstance(text, bytes) else text
    try:
        yield from _iter_documents(text)
    except InputInvalid as error:
        raise _find_json_lines_error(text) or error from None


def _find_json_lines_error(text: str) -> InputInvalid | None:
    """Return the first error of JSON Lines, or None if the text looks like a multi-line document.

    For a truncated line, a parser of the whole text reports the error on the following line.
    """
    lines = text.split("\n")
    if not all(line.lstrip("\ufeff \t\r")[:1] in ("{", "") for line in lines):
        return None
    first, any_valid = None, False
    for number, line in enumerate(lines, 1):
        try:
            any_valid |= bool(list(_iter_documents(line)))
        except InputInvalid as error:
            first = first or InputInvalid(error.reason, number, error.column)
        if first and any_valid:
            return first
    return None


def _iter_documents(text: str) -> Iterator[tuple[int, Any]]:
    """Yield (starting line number, document) for each of the consecutive documents."""
    number, offset, start = 1, 0, _skip_whitespace(text, 0)
    while start < len(text):
        number, offset = number + text.count("\n", offset, start), start
        document, end = _parse_document(text, start)
        yield number, document
        start = _skip_whitespace(text, end)


def parse_json_members(pieces: Iterator[str]) -> Iterator[tuple[str, Any]]:
    """Parse a JSON object of any size, and yield its members. Only one at a time is in memory.

    The caller must reject a name that appears twice.

    Raises:
        InputInvalid: The text is not one such object, or a member exceeds ``TEXT_BYTES_MAX``.
    """
    text, start, line, separator = "", 0, 1, "{"
    while separator == "{" or text[start : start + 1] != "}":
        try:
            member = _parse_member(text, start, separator)
        except _StrictJsonError, RecursionError, ValueError:
            line += text.count("\n", 0, _skip_whitespace(text, start + 1))
            reason = "this member has NaN, a duplicate name, a huge integer or too many levels"
            raise InputInvalid(reason, line) from None
        if member is not None:
            name, value, start = member
            separator = ","
            yield name, value
            continue
        line, text, start = line + text.count("\n", 0, start), text[start:], 0
        if len(text) > TEXT_BYTES_MAX or (
            separator == "{" and text.strip("\ufeff \t\r\n")[:1] not in "{"
        ):
            raise size_error()
        more: list[str] = []
        size = 0
        for piece in pieces:  # doubling the text keeps the repeated parsing linear
            more.append(piece)
            if (size := size + len(piece)) > min(len(text), TEXT_BYTES_MAX - len(text)):
                break
        if not size:
            line += text.count("\n", 0, _skip_whitespace(text, 1))
            raise InputInvalid(
                "not JSON: the member that starts here is invalid or truncated", line
            )
        text = "".join([text, *more])
    if any(map(str.strip, chain([text[start + 1 :]], pieces))):
        raise size_error()  # several documents, which are not parsed in pieces


def _parse_member(text: str, start: int, separator: str) -> tuple[str, Any, int] | None:
    """Return a name, its value and the offset of the next separator, or None if any is missing."""
    if (opening := _MEMBER_START_PATTERN.match(text, start)) is None or opening[1] != separator:
        return None
    try:
        name, end = _DECODER.raw_decode(text, opening.end())
        if (colon := _VALUE_START_PATTERN.match(text, end)) is None:
            return None
        value, end = _DECODER.raw_decode(text, colon.end())
    except json.JSONDecodeError:
        return None
    if (closing := _MEMBER_END_PATTERN.match(text, end)) is None:
        return None  # a number may continue in the next piece
    check_depth(value, DEPTH_MAX - 1)
    return name, value, closing.end()


def json_text(document: object) -> str:
    """Serialize a document as compact JSON with sorted keys, preserving the digits of numbers.

    Raises:
        TypeError, ValueError, RecursionError: The document is not JSON serializable. RFC 8259 does
            not allow NaN or infinity.
    """
    if isinstance(document, ExactNumber):
        return document.text
    if isinstance(document, dict | list):
        json.dumps(document)  # rejects circular references, whose nesting never ends
        if any(
            isinstance(each, ExactNumber)
            for level in _iter_nesting_levels(document)
            for each in level
        ):
            return _encode_exact_numbers(document)
    return _encode_compact(document)


# Reuse one encoder. ``json.dumps`` would create a new one for each value.
_encode_compact = json.JSONEncoder(
    allow_nan=False, ensure_ascii=False, separators=(",", ":"), sort_keys=True
).encode


class _SerializedFragment(str):
    """A fragment of output that is already serialized."""

    __slots__ = ()


def _encode_exact_numbers(document: object) -> str:
    pieces: list[str] = []
    pending = [document]
    while pending:
        match pending.pop():
            case _SerializedFragment() as piece:
                pieces.append(piece)
            case ExactNumber() as number:
                pieces.append(number.text)
            case dict() as members:
                parts: list[object] = [_SerializedFragment("{")]
                for name in sorted(members):
                    comma = "," if len(parts) > 1 else ""
                    parts += [
                        _SerializedFragment(f"{comma}{_encode_compact(str(name))}:"),
                        members[name],
                    ]
                pending += reversed([*parts, _SerializedFragment("}")])
            case list() as items:
                parts = [part for item in items for part in (_SerializedFragment(","), item)]
                pending += reversed(
                    [_SerializedFragment("["), *parts[1:], _SerializedFragment("]")]
                )
            case other:
                pieces.append(_encode_compact(other))
    return "".join(pieces)


# --- parsing --------------------------------------------------------------------------------------


class _StrictJsonError(Exception):
    """Raised by parser hooks to reject input that ``json`` would accept. It has no position."""


def _reject_constant(name: str) -> NoReturn:
    raise _StrictJsonError(name)


def _reject_duplicate_keys(members: list[tuple[str, Any]]) -> dict[str, Any]:
    document = dict(members)
    if len(document) != len(members):
        raise _StrictJsonError
    return document


_DECODER = json.JSONDecoder(
    object_pairs_hook=_reject_duplicate_keys,
    parse_float=parse_exact_number,
    parse_constant=_reject_constant,
)


def _skip_whitespace(text: str, start: int) -> int:
    match = _WHITESPACE.match(text, start)
    return start if match is None else match.end()


def _parse_document(text: str, start: int) -> tuple[Any, int]:
    """Parse the document at ``start``, and return it with its end offset."""
    try:
        document, end = _DECODER.raw_decode(text, start)
    except json.JSONDecodeError as error:
        raise _syntax_error(text, error.pos, error.msg) from None
    except _StrictJsonError:
        raise _locate_strict_error(text, start) from None
    except RecursionError:
        raise depth_error() from None
    except ValueError:
        # Python limits the number of digits in an integer, because conversion takes quadratic time.
        raise InputInvalid("an integer has thousands of digits; write it as a string") from None
    check_depth(document)
    return document, end


def check_depth(document: object, depth_max: int = DEPTH_MAX) -> None:
    """Raise ``InputInvalid`` if a document is nested deeper than ``depth_max`` levels."""
    for depth, _ in enumerate(_iter_nesting_levels(document)):
        if depth > depth_max:
            raise depth_error(depth_max)


def _iter_nesting_levels(document: object) -> Iterator[list[Any]]:
    """Yield the values at each nesting level, breadth first."""
    level = [document]
    while level:
        yield level
        level = [
            child
            for container in level
            if isinstance(container, dict | list)
            for child in (container.values() if isinstance(container, dict) else container)
        ]


# --- error messages and positions -----------------------------------------------------------------


def find_line_number(text: str, path: Sequence[str | int]) -> int:
    """Return the line on which a value starts.

    Args:
        text: A document that ``parse_json`` accepted.
        path: The member names and zero-based list indexes that lead to the value.
    """
    current_path: list[str | int] = []
    for match in _TOKEN_PATTERN.finditer(text):
        token = match[0]
        if token in _CLOSING_BRACKETS:
            current_path.pop()
        elif match["comma"]:
            current_path[-1] = current_path[-1] + 1 if isinstance(current_path[-1], int) else ""
        elif token[0] == '"' and _COLON_PATTERN.match(text, match.end()):
            current_path[-1] = json.loads(token)
        elif current_path == list(path):
            return text.count("\n", 0, match.start()) + 1
        elif token in _OPENING_BRACKETS:
            current_path.append(_OPENING_BRACKETS[token])
    raise LookupError(f"nothing is at {path}")


def depth_error(depth_max: int = DEPTH_MAX) -> InputInvalid:
    """Return the error for a document that is nested too deeply."""
    return InputInvalid(f"the document is nested deeper than {depth_max} levels")


def _error_at(text: str, position: int, reason: str) -> InputInvalid:
    line = text.count("\n", 0, position) + 1
    return InputInvalid(reason, line, position - text.rfind("\n", 0, position))


def _locate_strict_error(text: str, start: int) -> InputInvalid:
    """Locate the cause of ``_StrictJsonError``: the first duplicate key, NaN or infinity."""
    names: list[set[str]] = []
    for match in _TOKEN_PATTERN.finditer(text, start):
        token = match[0]
        if token in _OPENING_BRACKETS:
            names.append(set())
        elif token in _CLOSING_BRACKETS:
            names.pop()
        elif token in _NON_FINITE_LITERALS:
            location = _location_suffix(text, match.start())
            return _error_at(
                text, match.start(), f"not JSON{location}: use null or a string, not {token}"
            )
        elif token[0] == '"' and _COLON_PATTERN.match(text, match.end()):
            name = json.loads(token, strict=False)
            if name in names[-1]:
                reason = f"{token} appears twice in one object; remove the duplicate"
                return _error_at(text, match.start(), reason)
            names[-1].add(name)
    return InputInvalid("a member appears twice in one object")


def _syntax_error(text: str, position: int, message: str) -> InputInvalid:
    """Build an error with a suggested fix from the parser's ``message`` and ``position``."""
    if message.startswith("Illegal trailing comma"):  # only in some Python versions
        position = _skip_whitespace(text, position + 1)
    hint = _syntax_hint(text, position, message)
    return _error_at(text, position, f"not JSON{_location_suffix(text, position)}: {hint}")


def _location_suffix(text: str, position: int) -> str:
    """Return a suffix that names the innermost member containing ``position``, if any."""
    names: list[str] = []
    for match in _TOKEN_PATTERN.finditer(text, 0, position):
        token = match[0]
        if token in _OPENING_BRACKETS:
            names.append("")
        elif token in _CLOSING_BRACKETS:
            del names[-1:]
        elif names and match["comma"]:
            names[-1] = ""
        elif names and token[0] == '"' and _COLON_PATTERN.match(text, match.end()):
            names[-1] = token
    return next((f" (in {name})" for name in reversed(names) if name), "")


def _syntax_hint(text: str, position: int, message: str) -> str:
    if message.startswith("Invalid \\u") and _TRUNCATED_ESCAPE_PATTERN.match(text, position):
        return _TRUNCATED_HINT
    for start, hint in _HINTS_BY_MESSAGE.items():
        if message.startswith(start):
            return hint
    before, excerpt = text[:position].rstrip(), text[position : position + 80].partition("\n")[0]
    if not text[position:].strip():
        return _TRUNCATED_HINT if before else "the input is empty"
    for pattern, hint in _HINTS_BY_PATTERN:
        if pattern.match(excerpt):
            return hint
    if excerpt[0] in "]}" and before.endswith(","):
        return f"remove the comma before {excerpt[0]}"
    if not before:
        return f"the input starts with {excerpt[:20]!r}; is it in another format?"
    if message == "Extra data":
        return f"unexpected {excerpt[:20]!r} after the end of the document"
    if excerpt[0] in "+.x" or text[position - 1].isdecimal():
        return "invalid number; write it like 25, -0.5 or 1e6"
    if "delimiter" in message:
        return f"{message.split()[1]} is missing before {excerpt[:20]!r}"
    word = _WORD_PATTERN.match(excerpt)
    if word is not None:
        return f'{word[0]!r} is not quoted; write strings and names as "{word[0]}"'
    return f"{excerpt[:20]!r} is not expected here"
