"""Whether a value fits a JSON Schema, and what is wrong with it if not.

The one place that knows the library which judges. Its verdict is a client's alone: it is asked
before a change is proposed, and no replica ever runs it.
"""

from __future__ import annotations

import json
from itertools import islice
from typing import Any, Final, NamedTuple

from paxos.core.errors import ConfigurationInvalid
from statemachines.common.requests import RequestInvalid
from statemachines.edge_config.format import JSON, TEXT

FAULTS_MAX: Final = 5
"""Faults told of one value."""

_SHOWN_MAX: Final = 200
"""Characters of a fault: the library repeats the value in it, however long that is."""


class SchemasUnavailable(ConfigurationInvalid):
    """The library that checks values is not installed; the text says how to install it."""


class SchemaInvalid(RequestInvalid):
    """What was given is no JSON Schema, or one that cannot be used; the text says why."""


class Fault(NamedTuple):
    """What is wrong with a value.

    Attributes:
        place: Where in the value, like ``area/2``; empty for the whole.
        text: What is there, and what was asked.
    """

    place: str
    text: str

    def __str__(self) -> str:
        return f"at {self.place}: {self.text}" if self.place else self.text


class Validator:
    """A JSON Schema that values are held against.

    Args:
        schema: The schema, as a document.

    Raises:
        SchemaInvalid: It is none.
        SchemasUnavailable: The library is not installed.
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
                "schemas are checked with a library that is not installed: install it with"
                " pip install 'multipaxos[schemas]'"
            ) from None
        if not isinstance(schema, dict | bool):
            raise SchemaInvalid('a schema is a JSON object, such as {"type": "integer"}')
        kind = validators.validator_for(schema, default=Draft202012Validator)
        try:
            kind.check_schema(schema)
        except SchemaError as error:
            raise SchemaInvalid(f"this is no JSON Schema: {_fault(error)}") from None
        # The registry holds the standard's own schemas, and fetches nothing from anywhere.
        self._validator = kind(schema, registry=REGISTRY)

    def faults(self, value: bytes, content_type: str) -> list[Fault]:
        """Return what is wrong with a stored value; nothing if it fits.

        JSON is held against the schema as what it says. A text fits as a text, or as the number
        or other document that it spells: the command line writes 25 as a text.

        Raises:
            SchemaInvalid: The schema turns out to be unusable.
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
                f"the schema refers to {error.ref!r}, which it does not hold: put that below $defs"
            ) from None
        except RecursionError:
            return [Fault("", "it is nested too deeply to be checked")]


def _fault(error: Any) -> Fault:
    """Return an error of the library: its own words, unless they repeat a long value."""
    text = str(error.message)
    if len(text) > _SHOWN_MAX:
        asked = json.dumps(error.validator_value, ensure_ascii=False, default=str)
        text = f"this does not fit {error.validator!r}: {asked}"
    if len(text) > _SHOWN_MAX:
        text = f"{text[:_SHOWN_MAX]}..."
    return Fault("/".join(map(str, error.absolute_path)), text)
