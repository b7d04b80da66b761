"""Checks that find the faults of a JSON Schema that its meta-schema cannot express.

Without them, a dangling or circular reference fails only when some value reaches it, and blocks
that write. Only ``paxos.fleet.json_schema`` imports this module, once it has found the libraries.
"""

from __future__ import annotations

import graphlib
import re
from collections.abc import Callable, Iterator
from typing import Any

from jsonschema_specifications import REGISTRY
from referencing.exceptions import Unresolvable


def subschemas(schema: Any, specification: Any) -> Iterator[dict[str, Any]]:
    """Yield a schema and all schemas inside it, except the booleans."""
    pending = [schema]
    while pending:
        each = pending.pop()
        if isinstance(each, dict):
            yield each
            pending.extend(specification.subresources_of(each))


def check_references(schema: Any, specification: Any, check_target: Callable[[Any], None]) -> None:
    """Check that every reference resolves, that none loops, and that every pattern compiles.

    Args:
        schema: A schema that satisfies its meta-schema.
        specification: The ``referencing`` specification of its dialect.
        check_target: Validates a reference's target that the meta-schema did not cover.

    Raises:
        ValueError: A check failed. The message gives the fix.
    """
    validated_ids = {id(each) for each in subschemas(schema, specification)}
    # The schemas that each one applies to the same value.
    applicator_graph: dict[int, list[int]] = {}
    pending = [(schema, REGISTRY.resolver_with_root(specification.create_resource(schema)))]
    while pending:
        each, resolver = pending.pop()
        if not isinstance(each, dict) or id(each) in applicator_graph:
            continue
        _check_patterns(each)
        applicator_graph[id(each)] = list(map(id, _in_place_subschemas(each)))
        for keyword in each.keys() & {"$ref", "$dynamicRef"}:
            target = _resolve_reference(resolver, each[keyword])
            if id(target.contents) not in validated_ids and not _is_meta_schema_ref(each[keyword]):
                check_target(target.contents)
            if keyword == "$ref":  # the target of $dynamicRef depends on the path to it
                applicator_graph[id(each)].append(id(target.contents))
            if not _is_meta_schema_ref(each[keyword]):
                pending.append((target.contents, target.resolver))
        for inner in specification.subresources_of(each):
            if isinstance(inner, dict):
                resource = specification.create_resource(inner)
                pending.append((inner, resolver.in_subresource(resource)))
    try:
        graphlib.TopologicalSorter(applicator_graph).prepare()
    except graphlib.CycleError:
        raise ValueError(
            "the schema's references form a loop; a schema may refer to itself only for a part of"
            " the value, such as under properties or items"
        ) from None


def _is_meta_schema_ref(reference: str) -> bool:
    return reference.partition("#")[0] in REGISTRY


def _resolve_reference(resolver: Any, reference: Any) -> Any:
    try:
        return resolver.lookup(reference)
    except Unresolvable, ValueError, TypeError, AttributeError:  # a pointer into a non-object
        raise ValueError(unresolved_ref_message(reference)) from None


def unresolved_ref_message(reference: object) -> str:
    """Return the error message for a reference that cannot be resolved."""
    return f"the schema refers to {reference!r}, which it does not contain; add it to $defs"


def _in_place_subschemas(schema: dict[str, Any]) -> Iterator[Any]:
    for keyword in ("allOf", "anyOf", "oneOf", "not", "if", "then", "else"):
        inner = schema.get(keyword, [])
        yield from inner if isinstance(inner, list) else [inner]


def _check_patterns(schema: dict[str, Any]) -> None:
    for pattern in schema.get("patternProperties", ()):  # draft 4 does not check these
        try:
            re.compile(pattern)
        except re.error as error:
            raise ValueError(f"{pattern!r} is not a valid regular expression: {error}") from None
