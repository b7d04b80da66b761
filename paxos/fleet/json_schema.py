"""Validation of values against a JSON Schema.

Validation runs in the client, before a write is proposed. Replicas never run it. Values are parsed
as strict JSON, and numbers are compared as exact decimals.
"""

from __future__ import annotations

import json
import re
from fractions import Fraction
from functools import partial
from itertools import islice
from typing import Any, Final, NamedTuple

from paxos.core.errors import ConfigurationInvalid
from paxos.fleet.schema_patterns import MatchTimedOut, keywords_with_timeout
from paxos.input.json_document import json_text, parse_json
from statemachines.common.requests import RequestInvalid
from statemachines.edge_config.format import JSON, TEXT

ERRORS_MAX: Final = 5
"""Maximum number of validation errors reported for one value."""

_MESSAGE_LENGTH_MAX: Final = 200
"""Maximum length of an error text. The library quotes the whole value, however long it is."""

_EXPONENT_MAX: Final = 1000
"""Maximum decimal exponent of a number. An exact 1e999999999 would take gigabytes."""

_VALIDATORS_BY_DIALECT: Final = {
    "draft-03": "Draft3Validator",
    "draft-04": "Draft4Validator",
    "draft-06": "Draft6Validator",
    "draft-07": "Draft7Validator",
    "draft/2019-09": "Draft201909Validator",
    "draft/2020-12": "Draft202012Validator",
}
"""The library's class for each ``$schema``, by its path at json-schema.org."""


class SchemasUnavailable(ConfigurationInvalid):
    """The validation library is not installed. The message explains how to install it."""


class SchemaInvalid(RequestInvalid):
    """The document is not a valid or usable JSON Schema. The message gives the reason."""


class Fault(NamedTuple):
    """One validation error in a value.

    Attributes:
        place: The path within the value, such as ``area/2``. Empty for the whole value.
        text: A description of the value and of the constraint that it violates.
    """

    place: str
    text: str

    def __str__(self) -> str:
        return f"at {self.place}: {self.text}" if self.place else self.text


class Validator:
    """A validator for one JSON Schema.

    Args:
        schema: The parsed schema document.
        strict: Also reject an unknown ``$schema`` and unusable references. Use this for a new
            schema. A store may hold such schemas, and they must keep working.

    Raises:
        SchemaInvalid: The document is not a valid JSON Schema.
        SchemasUnavailable: The validation library is not installed.
    """

    def __init__(self, schema: object, *, strict: bool = False) -> None:
        try:
            import regex  # noqa: F401 - the keywords that match patterns import it again
            from jsonschema import Draft202012Validator
            from jsonschema_specifications import REGISTRY
        except ModuleNotFoundError as error:
            library = (error.name or "").partition(".")[0]
            if library not in ("jsonschema", "jsonschema_specifications", "regex"):
                raise
            raise SchemasUnavailable(
                "schema validation needs the jsonschema and regex libraries; run"
                " pip install 'multipaxos[schemas]'"
            ) from None
        if not isinstance(schema, dict | bool):
            raise SchemaInvalid('a schema must be a JSON object, such as {"type": "integer"}')
        validator_class = _find_validator_class(schema) or Draft202012Validator
        # In drafts 3 and 4, 1.0 is not an integer.
        self._parse_number = partial(
            _parse_exact_number, coerce_to_int=validator_class.TYPE_CHECKER.is_type(1.0, "integer")
        )
        try:
            _check_schema(validator_class, schema)
            normalized = json.loads(json_text(schema), parse_float=self._parse_number)
            _prepare_schema(normalized, validator_class, strict=strict)
        except RecursionError:
            raise SchemaInvalid("the schema is nested too deeply; move parts to $defs") from None
        except (ValueError, TypeError) as error:
            raise SchemaInvalid(str(error)) from None
        # This registry contains only the standard meta-schemas and never fetches remote references.
        self._validator = _with_regex_timeout(validator_class)(normalized, registry=REGISTRY)

    def validate(self, value: bytes, content_type: str) -> list[Fault]:
        """Return the validation errors of a stored value, or an empty list if it is valid.

        A JSON value is parsed and then validated. A text value is valid if it passes either as a
        string or when parsed as JSON, because the command line stores 25 as text.

        Raises:
            SchemaInvalid: The schema contains a reference that cannot be resolved.
        """
        if content_type not in (JSON, TEXT):
            return [Fault("", f"it is {content_type}: only text and JSON can fit a schema")]
        try:
            text = value.decode()
        except UnicodeDecodeError:
            return [Fault("", "it is not in UTF-8")]
        errors = self._validate_document(text) if content_type == TEXT else None
        if errors == []:
            return []
        try:
            parse_json(text)  # rejects NaN and duplicate names
            document = json.loads(text, parse_float=self._parse_number)
        except (ValueError, RecursionError) as error:
            return errors or [Fault("", f"it is not JSON: {error}")]
        return errors if errors and isinstance(document, str) else self._validate_document(document)

    def _validate_document(self, document: Any) -> list[Fault]:
        from referencing.exceptions import Unresolvable

        from paxos.fleet.schema_references import unresolved_ref_message

        try:
            errors = islice(self._validator.iter_errors(document), ERRORS_MAX)
            return [_convert_error(error) for error in errors]
        except Unresolvable as error:
            raise SchemaInvalid(unresolved_ref_message(error.ref)) from None
        except MatchTimedOut as error:
            return [Fault("", str(error))]
        except RecursionError:
            return [Fault("", "it is nested too deeply to be checked")]


class _Decimal(Fraction):
    """An exact number that error messages show as it was written."""

    __slots__ = ("text",)
    text: str

    def __repr__(self) -> str:
        return self.text

    __str__ = __repr__

    def __format__(self, spec: str) -> str:
        return format(self.text, spec)


def _parse_exact_number(text: str, *, coerce_to_int: bool) -> Fraction | int:
    if abs(int(text.lower().partition("e")[2] or 0)) > _EXPONENT_MAX:
        raise ValueError(f"the exponent of {text[:40]} is beyond {_EXPONENT_MAX}")
    number = _Decimal(text)
    number.text = text
    return number.numerator if coerce_to_int and number.denominator == 1 else number


def _find_validator_class(schema: Any) -> Any:
    """Return the library's class for a schema's ``$schema``, or None if it is absent or unknown."""
    import jsonschema

    uri = schema.get("$schema") if isinstance(schema, dict) else None
    match = re.fullmatch(r"https?://json-schema\.org/(.*)/schema#?", str(uri), re.I)
    return (
        getattr(jsonschema, _VALIDATORS_BY_DIALECT[match[1]])
        if match and match[1] in _VALIDATORS_BY_DIALECT
        else None
    )


def _check_schema(validator_class: Any, schema: object) -> None:
    from jsonschema import SchemaError

    try:
        validator_class.check_schema(schema)
    except SchemaError as error:
        raise SchemaInvalid(f"invalid JSON Schema: {_convert_error(error)}") from None


def _prepare_schema(schema: Any, validator_class: Any, *, strict: bool) -> None:
    """Remove each redundant ``$schema``, at which the library would drop our keywords."""
    from referencing.jsonschema import specification_with

    from paxos.fleet.schema_references import check_references, subschemas

    specification = specification_with(validator_class.META_SCHEMA["$schema"])
    for subschema in subschemas(schema, specification):
        if _find_validator_class(subschema) is validator_class:
            del subschema["$schema"]
        elif strict and "$schema" in subschema and _find_validator_class(subschema) is None:
            raise SchemaInvalid(
                f"unknown $schema {subschema['$schema']!r}; remove it to use draft 2020-12,"
                " or write"
                " https://json-schema.org/DRAFT/schema with one of"
                f" {', '.join(_VALIDATORS_BY_DIALECT)}"
            )
    if strict:
        check_references(schema, specification, partial(_check_schema, validator_class))


def _with_regex_timeout(validator_class: Any) -> Any:
    from jsonschema.validators import extend

    return extend(validator_class, keywords_with_timeout(validator_class.VALIDATORS))


def _convert_error(error: Any) -> Fault:
    """Convert a library error to a ``Fault``, shortening the message if it is too long."""
    text = str(error.message)
    if len(text) > _MESSAGE_LENGTH_MAX:
        constraint = json.dumps(error.validator_value, ensure_ascii=False, default=str)
        text = f"this does not fit {error.validator!r}: {constraint}"
    if len(text) > _MESSAGE_LENGTH_MAX:
        text = f"{text[:_MESSAGE_LENGTH_MAX]}..."
    return Fault("/".join(map(str, error.absolute_path)), text)
