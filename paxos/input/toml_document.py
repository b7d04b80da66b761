"""A TOML parser whose error messages give the line number and quote the line."""

from __future__ import annotations

import re
import tomllib
from collections.abc import Callable
from typing import Any

from paxos.input.json_document import DEPTH_MAX, check_depth, depth_error
from paxos.input.text import InputInvalid

_ERROR_LOCATION_PATTERN = re.compile(
    r"(.*) \(at (?:line (\d+), column (\d+)|end of document)\)", re.DOTALL
)
# Closing quotes are optional, so that scanning takes linear time on invalid input too.
_STRING_OR_COMMENT = "|".join(
    (
        r'"""(?:[^"\\]|\\[\s\S]|"(?!""))*+"{0,5}',
        r"\'{3}(?:[^']|'(?!''))*+'{0,5}",
        r'"(?:[^"\\\n]|\\.)*+"?',
        r"'[^'\n]*+'?",
        r"#.*",
    )
)
_DATE_PATTERN = r"\d{4}-\d\d-\d\d"
_TIME_PATTERN = r"\d\d:\d\d(?::\d\d(?:\.\d+)?)?"
_DATETIME_PATTERN = (
    rf"{_DATE_PATTERN}(?:[Tt ]{_TIME_PATTERN}(?:[Zz]|[-+]\d\d:\d\d)?)?|{_TIME_PATTERN}"
)
_EXCERPT_CHARS_MAX = 60
_MESSAGE_OVERRIDES = {
    "Cannot overwrite a value": "duplicate key",
    "Invalid value": "invalid value (strings need quotes)",
    r"Unescaped '\' in a string": "unescaped backslash (put the string in single quotes)",
}


def parse_toml(text: str, parse_float: Callable[[str], Any] = float) -> dict[str, Any]:
    """Parse a TOML document. Duplicate keys are rejected, as TOML requires.

    Args:
        text: The contents of the file.
        parse_float: The function that converts a number with a fraction or an exponent.

    Raises:
        InputInvalid: The text is not valid TOML. The message gives the position.
    """
    # tomllib needs quadratic time and memory for a dotted key, so check its length first.
    for key in re.finditer(r"[\w. \t-]+", re.sub(_STRING_OR_COMMENT, "", text)):
        if key[0].count(".") > DEPTH_MAX:
            raise depth_error()
    try:
        document = tomllib.loads(text, parse_float=parse_float)
    except tomllib.TOMLDecodeError as error:
        reason, line = str(error), None
        if match := _ERROR_LOCATION_PATTERN.fullmatch(reason):
            reason = _MESSAGE_OVERRIDES.get(match[1], match[1])
            line = int(match[2]) if match[2] else text.rstrip("\n").count("\n") + 1
        if line is None:
            raise InputInvalid(f"not TOML: {reason}") from None
        excerpt = text.split("\n")[line - 1].strip(" \t\r")
        if "\xa0" in re.sub(_STRING_OR_COMMENT, "", excerpt):
            reason = "a no-break space (use a normal space)"
        raise InputInvalid(
            f"not TOML: {reason} in {excerpt[:_EXCERPT_CHARS_MAX]!r}", line
        ) from None
    except RecursionError:
        raise InputInvalid("the document is nested too deeply") from None
    check_depth(document)
    return document


def quote_datetimes(text: str) -> str:
    """Replace the dates and times in a valid TOML document with ISO 8601 strings.

    The ``datetime`` objects from ``tomllib`` would lose nanoseconds, trailing zeros and ``Z``. A
    bare key that looks like a date is also quoted, which does not change its meaning.
    """

    def quote(match: re.Match[str]) -> str:
        return '"' + match[1].upper().replace(" ", "T") + '"' if match[1] else match[0]

    return re.sub(rf"{_STRING_OR_COMMENT}|(?<![\w-])({_DATETIME_PATTERN})(?![\w-])", quote, text)
