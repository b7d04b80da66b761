"""The check for replicated code that reads a field before its migration has filled it.

A query is refused when it reads one; see ``pending_fields``. That would not do for a command,
because the replicas with the old code apply it. So the code is refused before it runs any.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache
from typing import Any

from statemachines.typed.active_schema import SchemaDescription
from statemachines.typed.checks.abstract_values import Value, fields_of
from statemachines.typed.checks.data_flow import STATE, trace_method
from statemachines.typed.checks.findings import EXEMPTION_COMMENT, is_exempt
from statemachines.typed.generation import Generation
from statemachines.typed.indexes.index import Index
from statemachines.typed.requests.pending_fields import find_new_fields

_trace_cached = lru_cache(256)(trace_method)  # a node adopts one schema several times


def explain_early_reads(generation: Generation, active: SchemaDescription, version: int) -> str:
    """Return where the code of ``version`` reads fields that it lacks, and the fix, or ""."""
    state = generation.layout.cls
    new = [each.declared_as for each in find_new_fields(state, active["state"])]
    # A class without any old field is a new member of a union, so the state has none of it yet.
    new = [(c, n) for c, n in new if c is state or any((c, f) not in new for f in fields_of(c))]
    places = []
    for cls, method in _methods_in_force(generation, active) if new else ():
        for function, node, values, _ in _trace_cached(
            cls, method, generation._scanned_classes, version
        ):
            line = node.lineno
            filename = function.__code__.co_filename
            places += [
                f"{owner.__qualname__}.{name} ({filename}, line {line}, in {function.__qualname__})"
                for owner, name in new
                if any(_depends_on(each, owner, name, generation) for each in values)
                and not is_exempt(filename, line, function.__globals__)
            ]
    if not places:
        return ""
    return (
        f"at version {version}, this code reads {', '.join(dict.fromkeys(places))}. A new field has"
        " only its default until the migration, so results would be wrong. Read it only if"
        f" at.version > {version}, or keep the old classes and pass their machine as previous=. If"
        f" the default gives the old behavior, end the line with the comment `{EXEMPTION_COMMENT}`"
    )


def _methods_in_force(
    generation: Generation, active: SchemaDescription
) -> Iterator[tuple[type, str]]:
    for name in ("due", "pass_time") if active["timers"] else ():
        yield generation.layout.cls, name
    for name, cls in generation.requests.commands.items():
        if name in active["commands"]:
            yield cls, "apply"
            if active["commands"][name]["needs"]:
                yield cls, "needs"


def _depends_on(value: Value, cls: Any, name: str, generation: Generation) -> bool:
    """Whether a value is a field in the state, or an index that is built from it."""
    if type(value.constant) is Index:
        spec = value.constant._spec_for(generation.layout.cls)
        fields = [each for attribute in spec.attributes for each in attribute.fields]
        return (cls, name) in ((generation.layout.cls, spec.field), *fields)
    if value.declared_as is None or value.path[0] not in (STATE, "unknown"):
        return False
    owner, attribute = value.declared_as
    return attribute == name and (owner is None or owner in cls.__mro__)
