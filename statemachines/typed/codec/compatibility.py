"""Comparison of two schemas: what both accept, what a change breaks, and whether anything changed.

``statemachines.typed.schema`` describes the schema format.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from statemachines.typed.codec.arms import (
    ANY_SCHEMA,
    MULTI_ITEM_KINDS,
    NONE_SCHEMA,
    OPTIONAL_KEY,
    RECORD_KINDS,
    SINGLE_ITEM_KINDS,
    Schema,
    arms_overlap,
    close_references,
    is_scalar_or_literal,
    is_supertype,
    kinds_in,
    literal_value,
    make_union,
    outline_of,
    schema_content,
    schema_kind,
    unfold,
    union_arms,
)
from statemachines.typed.codec.validation import validator
from statemachines.typed.values.encoding import Mismatch, from_bytes, to_bytes

_ENUM_KINDS = ("enum", "flags")
_SINGLE_ITEM_NAMES = {
    "items": "tuple[{}, ...]",
    "set": "set[{}]",
    "state_list": "list[{}]",
    "object": "dict[str, {}]",
}

_Seen = list[tuple[Schema, Schema]]
"""The pairs of recursive schemas that a comparison has entered. Once is enough for each."""


def describe(schema: Schema) -> str:
    """Return a short name for a schema, similar to its annotation."""
    arms = union_arms(schema)
    if len(arms) > 1:
        return " | ".join(map(describe, arms))
    kind, content = schema_kind(schema), schema_content(schema)
    if kind == "scalar":
        return "None" if schema == NONE_SCHEMA else str(content)
    if kind == "recursive":
        return describe(outline_of(schema))
    if kind in ("ref", "json"):
        return "..." if kind == "ref" else "Any"
    if kind in ("text", "secret"):
        return str(content) if kind == "text" else f"Secret{content.capitalize()}"
    if kind == "literal":
        return ascii(literal_value(schema))
    if kind == "tagged":
        return str(content[0])
    if kind in SINGLE_ITEM_KINDS:
        return _SINGLE_ITEM_NAMES[kind].format(describe(content))
    if kind in MULTI_ITEM_KINDS:
        name = {"tuple": "tuple", "state_sorted": "SortedMap"}.get(kind, "dict")
        return f"{name}[{', '.join(map(describe, content))}]"
    name = {"fields": "record", "typed_dict": "TypedDict"}.get(kind, kind)
    return f"{name}({', '.join(content)})"


def _enter(old: Schema, new: Schema, seen: _Seen) -> bool:
    """Return False for a pair that includes a recursive schema and was entered before."""
    if "recursive" not in (schema_kind(old), schema_kind(new)):
        return True
    if (old, new) in seen:
        return False
    seen.append((old, new))
    return True


def _same_default(a: str | None, b: str | None) -> bool:
    """Compare encoded defaults, ignoring the order of the fields within them."""
    if not a or not b or a == b:
        return a == b
    first, second = (to_bytes(_sort_fields(from_bytes(bytes.fromhex(each)))) for each in (a, b))
    return first == second


def _sort_fields(plain: Any) -> Any:
    if type(plain) is dict:
        return {name: _sort_fields(plain[name]) for name in sorted(plain)}
    return tuple(map(_sort_fields, plain)) if type(plain) is tuple else plain


def _type_change_message(old: Schema, new: Schema, path: str) -> str:
    return f"the type of {path} has changed from {describe(old)} to {describe(new)}"


def _pair_children(old: Schema, new: Schema, path: str) -> list[tuple[Schema, Schema, str]] | None:
    """Pair up the items of two collections or tagged arms. Return None if their shapes differ."""
    kind = schema_kind(old)
    before = schema_content(old)
    after = schema_content(new)
    if kind != schema_kind(new):
        return None
    if kind in SINGLE_ITEM_KINDS:
        return [(before, after, f"{path}[]")]
    if kind == "tagged" and before[0] == after[0]:
        return [(before[1], after[1], f"{path}<{before[0]}>")]
    if kind in MULTI_ITEM_KINDS and len(before) == len(after):
        suffixes = range(len(before)) if kind == "tuple" else ("key", "")
        return [(a, b, f"{path}[{s}]") for a, b, s in zip(before, after, suffixes, strict=True)]
    return None


def _as_tuple(schema: Schema, other: Schema) -> Schema:
    """Restrict a tuple of any length to the length of ``other``, if that is a fixed tuple."""
    if (schema_kind(schema), schema_kind(other)) == ("items", "tuple"):
        return {"tuple": [schema_content(schema)] * len(schema_content(other))}
    return schema


# --- intersection ---------------------------------------------------------------------------------


def intersect(a: Schema, b: Schema) -> Schema | None:
    """Return a schema of values that both decode with the same meaning, or None if there is none.

    A field that only one side has is dropped if it has a default there. A field whose defaults
    differ becomes required. The result does not depend on the order of the arguments, and its
    fields are sorted. It forgets the defaults of dropped fields, so for three or more schemas,
    check each pair for changed defaults with ``find_conflict``.
    """
    return _Product().solve(a, b)


class _Product:
    """The definitions of an intersection of recursive schemas: one for each pair of theirs.

    A definition starts as ``Any``, and is computed again until none changes. None accepts nothing.
    """

    def __init__(self) -> None:
        # ``definitions[n]`` is the intersection of ``_pairs[n]``. The two lists grow together.
        self._pairs: list[tuple[Schema, Schema]] = []
        self.definitions: list[Schema | None] = []

    def reference(self, a: Schema, b: Schema) -> Schema | None:
        """Return the reference to the intersection of two arms, or None if it is empty."""
        if (a, b) not in self._pairs:
            self._pairs.append((a, b))
            self.definitions.append(ANY_SCHEMA)
        index = self._pairs.index((a, b))
        return None if self.definitions[index] is None else {"ref": index}

    def solve(self, a: Schema, b: Schema) -> Schema | None:
        """Return the intersection of two schemas."""
        while True:
            previous = self.definitions.copy()
            result = _intersect(a, b, self)
            for index, (first, second) in enumerate(self._pairs):  # it grows
                self.definitions[index] = _intersect_arms(unfold(first), unfold(second), self)
            if previous == self.definitions:
                return result and self.close(result)

    def close(self, schema: Schema) -> Schema:
        """Replace the references in a schema with the current definitions."""
        return close_references(schema, [each or {"enum": []} for each in self.definitions])


def _intersect(a: Schema, b: Schema, product: _Product) -> Schema | None:
    arms = (_intersect_arms(x, y, product) for x in union_arms(a) for y in union_arms(b))
    return make_union(each for each in arms if each is not None)


def _intersect_arms(a: Schema, b: Schema, product: _Product) -> Schema | None:
    if is_scalar_or_literal(a) or is_scalar_or_literal(b):
        if is_supertype(a, b):
            return b
        return a if is_supertype(b, a) else None
    if "recursive" in (schema_kind(a), schema_kind(b)):
        return product.reference(a, b) if arms_overlap(a, b) else None
    a, b = _as_tuple(a, b), _as_tuple(b, a)
    kind = schema_kind(a)
    first = schema_content(a)
    second = schema_content(b)
    if kind == schema_kind(b) and kind in RECORD_KINDS:
        fields = _intersect_fields(first, second, product)
        return None if fields is None else {kind: fields}
    if kind == schema_kind(b) and kind in _ENUM_KINDS:
        names = [name for name in first if name in second]
        return {kind: names} if names or kind == "flags" else None
    children = _pair_children(a, b, "")
    if children is None:
        return a if a == b else None
    inner = [_intersect(x, y, product) for x, y, _ in children]
    if None in inner:
        return None
    if kind == "tagged":
        return {kind: [first[0], inner[0]]}
    return {kind: inner[0] if kind in SINGLE_ITEM_KINDS else inner}


def _intersect_fields(
    a: dict[str, Any], b: dict[str, Any], product: _Product
) -> dict[str, Any] | None:
    fields = {}
    for name in sorted(a | b):
        if name not in a or name not in b:
            if (a.get(name) or b[name])[1] is None:
                return None
            continue
        (first, default) = a[name]
        (second, other) = b[name]
        inner = _intersect(first, second, product)
        if inner is None:
            return None
        # Equal bytes can still mean different values, for example if a nested default has changed.
        has_common_default = default == other == OPTIONAL_KEY or (
            default
            and _same_default(default, other)
            and _accepts_value(product.close(inner), default)
        )
        fields[name] = [inner, min(default, other) if has_common_default else None]
    return fields


def _accepts_value(schema: Schema, encoded: str) -> bool:
    try:
        validator(schema)(from_bytes(bytes.fromhex(encoded)), "")
    except Mismatch:
        return False
    return True


# --- conflicts ------------------------------------------------------------------------------------


_JSON_KINDS = ("json", "object", "typed_dict", "recursive")


def find_conflict(old: Schema, new: Schema, path: str, *, allow_removals: bool = False) -> str:
    """Return why ``new`` rejects or reinterprets a value that ``old`` accepts, or ``""``.

    Args:
        old: The schema under which values were written.
        new: The schema under which they are read.
        path: Names the value in the message.
        allow_removals: Tolerate removed fields, enum members, literal values and union arms. A
            value that uses one of them is rejected by ``new``, but is never reinterpreted.
    """
    return next(_iter_conflicts(old, new, path, allow_removals, []), "")


def find_changed_default(old: Schema, new: Schema, path: str) -> str:
    """Return the first conflict that is a changed default, or ``""``."""
    messages = _iter_conflicts(old, new, path, True, [])
    return next((each for each in messages if each.startswith("the default of ")), "")


def _iter_conflicts(
    old: Schema, new: Schema, path: str, allow_removals: bool, seen: _Seen
) -> Iterator[str]:
    before, after = union_arms(old), union_arms(new)
    arm_matches = [(arm, _matching_arms(arm, before, after)) for arm in before]
    has_match = any(matches for arm, matches in arm_matches if arm != NONE_SCHEMA)
    for arm, matches in arm_matches:
        if len(matches) > 1 and any(
            not any(_arm_conflicts(arm, each, path, False, seen.copy())) for each in matches
        ):
            # One arm accepts all of its values, and the arms of a union are disjoint. But among
            # JSON types the first match decodes a value, so a new arm could take it.
            has_json = any(kind in _JSON_KINDS for kind in kinds_in(new))
            matches = [
                each
                for each in matches
                if has_json
                and all(any(_arm_conflicts(b, each, path, False, seen.copy())) for b in before)
            ]
            if not matches:
                continue
        for each in matches:
            yield from _arm_conflicts(arm, each, path, allow_removals, seen)
        if matches:
            continue
        if any(_has_tagging_changed(arm, each) for each in after if each not in before):
            yield (
                f"{path} stores {describe(arm)} differently: an alternative is stored with its"
                " class name only if it could be mistaken for another one"
            )
        elif not has_match:
            yield _type_change_message(old, new, path)
        elif not allow_removals:
            yield f"{path} no longer accepts {describe(arm)}"


def _matching_arms(arm: Schema, before: list[Schema], after: list[Schema]) -> list[Schema]:
    """Return the new arms that could decode an old arm's values, or else its replacement."""
    if matches := [each for each in after if arms_overlap(arm, each)]:
        return matches
    arm = unfold(arm)
    kind = schema_kind(arm)
    if kind not in (*RECORD_KINDS, "enum"):
        return []
    added_arms = [
        new_arm
        for new_arm in after
        if schema_kind(unfold(new_arm)) == kind
        and not any(arms_overlap(old_arm, new_arm) for old_arm in before)
    ]
    if all(len([each for each in arms if each != NONE_SCHEMA]) == 1 for arms in (before, after)):
        return added_arms
    return [
        each
        for each in added_arms
        if all(name in schema_content(unfold(each)) for name in schema_content(arm))
    ]


def _has_tagging_changed(old: Schema, new: Schema) -> bool:
    if (schema_kind(old) == "tagged") == (schema_kind(new) == "tagged"):
        return False
    old, new = (
        unfold(schema_content(each)[1] if schema_kind(each) == "tagged" else each)
        for each in (old, new)
    )
    return schema_kind(old) == schema_kind(new) and arms_overlap(old, new)


def _arm_conflicts(
    old: Schema, new: Schema, path: str, allow_removals: bool, seen: _Seen
) -> Iterator[str]:
    if old == new or not _enter(old, new, seen):
        return
    old, new = unfold(old), unfold(new)
    kind = schema_kind(old)
    before = schema_content(old)
    after = schema_content(new)
    if kind == schema_kind(new) and kind in RECORD_KINDS:
        missing = "has no default" if kind == "fields" else "is required"
        yield from _field_conflicts(before, after, path, allow_removals, seen, missing)
    elif kind == schema_kind(new) and kind in _ENUM_KINDS:
        if not allow_removals:
            yield from (f"{path} no longer has the member {n}" for n in before if n not in after)
    elif (children := _pair_children(old, _as_tuple(new, old), path)) is not None:
        for child in children:
            yield from _iter_conflicts(*child, allow_removals, seen)
    elif not is_supertype(new, old):
        yield _type_change_message(old, new, path)


def _field_conflicts(
    old: dict[str, Any],
    new: dict[str, Any],
    path: str,
    allow_removals: bool,
    seen: _Seen,
    missing: str,
) -> Iterator[str]:
    for name, (schema, default) in old.items():
        if name not in new:
            if not allow_removals:
                yield f"the field {path}.{name} was removed or renamed"
            continue
        yield from _iter_conflicts(schema, new[name][0], f"{path}.{name}", allow_removals, seen)
        if default is not None and new[name][1] is None:
            yield f"{path}.{name} {'no longer has a default' if default else 'is now required'}"
        elif default is not None and not _same_default(default, new[name][1]):
            yield f"the default of {path}.{name} has changed"
    for name, (_, default) in new.items():
        if name not in old and default is None:
            yield f"the field {path}.{name} is new and {missing}"


# --- differences ----------------------------------------------------------------------------------


def find_difference(old: Schema, new: Schema, path: str) -> str:
    """Return the first difference that could change encoded bytes or their meaning, or ``""``."""
    return next(_find_differences(old, new, path), "")


def find_reordering(old: Schema, new: Schema, path: str) -> str:
    """Return the first difference in the order of the fields that both have, or ``""``."""
    messages = _find_differences(old, new, path)
    return next((each for each in messages if each.startswith("the fields of ")), "")


def _find_differences(old: Schema, new: Schema, path: str) -> Iterator[str]:
    is_same = repr(old) == repr(new)  # ``==`` ignores the order of fields
    return iter(()) if is_same else _iter_differences(old, new, path, [])


def _iter_differences(old: Schema, new: Schema, path: str, seen: _Seen) -> Iterator[str]:
    if not _enter(old, new, seen):
        return
    old, new = unfold(old), unfold(new)
    kind = schema_kind(old)
    before = schema_content(old)
    after = schema_content(new)
    same_kind = kind == schema_kind(new)
    if same_kind and kind == "optional":
        yield from _iter_differences(before, after, path, seen)
    elif same_kind and kind == "union" and len(before) == len(after):
        for each, match in _pair_arms(before, after):
            yield from _iter_differences(each, match, path, seen)
    elif same_kind and kind in RECORD_KINDS:
        yield from _field_differences(before, after, path, seen)
    elif same_kind and kind in _ENUM_KINDS:
        yield from (f"{path} no longer has the member {n}" for n in before if n not in after)
        yield from (f"{path} has the new member {n}" for n in after if n not in before)
    elif (children := _pair_children(old, new, path)) is not None:
        for child in children:
            yield from _iter_differences(*child, seen)
    elif old != new:
        yield _type_change_message(old, new, path)


def _pair_arms(before: list[Schema], after: list[Schema]) -> Iterator[tuple[Schema, Schema]]:
    replacements = [each for each in after if each not in before]
    for arm in before:
        if arm in after:
            yield arm, after[after.index(arm)]
            continue
        # The order of recursive arms depends on the numbers of their definitions.
        match = max(
            replacements, key=lambda e: (arms_overlap(arm, e), describe(arm) == describe(e))
        )
        replacements.remove(match)
        yield arm, match


def _field_differences(
    old: dict[str, Any], new: dict[str, Any], path: str, seen: _Seen
) -> Iterator[str]:
    yield from (f"the field {path}.{n} was removed or renamed" for n in old if n not in new)
    yield from (f"the field {path}.{n} is new" for n in new if n not in old)
    for name in (name for name in old if name in new):
        yield from _iter_differences(old[name][0], new[name][0], f"{path}.{name}", seen)
        if {old[name][1], new[name][1]} == {None, OPTIONAL_KEY}:
            yield f"{path}.{name} is {'now' if new[name][1] is None else 'no longer'} required"
        elif old[name][1] != new[name][1]:
            yield f"the default of {path}.{name} has changed"
    if [name for name in old if name in new] != [name for name in new if name in old]:
        yield f"the fields of {path} were reordered: their order was {', '.join(old)}"
