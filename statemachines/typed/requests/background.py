"""Which of a typed machine's calls may run in a thread: by declaration, or else by ``sharing``."""

from __future__ import annotations

from collections.abc import Iterable

from paxos.core.state_machine import Placement
from statemachines.typed.checks.sharing import find_shared_object
from statemachines.typed.codec.serialization import classes_in
from statemachines.typed.requests.base import result_annotation


def declared_background(request: type) -> bool | None:
    """Return the ``background=`` of a query or watch class, or None if it has none."""
    return getattr(request, "__background__", None)


def place_query(request: type, state_classes: Iterable[type]) -> Placement:
    """Decide for a query or watch class."""
    if (declared := declared_background(request)) is not None:
        return Placement(declared)
    own_classes = [request, *classes_in(request), *classes_in(result_annotation(request))]
    if shared := find_shared_object([*own_classes, *state_classes]):
        declaration = f"class {request.__name__}(..., background=True)"
        return Placement(False, request.__qualname__, shared, declaration)
    return Placement(True)


def place_migration(version: int, code: Iterable[object], declared: bool | None) -> Placement:
    """Decide for the rehearsal of a migration, given its function and both states' classes."""
    if declared is not None:
        return Placement(declared)
    if shared := find_shared_object(code):
        declaration = "typed.Machine(..., background_rehearsal=True)"
        return Placement(False, f"the migration to version {version}", shared, declaration)
    return Placement(True)
