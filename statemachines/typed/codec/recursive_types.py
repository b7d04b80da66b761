"""Serializers for types that contain themselves, such as a comment with its replies.

When an annotation turns up within itself, it becomes the first definition of a group. Each record
that it leads to is a further definition, and so is each collection that contains itself through an
alias. Within the group, a definition is used by reference.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple, get_origin

from statemachines.typed.codec.arms import Reference, Schema
from statemachines.typed.codec.serializers import Serializer
from statemachines.typed.values.names import is_record, is_typed_dict
from statemachines.typed.values.nesting import call_with_stack, pack_within_limit

Build = Callable[[Any, "Within"], Serializer]
Outline = Callable[[Any], Schema]


class Within(NamedTuple):
    """The place of an annotation within the one that a serializer is being built for.

    Attributes:
        finished: The groups so far. Each alternative of a recursive union would otherwise have one.
        annotations: The enclosing records and collections.
        group: The group that is being built.
    """

    finished: list[_Group]
    annotations: tuple[Any, ...] = ()
    group: _Group | None = None


class _CycleFound(Exception):
    def __init__(self, annotation: Any) -> None:
        self.annotation = annotation


def build_recursively(
    annotation: Any, within: Within, build: Build, outline: Outline
) -> Serializer:
    """Return the serializer for a record or collection that may contain itself.

    Args:
        annotation: Its annotation.
        within: Its place.
        build: Returns the serializer for an annotation, given the place of its parts.
        outline: Returns ``Reference.outline`` for an annotation.
    """
    finished, enclosing, group = within
    if group is not None and (_has_fields(annotation) or annotation in group.annotations):
        return group.reference(annotation)
    if (serializer := _find_finished(annotation, finished)) is not None:
        return serializer
    if annotation in enclosing:
        # Prefer a record, because the serializer of a ``defaultdict`` depends on its field.
        cycle = enclosing[enclosing.index(annotation) :]
        if _has_fields(annotation) or not any(map(_has_fields, cycle)):
            raise _CycleFound(annotation)
    try:
        serializer = build(annotation, Within(finished, (*enclosing, annotation), group))
        return _find_finished(annotation, finished) or serializer  # a part's group may include it
    except _CycleFound as found:
        if group is not None or found.annotation != annotation:
            raise
    group = _Group(annotation, build, outline)
    group.finish()
    finished.append(group)
    return group.serializer(annotation)


def _find_finished(annotation: Any, groups: list[_Group]) -> Serializer | None:
    return next((e.serializer(annotation) for e in groups if annotation in e.annotations), None)


def _has_fields(annotation: Any) -> bool:
    cls = get_origin(annotation) or annotation
    return is_record(cls) or is_typed_dict(cls)


class _Group:
    """The definitions of a recursive type. The first one is that of the type itself."""

    def __init__(self, root: Any, build: Build, outline: Outline) -> None:
        # The types in the cycle. The list only grows, and a position in it is the key below.
        self.annotations = [root]
        self._build = build
        self._outline = outline
        # What a reference tells about a definition that may not be built yet.
        self._outlines: dict[int, Schema] = {}
        # The definitions that the last round of ``finish`` has found mutable.
        self._mutable: dict[int, str] = {}
        # The definitions that this round has finished, and those that it has started. One that is
        # only started is being built further up the stack.
        self._built: dict[int, Serializer] = {}
        self._started: list[int] = []

    def reference(self, annotation: Any) -> Serializer:
        """Return a serializer that looks up a definition when it is used."""
        if annotation not in self.annotations:
            self.annotations.append(annotation)
        index = self.annotations.index(annotation)
        built = self._built
        if index not in self._outlines:
            self._outlines[index] = self._outline(annotation)
        return Serializer(
            lambda value: (built.get(index) or self._define(index)).pack(value),
            lambda plain: (built.get(index) or self._define(index)).unpack(plain),
            Reference(index, self._outlines[index]),
            self._mutable.get(index, ""),
        )

    def _define(self, index: int) -> Serializer:
        """Build a definition. That happens early if the default of a field needs it."""
        if index in self._started:
            raise TypeError("its default contains the class that it belongs to: use None")
        self._started.append(index)
        self._built[index] = self._build(self.annotations[index], Within([], (), self))
        return self._built[index]

    def finish(self) -> None:
        """Build all definitions, again if a collection turns out to be one, or one is mutable."""
        while True:
            self._built = {}
            self._started = []
            try:
                parts = [
                    self._built.get(n) or self._define(n) for n, _ in enumerate(self.annotations)
                ]
            except _CycleFound as found:
                self.annotations.append(found.annotation)
                continue
            mutable = {n: each.mutable for n, each in enumerate(parts) if each.mutable}
            if mutable.keys() == self._mutable.keys():
                return
            self._mutable = mutable

    def serializer(self, annotation: Any) -> Serializer:
        """Return the serializer for a definition of the finished group, for use outside of it."""
        index = self.annotations.index(annotation)
        definitions = [self._built[n].schema for n in range(len(self.annotations))]
        return Serializer(
            partial(pack_within_limit, self._built[index].pack),
            partial(call_with_stack, self._built[index].unpack),
            {"recursive": [index, definitions]},
            self._built[index].mutable,
        )
