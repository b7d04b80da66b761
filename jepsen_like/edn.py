"""A parser for EDN, the Clojure data format in which Jepsen writes histories.

Scalars, vectors, lists, sets and maps become JSON values. A keyword becomes a string with a leading
colon, and a symbol a string with a leading quote, so that neither is confused with an ordinary
string. A tagged value such as ``#jepsen.history.Op{...}`` is returned without its tag.
"""

from __future__ import annotations

import json
import re
from decimal import Decimal
from typing import Any, Final

# Possessive, so that the end of the input cannot make a token out of a comment's text.
WHITESPACE_PATTERN: Final = re.compile(r"[\s,]*+(?:;[^\n]*+[\s,]*+)*+")
TOKEN_PATTERN: Final = re.compile(
    WHITESPACE_PATTERN.pattern
    + r"""(?:
        (?P<word>[^\s,\[\](){}"\\\#;][^\s,\[\](){}";]*)
        | (?P<open>\#\{|[\[({]) | (?P<close>[\])}])
        | (?P<text>"[^"\\]*(?:\\.[^"\\]*)*")
        | (?P<letter>\\(?:\w+|.))
        | (?P<tag>\#[^\s,\[\](){}";]*)
    )""",
    re.VERBOSE | re.DOTALL,
)
Token = re.Match[str]
NUMBER_PATTERN: Final = re.compile(r"([+-]?\d+)N?|[+-]?\d+(?:\.\d*)?(?:[eE][+-]?\d+)?M?", re.ASCII)
CLOSING_BRACKETS: Final = {"[": "]", "(": ")", "{": "}", "#{": "}"}
LITERALS: Final = {"nil": None, "true": True, "false": False}
NAMED_CHARACTERS: Final = {
    "newline": "\n",
    "space": " ",
    "tab": "\t",
    "return": "\r",
    "formfeed": "\f",
    "backspace": "\b",
}
DEPTH_MAX: Final = 100
"""Maximum nesting depth. Real histories nest only a few vectors inside a map."""


class UnterminatedValue(ValueError):
    """The input ends in the middle of a value."""


def parse_edn(text: str) -> Any:
    """Parse a string that contains exactly one EDN value.

    Raises:
        ValueError: If the string contains no value, several values, or invalid syntax.
    """
    value, end = read_value(text, 0)
    if skip_whitespace(text, end) < len(text):
        raise ValueError(f"more than one value: {text[end:].strip()[:40]!r}")
    return value


def skip_whitespace(text: str, start: int) -> int:
    """Skip whitespace and comments; return the offset of the next value, or ``len(text)``."""
    whitespace = WHITESPACE_PATTERN.match(text, start)
    return start if whitespace is None else whitespace.end()


def read_value(text: str, start: int) -> tuple[Any, int]:
    """Parse the value at offset ``start``, and return it with its end offset.

    Raises:
        UnterminatedValue: If the input ends in the middle of the value.
        ValueError: If there is no value at ``start``, or its syntax is invalid.
    """
    return _parse_value(text, TOKEN_PATTERN.match(text, start), 0)


def _parse_value(text: str, token: Token | None, depth: int) -> tuple[Any, int]:
    if token is None:
        raise UnterminatedValue("missing or unterminated value")
    kind, word, end = token.lastgroup, token[token.lastindex or 0], token.end()
    if kind == "word":
        return _parse_word(word, depth), end
    if kind == "text":
        return json.loads(word, strict=False), end
    if kind == "letter":
        return _parse_character(word[1:]), end
    if kind == "close":
        raise ValueError(f"unexpected closing bracket at column {end}")
    if word.startswith("##"):  # ##NaN and ##Inf: JSON has no such numbers
        return word, end
    if depth == DEPTH_MAX:
        raise ValueError("nested too deeply")
    return (_parse_tagged if kind == "tag" else _parse_collection)(text, word, end, depth + 1)


def _parse_word(word: str, depth: int) -> Any:
    if word[0] == ":" and len(word) > 1:
        return word
    if word in LITERALS:
        return LITERALS[word]
    number = NUMBER_PATTERN.fullmatch(word)
    if number is None:
        if depth == 0:
            raise ValueError(f"invalid value {word!r}")
        return f"'{word}"
    if number[1]:
        return int(number[1])
    value = float(word.rstrip("M"))
    # Keep a decimal as a string if a float would round it; distinct numbers must stay distinct.
    return value if word[-1] != "M" or Decimal(repr(value)) == Decimal(word[:-1]) else word


def _parse_character(name: str) -> str:
    if len(name) == 5 and name[0] == "u":
        return chr(int(name[1:], 16))
    character = NAMED_CHARACTERS.get(name, name)
    if len(character) != 1:
        raise ValueError(f"unknown character literal \\{name}")
    return character


def _parse_tagged(text: str, tag: str, start: int, depth: int) -> tuple[Any, int]:
    value, end = _parse_value(text, TOKEN_PATTERN.match(text, start), depth)
    if tag.startswith("#:") and isinstance(value, dict):  # a namespaced map
        value = {
            f"{tag[1:]}/{name[1:]}" if _is_unqualified_name(name) else name: value[name]
            for name in value
        }
    return value, end


def _is_unqualified_name(name: Any) -> bool:
    return isinstance(name, str) and name.startswith(":") and "/" not in name


def _parse_collection(text: str, open_bracket: str, start: int, depth: int) -> tuple[Any, int]:
    values = []
    while True:
        token = TOKEN_PATTERN.match(text, start)
        if token is None:
            raise UnterminatedValue(f"{open_bracket!r} is not closed")
        kind = token.lastgroup
        if kind == "word":  # fast path: most tokens are words
            values.append(_parse_word(token[1], depth))
            start = token.end()
            continue
        if kind == "close":
            break
        value, start = _parse_value(text, token, depth)
        values.append(value)
    if token["close"] != CLOSING_BRACKETS[open_bracket]:
        raise ValueError(f"{open_bracket!r} is closed by {token['close']!r}")
    if open_bracket == "#{":  # sort, so that equal sets compare equal
        values.sort(key=_canonical_text)
    if open_bracket != "{":
        return values, token.end()
    if len(values) % 2:
        raise ValueError("map has a key without a value")
    names = values[::2]
    if any(type(name) is not str for name in names):
        names = [_canonical_text(name) if isinstance(name, list | dict) else name for name in names]
    fields = dict(zip(names, values[1::2], strict=True))
    if len(fields) < len(names):
        raise ValueError("map has a duplicate key")
    return fields, token.end()


def _canonical_text(value: Any) -> str:
    """Return a canonical string for a value. Map keys may have mixed types."""
    if isinstance(value, dict):
        pairs = sorted(
            f"{_canonical_text(name)}: {_canonical_text(inner)}" for name, inner in value.items()
        )
        return f"{{{', '.join(pairs)}}}"
    if isinstance(value, list):
        return f"[{', '.join(map(_canonical_text, value))}]"
    return json.dumps(value, ensure_ascii=False)
