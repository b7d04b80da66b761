"""JSON Schema keywords that match regular expressions with a time limit.

The ``jsonschema`` library uses ``re``, which cannot be interrupted, and an ordinary pattern such as
``^([a-z]+-?)+$`` can backtrack for hours. These keywords use the ``regex`` package instead.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

MATCH_TIMEOUT_S: Final = 1.0
"""Maximum time for one match. A linear match of the largest value takes milliseconds."""


class MatchTimedOut(Exception):
    """A pattern took too long. This aborts validation, so that ``not`` cannot invert the result."""


def keywords_with_timeout(
    builtin_keywords: dict[str, Any],
) -> dict[str, Callable[..., Iterator[Any]]]:
    """Return replacements for the keywords in ``builtin_keywords`` that match patterns."""
    return {
        "pattern": _validate_pattern,
        "patternProperties": _validate_pattern_properties,
        "additionalProperties": partial(
            _validate_extra_properties, builtin_keywords["additionalProperties"]
        ),
    }


def _matches(pattern: str, text: str) -> bool:
    import regex

    try:
        return regex.search(pattern, text, timeout=MATCH_TIMEOUT_S) is not None
    except TimeoutError:
        raise MatchTimedOut(
            f"matching it against {pattern!r} takes more than {MATCH_TIMEOUT_S:g} s; correct the"
            " value, or simplify the pattern"
        ) from None


def _validate_pattern(_validator: Any, pattern: str, instance: Any, _schema: Any) -> Iterator[Any]:
    from jsonschema import ValidationError

    if isinstance(instance, str) and not _matches(pattern, instance):
        yield ValidationError(f"{instance!r} does not match {pattern!r}")


def _validate_pattern_properties(
    validator: Any, patterns: Any, instance: Any, _schema: Any
) -> Iterator[Any]:
    if not isinstance(instance, dict):
        return
    for pattern, subschema in patterns.items():
        for name in filter(partial(_matches, pattern), instance):
            yield from validator.descend(instance[name], subschema, path=name, schema_path=pattern)


def _validate_extra_properties(
    builtin_check: Any, validator: Any, additional_schema: Any, instance: Any, schema: Any
) -> Iterator[Any]:
    patterns = schema.get("patternProperties")
    if patterns and isinstance(instance, dict):
        matched_names = [
            name for name in instance if any(_matches(each, name) for each in patterns)
        ]
        schema = {
            "properties": dict.fromkeys([*schema.get("properties", ()), *matched_names], True)
        }
    yield from builtin_check(validator, additional_schema, instance, schema)
