"""The stored form of a rollout: its plan, stages and progress.

A rollout is stored in ordinary keys:

- ``.rollouts/NAME`` holds the immutable plan.
- ``.rollouts/NAME/parts/DIGEST`` holds a part of a list of sites that is too long for the plan.
- ``.rollouts/NAME/parts/silent`` holds the patterns of the sites that need no sign of life. Release
  1.1.0 cannot read a plan or a state with an unknown field.
- ``.rollouts/NAME/state`` holds the progress.
- ``.rollouts/NAME/put/SETTING`` holds each new value.
- ``.rollouts/NAME/was/KEY`` holds each previous value, for rollback.

This module does no I/O. ``paxos.fleet.rollouts`` executes rollouts.

A dedicated replicated command for rollouts would add a format that could never change.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass
from fnmatch import fnmatchcase
from functools import cached_property
from hashlib import sha256
from itertools import batched
from math import ceil
from typing import Any, Final, Literal, Self, get_args

from paxos.core.state_machine import CommandFailed
from paxos.fleet.key_layout import ROLLOUTS_ROOT
from statemachines.edge_config.client import Condition, KeyValue, Put, RequestInvalid, json_value
from statemachines.edge_config.format import DEFAULT_LIMITS, JSON
from statemachines.edge_config.keys import find_key_error, find_path_error

Phase = Literal["running", "paused", "stopped", "done", "rolling back", "rolled back", "forgotten"]
"""The phase of a rollout. An operator causes "paused"; a failed stage or a later rollout causes
"stopped"."""

ACTIVE_PHASES: Final = ("running", "rolling back")
"""The phases in which a driver (a client that executes the rollout) has work to do."""

RESUMABLE_PHASES: Final = ("running", "paused", "stopped")
"""The phases from which a rollout can still reach more sites."""

SUPERSEDED_BY: Final = "superseded by "
"""The start of the reason of a rollout that a later one has stopped for good. It is stored."""

CANARY_STAGE: Final = "canary"
"""The name of the first stage, if the operator has chosen canary sites."""

SITES_MAX: Final = 20_000
SETTINGS_MAX: Final = 50
VALUES_BYTES_MAX: Final = 512 * 1024
NAME_LENGTH_MAX: Final = 64
SILENT_BYTES_MAX: Final = 256 * 1024
"""Maximum size of the patterns of silent sites. They share a command with the plan and values."""

PART_SITES_MAX: Final = 500
"""The sites in one part of a long list. They fit a value even if JSON doubles every name."""

ABSENT_CONTENT_TYPE: Final = "application/vnd.multipaxos.absent"
"""The content type of a saved previous value if the key did not exist before the rollout."""


@dataclass(frozen=True, slots=True)
class Stage:
    """A rollout stage. ``sites`` is cumulative: it includes the sites of earlier stages."""

    name: str
    sites: int


@dataclass(frozen=True)
class Plan:
    """The immutable plan of a rollout.

    Attributes:
        put: The settings to write. Names are relative to a site.
        delete: The settings to delete.
        sites: The target sites, in rollout order.
        stages: The stages in order. Each covers more sites than the previous one.
        by_hand: Whether an operator starts each stage manually.
        soak: How many seconds a stage must stay healthy before the next starts automatically.
        tolerate: The fraction of sites, from 0 to 1, that may fail a stage.
        allow_silent: Shell-style patterns of the sites that need no sign of life.
    """

    put: tuple[str, ...]
    delete: tuple[str, ...]
    sites: tuple[str, ...]
    stages: tuple[Stage, ...]
    by_hand: bool
    soak: float
    tolerate: float
    allow_silent: tuple[str, ...] = ()

    def encode(self, name: str) -> tuple[list[Put], list[Put]]:
        """Return the operations that store the plan, and the parts that must be stored before.

        A part is named after its digest, so concurrent attempts to create a rollout cannot mix.
        """
        fields = asdict(self)
        head, parts = [], {}
        if patterns := fields.pop("allow_silent"):
            head.append(Put(f"{parts_prefix(name)}silent", json_value(patterns), JSON))
        if len(json_value(fields)) > DEFAULT_LIMITS.value_bytes_max:
            values = map(json_value, batched(fields.pop("sites"), PART_SITES_MAX, strict=False))
            parts = {sha256(value).hexdigest(): value for value in values}
            fields["site_parts"] = list(parts)
        head.append(Put(plan_key(name), json_value(fields), JSON))
        return head, [Put(parts_prefix(name) + key, value, JSON) for key, value in parts.items()]

    @classmethod
    def decode(cls, name: str, item: KeyValue, parts: Iterable[KeyValue]) -> Self:
        """Decode a stored plan. Raise ``CommandFailed`` if it is malformed."""
        values = {each.key.removeprefix(parts_prefix(name)): each.value for each in parts}
        try:
            fields: dict[str, Any] = json.loads(item.value)
            if "site_parts" in fields:
                digests = fields.pop("site_parts")
                fields["sites"] = [site for each in digests for site in json.loads(values[each])]
            fields["allow_silent"] = json.loads(values.get("silent", b"[]"))
            fields["stages"] = [Stage(**each) for each in fields["stages"]]
            for each in ("put", "delete", "sites", "stages", "allow_silent"):
                fields[each] = tuple(fields[each])
            return cls(**fields)
        except ValueError, TypeError, KeyError:
            raise make_corrupt_rollout_error(name) from None

    @cached_property
    def _site_set(self) -> frozenset[str]:
        return frozenset(self.sites)

    @cached_property
    def _silent_sites(self) -> frozenset[str]:
        patterns = set(self.allow_silent) - self._site_set  # the others are plain names
        return self._site_set.intersection(self.allow_silent) | {
            site for site in self.sites if any(fnmatchcase(site, each) for each in patterns)
        }

    def needs_answer(self, site: str) -> bool:
        """Return True if a stage waits for a sign of life from the site."""
        return self.soak > 0 and not self.by_hand and site not in self._silent_sites

    def changes_key(self, key: str) -> bool:
        """Return True if the plan writes or deletes ``key``."""
        return self._has_key(key, (*self.put, *self.delete))

    def deletes_key(self, key: str) -> bool:
        """Return True if the plan deletes ``key``. Each site and setting pair has a unique key."""
        return self._has_key(key, self.delete)

    def overlaps(self, other: Plan) -> bool:
        """Return True if both plans change the same key, even by way of nested sites."""
        for ours in (*self.put, *self.delete):
            theirs = [
                each
                for each in (*other.put, *other.delete)
                if f"/{each}".endswith(f"/{ours}") or ours.endswith(f"/{each}")
            ]
            if theirs and any(other._has_key(f"{site}/{ours}", theirs) for site in self.sites):
                return True
        return False

    def _has_key(self, key: str, settings: Iterable[str]) -> bool:
        suffixes = (setting for setting in settings if key.endswith(f"/{setting}"))
        return any(key[: -len(setting) - 1] in self._site_set for setting in suffixes)


@dataclass(frozen=True, slots=True)
class State:
    """The progress of a rollout.

    Attributes:
        phase: The current phase.
        stage: The index of the current stage, from 0.
        reached: The number of sites written so far, in plan order.
        why: A human-readable reason why the rollout is paused or stopped.
        known: The revision at which an operator last resumed the stopped rollout. A site that had
            the change and was bad by then is acknowledged, and passes while that report stands.
    """

    phase: Phase = "running"
    stage: int = 0
    reached: int = 0
    why: str = ""
    known: int = 0

    @property
    def is_superseded(self) -> bool:
        """Whether a later rollout has stopped this one."""
        return self.phase == "stopped" and self.why.startswith(SUPERSEDED_BY)

    def put(self, name: str) -> Put:
        """Return the operation that stores this state for the rollout ``name``."""
        return Put(state_key(name), json_value(asdict(self)), JSON)

    @classmethod
    def decode(cls, name: str, item: KeyValue) -> Self:
        """Decode a stored state. Raise ``CommandFailed`` if it is malformed."""
        try:
            state = cls(**json.loads(item.value))
        except ValueError, TypeError:
            raise make_corrupt_rollout_error(name) from None
        if state.phase not in get_args(Phase):
            raise make_corrupt_rollout_error(name)
        return state


@dataclass(frozen=True, slots=True)
class ObservedRollout:
    """A rollout as last read.

    Attributes:
        name: The rollout's name.
        plan: Its plan.
        state: Its progress.
        revision: The revision of the last change of its state.
        created: The revision at which it was created, which orders rollouts.
        since: The time of the last change of its state, in seconds since the Unix epoch.
    """

    name: str
    plan: Plan
    state: State
    revision: int
    created: int
    since: float

    @property
    def unchanged_condition(self) -> Condition:
        """The transaction condition that the rollout state has not changed since it was read."""
        return Condition(state_key(self.name), "revision", "==", self.revision)


class RolloutCorrupt(CommandFailed):
    """The stored keys of a rollout are malformed."""


def make_corrupt_rollout_error(name: str) -> RolloutCorrupt:
    """Return the error for a rollout whose stored keys are corrupt."""
    return RolloutCorrupt(
        f"rollout {name} was modified manually and cannot be read; check the previous values under"
        f" {plan_key(name)}/was/, then delete {plan_key(name)} and all keys under it"
    )


def plan_key(name: str) -> str:
    """Return the key of a rollout's plan."""
    return f"{ROLLOUTS_ROOT}/{name}"


def state_key(name: str) -> str:
    """Return the key of a rollout's state."""
    return f"{ROLLOUTS_ROOT}/{name}/state"


def parts_prefix(name: str) -> str:
    """Return the prefix of the parts of a plan that are stored outside it."""
    return f"{ROLLOUTS_ROOT}/{name}/parts/"


def value_key(name: str, setting: str) -> str:
    """Return the key that holds the new value of a setting."""
    return f"{ROLLOUTS_ROOT}/{name}/put/{setting}"


def backup_prefix(name: str) -> str:
    """Return the prefix of the saved previous values.

    Each is stored at this prefix plus its key.
    """
    return f"{ROLLOUTS_ROOT}/{name}/was/"


def check_name(name: str) -> None:
    """Validate a rollout name.

    Raises:
        RequestInvalid: The name is not a valid key, contains a slash or is too long.
    """
    error = find_path_error(name, DEFAULT_LIMITS)
    if error or "/" in name or len(name) > NAME_LENGTH_MAX:
        raise RequestInvalid(
            f"invalid rollout name {name!r}: use up to {NAME_LENGTH_MAX} characters without a"
            " slash, such as faster-cameras"
        )


def order_sites(name: str, sites: Sequence[str], canary: Sequence[str]) -> tuple[str, ...]:
    """Return the sites in rollout order, which is deterministic.

    Canary sites come first. The rest are sorted by a hash of the rollout name and the site name, so
    that different rollouts start with different sites.
    """

    def sort_key(site: str) -> bytes:
        return sha256(f"{name}\0{site}".encode()).digest()

    first = tuple(dict.fromkeys(canary))
    return first + tuple(sorted({*sites}.difference(first), key=sort_key))


def build_stages(percentages: Sequence[float], canary_count: int, sites: int) -> tuple[Stage, ...]:
    """Build the stages of a rollout, omitting any stage that would add no site.

    Args:
        percentages: Increasing percentages of all sites.
        canary_count: The number of canary sites.
        sites: The total number of sites.

    Raises:
        RequestInvalid: A percentage is out of range, the percentages do not increase, or there
            would be no stage.
    """
    if not all(0 < percent <= 100 for percent in percentages) or list(percentages) != sorted(
        {*percentages}
    ):
        text = ", ".join(f"{percent:g}%" for percent in percentages)
        raise RequestInvalid(
            f"stages must be increasing percentages up to 100%, such as 1%, 10%, 100%; got {text}"
        )
    stages = [Stage(CANARY_STAGE, canary_count)] if canary_count else []
    for percent in percentages:
        count = ceil(round(sites * percent / 100, 6))  # so that 7.000000000000001 gives 7, not 8
        if count > (stages[-1].sites if stages else 0):
            stages.append(Stage(f"{percent:g}%", count))
    if not stages:
        raise RequestInvalid(
            "a rollout needs a stage: specify canary sites or a percentage such as 100%"
        )
    return tuple(stages)


def check_settings(settings: Sequence[str], size: int) -> None:
    """Validate the number and total size of a rollout's settings.

    Args:
        settings: All settings that the rollout writes or deletes.
        size: The total size of the new values, in bytes.

    Raises:
        RequestInvalid: There are no settings, or a limit is exceeded.
    """
    if not settings:
        raise RequestInvalid("a rollout needs at least one setting to write or delete")
    if len(settings) > SETTINGS_MAX:
        raise RequestInvalid(
            f"{len(settings)} settings are too many for a rollout: the limit is {SETTINGS_MAX};"
            " put them into one JSON document, or make several rollouts"
        )
    if size > VALUES_BYTES_MAX:
        raise RequestInvalid(
            f"the rollout's values total {size} bytes, but the limit is {VALUES_BYTES_MAX};"
            " roll out a reference such as a URL, and let sites fetch the data"
        )


def check_allow_silent(patterns: Sequence[str]) -> None:
    """Raise ``RequestInvalid`` if the patterns of silent sites exceed their limit."""
    size = len(json_value(patterns))
    if size > SILENT_BYTES_MAX:
        raise RequestInvalid(
            f"the names of the silent sites total {size} bytes, but the limit is"
            f" {SILENT_BYTES_MAX}; use a pattern such as 'eu/*'"
        )


def check_sites(name: str, sites: Sequence[str], settings: Sequence[str]) -> None:
    """Validate the target sites of a rollout.

    Raises:
        RequestInvalid: There are no sites or too many, or one of the keys ``SITE/SETTING`` is
            invalid or duplicated.
    """
    if not sites:
        raise RequestInvalid(
            "no site has reported, and none was named: run `paxos edge` or `paxos report` there, or"
            " name the sites"
        )
    if len(sites) > SITES_MAX:
        raise RequestInvalid(
            f"{len(sites)} sites are too many for one rollout: the limit is {SITES_MAX}; make one"
            " for each region"
        )
    seen: set[str] = set()
    for key in (f"{site}/{setting}" for site in sites for setting in settings):
        backup_key = backup_prefix(name) + key.removeprefix("/")
        error = find_key_error(key, DEFAULT_LIMITS) or find_key_error(backup_key, DEFAULT_LIMITS)
        if error is not None:
            raise RequestInvalid(f"a rollout cannot change {key!r}: {error}")
        if key in seen:
            raise RequestInvalid(
                f"a rollout would change {key} twice: one site is nested in another, or a setting"
                " is listed twice"
            )
        seen.add(key)
