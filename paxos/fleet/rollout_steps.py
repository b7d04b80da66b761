"""Rollout and rollback steps, each a single transaction that any driver can retry.

A driver is a client that executes a rollout. A step commits only if the rollout state and the
affected keys are unchanged since the driver read them. If two drivers race, one transaction fails.
If a driver crashes, the next one continues from the stored state.

A key's previous value is saved in the same transaction that writes its new value. The saved value
and the key therefore have the same revision until another client modifies the key. A rollback
compares the two revisions, and skips a key that another client has modified.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from paxos.core.client_events import Done
from paxos.errors import RequestRefused
from paxos.fleet.rollout_plan import ABSENT, Plan, State, state_key, value_key, was_prefix
from paxos.fleet.sites import FleetClient
from paxos.fleet.validating_store import ValidatingStore
from statemachines.edge_config.client import (
    Condition,
    Delete,
    EdgeConfigClient,
    KeyValue,
    Operation,
    Put,
    decode_get,
    get_query,
)
from statemachines.edge_config.keys import VerbatimKey

KEYS_MAX: Final = 60
"""Maximum number of keys per step. Each key uses two of a transaction's 128 operations."""

BYTES_MAX: Final = 512 * 1024
"""Maximum total size of the values in a step. A larger value is written in its own step."""


@dataclass(frozen=True, slots=True)
class Seen:
    """A rollout as last read by its driver. ``revision`` is the revision of its state key."""

    name: str
    plan: Plan
    state: State
    revision: int

    @property
    def same(self) -> Condition:
        """The transaction condition that the rollout state has not changed since it was read."""
        return Condition(state_key(self.name), "revision", "==", self.revision)


class Steps:
    """An executor of rollout and rollback steps.

    Args:
        client: The cluster client.
        machine: The name of the configuration store's state machine.
    """

    def __init__(self, client: FleetClient, machine: str) -> None:
        self._client = client
        self._machine = machine
        self._store = EdgeConfigClient(client, machine)
        # New values are validated against their schemas. Restored values are not.
        self._checked = ValidatingStore(client, machine)

    async def go_on(self, seen: Seen) -> None:
        """Write the change to the next sites of the current stage, up to the limits of one step.

        Raises:
            ValueRefused: A schema has changed, and a new value is no longer valid.
        """
        plan, state = seen.plan, seen.state
        values = await self._values(seen)
        count = max(1, KEYS_MAX // len(values))
        stop = min(plan.stages[state.stage].sites, state.reached + count)
        sites = plan.sites[state.reached : stop]
        there = await self.read([f"{site}/{setting}" for site in sites for setting in values])
        conditions, operations = [seen.same], list[Operation]()
        room = BYTES_MAX
        reached = state.reached
        for site in sites:
            for setting, value in values.items():
                key = f"{site}/{setting}"
                now = there.get(key)
                if _is_same(now, value):
                    continue
                room -= _size(now) + _size(value)
                if room < 0 and operations:
                    break  # the next step writes this site's remaining settings
                conditions.append(Condition(key, "revision", "==", _revision(now)))
                # Verbatim, because the key may start with a slash and the value may be an etcd
                # client's, which can exceed the native limit.
                was = Put(VerbatimKey(f"{was_prefix(seen.name)}{key}"), b"", ABSENT)
                if now is not None:
                    was = replace(was, value=now.value, content_type=now.content_type)
                operations += [_change(key, value), was]
            else:
                reached += 1
                continue
            break
        operations.append(replace(state, reached=reached).put(seen.name))
        await self._checked.transaction(conditions, operations)

    async def go_back(self, seen: Seen) -> bool:
        """Scan the saved previous values once, and restore every key that can be restored.

        Returns:
            True if nothing was left to restore. Otherwise, reread the rollout and call again.
        """
        prefix = was_prefix(seen.name)
        start: str | None = ""
        is_over = True
        while start is not None:
            page = await self._store.page(prefix, start=start, limit=KEYS_MAX)
            start = page.next_key
            conditions, operations = [seen.same], list[Operation]()
            room = BYTES_MAX
            for was, now in await self.untouched(seen, page.items):
                key = was.key.removeprefix(prefix)
                room -= _size(was)
                if room < 0 and operations:
                    start = was.key
                    break
                conditions.append(Condition(key, "revision", "==", _revision(now)))
                conditions.append(Condition(was.key, "revision", "==", was.mod_revision))
                before = None if was.content_type == ABSENT else was
                operations += [_change(VerbatimKey(key), before), Delete(was.key)]
            if operations:
                is_over = False
                if not (await self._store.transaction(conditions, operations)).succeeded:
                    return False
        return is_over

    async def untouched(
        self, seen: Seen, kept: Sequence[KeyValue]
    ) -> list[tuple[KeyValue, KeyValue | None]]:
        """Return the keys that no other client has modified since the rollout changed them.

        Args:
            seen: The rollout.
            kept: The rollout's saved previous values.

        Returns:
            A (saved value, current value) pair for each such key. A deleted key's value is None.
        """
        keys = [was.key.removeprefix(was_prefix(seen.name)) for was in kept]
        there = await self.read(keys)
        found: list[tuple[KeyValue, KeyValue | None]] = []
        for was, key in zip(kept, keys, strict=True):
            now = there.get(key)
            if now is not None:
                if now.mod_revision == was.mod_revision:
                    found.append((was, now))
            elif seen.plan.deletes(key) and not await self._was_there_since(was, key):
                found.append((was, None))
        return found

    async def _was_there_since(self, was: KeyValue, key: str) -> bool:
        """Return True if the retained history shows a write to ``key`` since its deletion."""
        page = await self._store.history(key, was.mod_revision, limit=1)
        return bool(page.events)

    async def read(self, keys: Sequence[str]) -> dict[str, KeyValue]:
        """Read several keys, and return the items that exist."""
        found: dict[str, KeyValue] = {}
        for outcome in await self._client.read_many(
            self._machine, [get_query(key) for key in keys]
        ):
            if not isinstance(outcome, Done):
                raise RequestRefused(outcome.reason)
            item = decode_get(outcome.data).item
            if item is not None:
                found[item.key] = item
        return found

    async def _values(self, seen: Seen) -> dict[str, KeyValue | None]:
        """Return the new value of each setting, or None for a setting to delete."""
        keys = {setting: value_key(seen.name, setting) for setting in seen.plan.put}
        there = await self.read(list(keys.values()))
        return {setting: there[key] for setting, key in keys.items()} | dict.fromkeys(
            seen.plan.delete
        )


def _is_same(now: KeyValue | None, value: KeyValue | None) -> bool:
    if now is None or value is None:
        return now is value
    return (now.value, now.content_type) == (value.value, value.content_type)


def _change(key: str, value: KeyValue | None) -> Operation:
    return Delete(key) if value is None else Put(key, value.value, value.content_type)


def _revision(item: KeyValue | None) -> int:
    return 0 if item is None else item.mod_revision


def _size(item: KeyValue | None) -> int:
    return 0 if item is None else len(item.value)
