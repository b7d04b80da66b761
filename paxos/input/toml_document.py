"""A TOML parser whose error messages give the line number and quote the line."""

from __future__ import annotations

import re
import tomllib
from collections.abc import Callable
from typing import Any

from paxos.input.text import InputInvalid

_PLACE = re.compile(r"(.*) \(at (?:line (\d+), column (\d+)|end of document)\)", re.DOTALL)
_LINE_SHOWN_MAX = 60
_CLEARER = {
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
    try:
        return tomllib.loads(text, parse_float=parse_float)
    except tomllib.TOMLDecodeError as error:
        reason, line = str(error), None
        if found := _PLACE.fullmatch(reason):
            reason = _CLEARER.get(found[1], found[1])
            line = int(found[2]) if found[2] else text.rstrip("\n").count("\n") + 1
        if line is None:
            raise InputInvalid(f"not TOML: {reason}") from None
        here = text.split("\n")[line - 1].strip()
        raise InputInvalid(f"not TOML: {reason} in {here[:_LINE_SHOWN_MAX]!r}", line) from None
    except RecursionError:
        raise InputInvalid("the document is nested too deeply") from None
