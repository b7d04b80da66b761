"""Validation of values against a JSON Schema.

This is the only module that uses the ``jsonschema`` library. Validation runs in the client, before
a write is proposed. Replicas never run it.
"""

from __future__ import annotations

import json
from itertools import islice
from typing import Any, Final, NamedTuple

from paxos.core.errors import ConfigurationInvalid
from statemachines.common.requests import RequestInvalid
from statemachines.edge_config.format import JSON, TEXT

FAULTS_MAX: Final = 5
"""Maximum number of validation errors reported for one value."""

_SHOWN_MAX: Final = 200
"""Maximum length of an error text. The library quotes the whole value, however long it is."""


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

    Raises:
        SchemaInvalid: The document is not a valid JSON Schema.
        SchemasUnavailable: The validation library is not installed.
    """

    def __init__(self, schema: object) -> None:
        try:
            from jsonschema import Draft202012Validator, SchemaError, validators
            from jsonschema_specifications import REGISTRY
        except ModuleNotFoundError as error:
            if (error.name or "").partition(".")[0] not in (
                "jsonschema",
                "jsonschema_specifications",
            ):
                raise
            raise SchemasUnavailable(
                "schema validation needs the jsonschema library, which is not installed; run"
                " pip install 'multipaxos[schemas]'"
            ) from None
        if not isinstance(schema, dict | bool):
            raise SchemaInvalid('a schema must be a JSON object, such as {"type": "integer"}')
        kind = validators.validator_for(schema, default=Draft202012Validator)
        try:
            kind.check_schema(schema)
        except SchemaError as error:
            raise SchemaInvalid(f"invalid JSON Schema: {_fault(error)}") from None
        # This registry contains only the standard meta-schemas and never fetches remote references.
        self._validator = kind(schema, registry=REGISTRY)

    def faults(self, value: bytes, content_type: str) -> list[Fault]:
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
        found = self._judge(text) if content_type == TEXT else None
        if found == []:
            return []
        try:
            document = json.loads(text)
        except (ValueError, RecursionError) as error:
            return found or [Fault("", f"it is not JSON: {error}")]
        return found if found and isinstance(document, str) else self._judge(document)

    def _judge(self, document: Any) -> list[Fault]:
        from referencing.exceptions import Unresolvable

        try:
            errors = islice(self._validator.iter_errors(document), FAULTS_MAX)
            return [_fault(error) for error in errors]
        except Unresolvable as error:
            raise SchemaInvalid(
                f"the schema refers to {error.ref!r}, which it does not contain; add it to $defs"
            ) from None
        except RecursionError:
            return [Fault("", "it is nested too deeply to be checked")]


def _fault(error: Any) -> Fault:
    """Convert a library error to a ``Fault``, shortening the message if it is too long."""
    text = str(error.message)
    if len(text) > _SHOWN_MAX:
        asked = json.dumps(error.validator_value, ensure_ascii=False, default=str)
        text = f"this does not fit {error.validator!r}: {asked}"
    if len(text) > _SHOWN_MAX:
        text = f"{text[:_SHOWN_MAX]}..."
    return Fault("/".join(map(str, error.absolute_path)), text)
