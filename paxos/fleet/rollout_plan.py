"""A rollout as it is kept: what is to change, where, in which stages, and how far that has come.

Below ``.rollouts/NAME`` lie the plan itself, which never changes, ``state``, ``put/SETTING`` with
the new values, and ``was/KEY`` with what each key was before. All are ordinary keys. Pure: who
moves a rollout on is ``paxos.fleet.rollouts``.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from hashlib import sha256
from math import ceil
from typing import Any, Final, Literal, Self, get_args

from paxos.core.state_machine import CommandFailed
from paxos.fleet.key_layout import ROLLOUTS
from statemachines.edge_config.client import KeyValue, Put, RequestInvalid, json_value
from statemachines.edge_config.format import DEFAULT_LIMITS, JSON
from statemachines.edge_config.keys import key_fault

Phase = Literal["running", "paused", "stopped", "done", "rolling back", "rolled back", "forgotten"]
"""A person has paused it; bad health has stopped it; the others say it."""

MOVING: Final = ("running", "rolling back")
"""Phases in which something is to be done."""

CANARY: Final = "canary"
"""The name of the stage that a person has chosen the sites of."""

SITES_MAX: Final = 20_000
SETTINGS_MAX: Final = 50
VALUES_BYTES_MAX: Final = 512 * 1024
NAME_MAX: Final = 64

ABSENT: Final = "application/vnd.multipaxos.absent"
"""The content type of a ``was`` whose key was not there."""


@dataclass(frozen=True, slots=True)
class Stage:
    """How many sites have the change once a stage is written, with those of stages before."""

    name: str
    sites: int


@dataclass(frozen=True, slots=True)
class Plan:
    """What a rollout is to do.

    Attributes:
        put: Settings that get a value; names begin below a site.
        delete: Settings that are deleted.
        sites: Where, in the order in which it comes there.
        stages: In order, each with more sites than the one before.
        by_hand: Whether a person begins each stage.
        soak: Otherwise, how many seconds a stage must have gone well.
        tolerate: Which share of the sites may be ill, or lack the change, from 0 to 1.
    """

    put: tuple[str, ...]
    delete: tuple[str, ...]
    sites: tuple[str, ...]
    stages: tuple[Stage, ...]
    by_hand: bool
    soak: float
    tolerate: float

    def packed(self) -> bytes:
        """Return it as a value."""
        return json_value(asdict(self))

    @classmethod
    def unpacked(cls, name: str, item: KeyValue) -> Self:
        """Return what a value says; raises CommandFailed if somebody else wrote it."""
        try:
            fields: dict[str, Any] = json.loads(item.value)
            fields["stages"] = [Stage(**each) for each in fields["stages"]]
            for each in ("put", "delete", "sites", "stages"):
                fields[each] = tuple(fields[each])
            return cls(**fields)
        except (ValueError, TypeError, KeyError):
            raise damaged(name) from None

    def deletes(self, key: str) -> bool:
        """Whether a key is one that it deletes. No two of its sites and settings make the same."""
        ends = (setting for setting in self.delete if key.endswith(f"/{setting}"))
        return any(key[: -len(setting) - 1] in self.sites for setting in ends)


@dataclass(frozen=True, slots=True)
class State:
    """How far a rollout has come.

    Attributes:
        phase: What is to be done with it.
        stage: The number of the present stage, from 0.
        reached: How many sites have been written, in the order of the plan.
        why: Why it is paused or stopped, and what a rollback left; for people.
        known: Bad health that was reported up to this revision does not count: somebody has seen it
            and has let the rollout go on.
    """

    phase: Phase = "running"
    stage: int = 0
    reached: int = 0
    why: str = ""
    known: int = 0

    def put(self, name: str) -> Put:
        """Return what makes it the state of a rollout."""
        return Put(state_key(name), json_value(asdict(self)), JSON)

    @classmethod
    def unpacked(cls, name: str, item: KeyValue) -> Self:
        """Return what a value says; raises CommandFailed if somebody else wrote it."""
        try:
            state = cls(**json.loads(item.value))
        except (ValueError, TypeError):
            raise damaged(name) from None
        if state.phase not in get_args(Phase):
            raise damaged(name)
        return state


def damaged(name: str) -> CommandFailed:
    """Return the error for a rollout that cannot be read."""
    return CommandFailed(
        f"the rollout {name} was changed by hand and cannot be read: see what is below"
        f" {plan_key(name)}/was/, then delete {plan_key(name)} and all below it"
    )


def plan_key(name: str) -> str:
    """Return the key of a rollout's plan."""
    return f"{ROLLOUTS}/{name}"


def state_key(name: str) -> str:
    """Return the key of its state."""
    return f"{ROLLOUTS}/{name}/state"


def value_key(name: str, setting: str) -> str:
    """Return the key of a new value."""
    return f"{ROLLOUTS}/{name}/put/{setting}"


def was_prefix(name: str) -> str:
    """Return what the keys of all values from before begin with; the key itself follows."""
    return f"{ROLLOUTS}/{name}/was/"


def check_name(name: str) -> None:
    """Refuse what cannot name a rollout.

    Raises:
        RequestInvalid: The text says what to write.
    """
    fault = key_fault(name, DEFAULT_LIMITS)
    if fault or "/" in name or len(name) > NAME_MAX:
        raise RequestInvalid(
            f"a rollout cannot be called {name!r}: take up to {NAME_MAX} characters without a"
            " slash, such as faster-cameras"
        )


def ordered(name: str, sites: Sequence[str], canary: Sequence[str]) -> tuple[str, ...]:
    """Return sites in the order in which a rollout comes to them: always the same one.

    The canary sites come first. The others follow by a hash of the rollout's name and theirs, so
    that it is not the same sites that are first each time.
    """

    def place(site: str) -> bytes:
        return sha256(f"{name}\0{site}".encode()).digest()

    first = tuple(dict.fromkeys(canary))
    return first + tuple(sorted({*sites}.difference(first), key=place))


def staged(shares: Sequence[float], canaries: int, sites: int) -> tuple[Stage, ...]:
    """Return the stages; those that would add no site are left out.

    Args:
        shares: Of all sites, in percent, rising.
        canaries: How many sites a person has chosen to be first.
        sites: How many there are.

    Raises:
        RequestInvalid: The shares are none, or do not rise.
    """
    if not all(0 < share <= 100 for share in shares) or list(shares) != sorted({*shares}):
        told = ", ".join(f"{share:g}%" for share in shares)
        raise RequestInvalid(f"stages rise up to 100%, such as 1%, 10%, 100%; these are {told}")
    found = [Stage(CANARY, canaries)] if canaries else []
    for share in shares:
        count = ceil(round(sites * share / 100, 6))  # 7.000000000000001 sites are 7
        if count > (found[-1].sites if found else 0):
            found.append(Stage(f"{share:g}%", count))
    if not found:
        raise RequestInvalid("a rollout needs a stage: name canary sites, or shares such as 100%")
    return tuple(found)


def check_settings(settings: Sequence[str], size: int) -> None:
    """Refuse what is too much for a rollout, or nothing.

    Args:
        settings: All that it changes.
        size: Bytes of their new values.

    Raises:
        RequestInvalid: The text says what to do instead.
    """
    if not settings:
        raise RequestInvalid("a rollout changes something: name a setting")
    if len(settings) > SETTINGS_MAX:
        raise RequestInvalid(
            f"{len(settings)} settings are too many for a rollout: the limit is {SETTINGS_MAX};"
            " put them into one JSON document, or make several rollouts"
        )
    if size > VALUES_BYTES_MAX:
        raise RequestInvalid(
            f"{size} bytes are too much for a rollout: the limit is {VALUES_BYTES_MAX}; roll out"
            " where the value is, and let sites fetch it"
        )


def check_sites(name: str, sites: Sequence[str], settings: Sequence[str]) -> None:
    """Refuse sites that a rollout cannot go to.

    Raises:
        RequestInvalid: There are none or too many, or their settings cannot be keys, each its own.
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
        fault = key_fault(key, DEFAULT_LIMITS) or key_fault(
            f"{was_prefix(name)}{key}", DEFAULT_LIMITS
        )
        if fault is not None:
            raise RequestInvalid(f"a rollout cannot change {key!r}: {fault}")
        if key in seen:
            raise RequestInvalid(
                f"a rollout would change {key} twice: a site lies within another, or a setting is"
                " named twice"
            )
        seen.add(key)
