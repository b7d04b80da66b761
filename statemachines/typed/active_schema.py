"""The schema in force for a typed machine: how the leader derives it, and how a node checks it.

It is a JSON object. ``state``, ``timers`` and ``transactional`` (present only for a ``State``)
belong to the version, and change only with it.
``commands`` has the commands that every member knows. For each, ``fields`` is what every member
can decode, ``result`` is its result type, and ``needs`` is whether it declares permissions.

A node's description has the same members for each generation of its classes, and the ``first`` and
``last`` version that the generation serves. For its last version, a generation must match the
schema exactly. For an earlier one it may have more, because it also serves later versions.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from statemachines.typed.compatibility import conflict, differences, intersect, reordered

Description = dict[str, Any]

UNREADABLE = (AttributeError, LookupError, TypeError, ValueError)
"""The errors from a schema in a format that this release does not know."""

_NEW_VERSION = "Declare a new version with typed.Machine(..., version={}), or restore the code"
_NEW_CLASSES = (
    "Keep the old classes, and declare a new version with typed.Machine(..., version={},"
    " previous=the_old_machine, migrate=function). To rename a field, keep its wire name with"
    " typed.field(name=...)"
)
_SAME_FIELDS = (
    "Restore it, and add a new field or command instead. To rename a field, keep its wire name with"
    " typed.field(name=...)"
)


def encode(value: object) -> bytes:
    """Encode a schema or descriptions. Keys are not sorted, because field order is significant."""
    return json.dumps(value, separators=(",", ":")).encode()


def incompatibility(active: Description, own: Description, version: int) -> str:
    """Return why a generation cannot run ``version`` under the active schema, and the fix.

    A command or field that the code lacks is no reason by itself, so that a deployment can be
    rolled back. The node stops only if it meets a command that uses one.
    """
    is_exact = own["last"] == version
    following = version + 1
    if why := conflict(active["state"], own["state"], "state"):
        return f"{why}. {_NEW_CLASSES.format(following)}"
    if is_exact and (why := differences(active["state"], own["state"], "state")):
        return f"{why}. {_NEW_VERSION.format(following)}"
    if why := reordered(active["state"], own["state"], "state"):
        return f"{why}. Restore the order"
    if active["timers"] != own["timers"] and (is_exact or active["timers"]):
        why = f"the state's timers were {'removed' if active['timers'] else 'added'}"
        return f"{why}. {(_NEW_CLASSES if active['timers'] else _NEW_VERSION).format(following)}"
    was_transactional = "transactional" in active
    if was_transactional != ("transactional" in own) and (is_exact or was_transactional):
        why = f"the base class typed.State was {'removed' if was_transactional else 'added'}"
        return f"{why}. {(_NEW_CLASSES if was_transactional else _NEW_VERSION).format(following)}"
    for name, command in active["commands"].items():
        if name in own["commands"]:
            why = _command_change(name, command, own["commands"][name], is_exact, following)
            if why:
                return why
    return ""


def _command_change(
    name: str, active: Description, own: Description, is_exact: bool, following: int
) -> str:
    if why := conflict(active["fields"], own["fields"], name, removals_ok=True):
        return f"{why}. {_SAME_FIELDS}"
    path = f"{name}'s result"
    if why := conflict(active["result"], own["result"], path):
        return f"{why}. {_NEW_CLASSES.format(following)}"
    if is_exact and (why := differences(active["result"], own["result"], path)):
        return f"{why}. {_NEW_VERSION.format(following)}"
    if why := reordered(active["result"], own["result"], path):
        return f"{why}. Restore the order"
    if active["needs"] != own["needs"] and (is_exact or active["needs"]):
        why = f"{name}.needs was {'removed' if active['needs'] else 'added'}"
        return f"{why}. {(_NEW_CLASSES if active['needs'] else _NEW_VERSION).format(following)}"
    return ""


def common(
    version: int, described: Sequence[bytes], active: bytes, may_widen: bool
) -> bytes | None:
    """Return the schema that all members can run; see ``Described.common_schema``."""
    try:
        members = [_generation(json.loads(each), version) for each in described]
        found = _common(version, members, json.loads(active) if active else None, may_widen)
    except UNREADABLE:
        return None  # a member's machine is not typed, or its description is of a later release
    return None if found is None else encode(found)


def _generation(generations: Iterable[Description], version: int) -> Description:
    (found,) = (each for each in generations if each["first"] <= version <= each["last"])
    return found


def _common(
    version: int, members: list[Description], active: Description | None, may_widen: bool
) -> Description | None:
    # Classes that also serve a later version may have commands that need its migrated state.
    exact = next((each for each in members if each["last"] == version), None)
    base = active or exact
    if base is None:
        return None
    known = dict(base["commands"])
    if active is not None and exact is not None and may_widen:
        for name, command in exact["commands"].items():
            known[name] = {**known.get(name, command), "fields": command["fields"]}
    found = {
        "state": base["state"],
        "timers": base["timers"],
        **({"transactional": True} if "transactional" in base else {}),
        "commands": dict(_common_commands(known, members, version)),
    }
    return None if any(incompatibility(found, each, version) for each in members) else found


def _common_commands(
    known: Description, members: list[Description], version: int
) -> Iterator[tuple[str, Description]]:
    for name in sorted(known):
        if any(name not in each["commands"] for each in members):
            continue
        fields = known[name]["fields"]
        for each in members:
            fields = fields and intersect(fields, each["commands"][name]["fields"])
        command = {**known[name], "fields": fields}
        if fields is not None and not any(
            _command_change(name, command, each["commands"][name], each["last"] == version, 0)
            for each in members
        ):
            yield name, command
