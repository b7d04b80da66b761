"""Rollout and rollback steps, each a single transaction that any driver can retry.

A driver is a client that executes a rollout. A step commits only if the rollout state and the
affected keys are unchanged since the driver read them. If two drivers race, one transaction fails.
If a driver crashes, the next one continues from the stored state.

A key's previous value is saved in the same transaction that writes its new value. The saved value
and the key therefore have the same revision until another client modifies the key. A rollback
compares the two revisions, and skips a key that another client has modified.

A key that already has its new value is not written. If an earlier rollout put it into that state,
the step rewrites that rollout's saved value instead. Its revision then differs too, so a rollback
of the earlier rollout does not undo the later one.

A rollback that restores the value of a superseded rollout rewrites that rollout's saved value in
the same transaction. The revisions are then equal again, so it can be rolled back next.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import batched
from typing import Final

from paxos.core.client.events import Done
from paxos.errors import RequestRefused
from paxos.fleet.rollout_plan import (
    ABSENT_CONTENT_TYPE,
    RESUMABLE_PHASES,
    ObservedRollout,
    backup_prefix,
    value_key,
)
from paxos.fleet.sites import READ_BATCH_MAX, FleetClient
from paxos.fleet.validating_store import ValidatingStore
from statemachines.edge_config.client import (
    Condition,
    Delete,
    EdgeConfigClient,
    KeyValue,
    Operation,
    Put,
    decode_get,
    decode_history,
    get_query,
    history_query,
)
from statemachines.edge_config.keys import VerbatimKey

STEP_KEYS_MAX: Final = 60
"""Maximum number of keys per step. Each key uses two of a transaction's 128 operations."""

ROLLBACK_KEYS_MAX: Final = 40
"""Maximum number of keys per step of a rollback, in which each key uses up to three operations."""

STEP_BYTES_MAX: Final = 512 * 1024
"""Maximum total size of the values in a step. A larger value is written in its own step."""


class StepExecutor:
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
        self._validating_store = ValidatingStore(client, machine)

    async def advance(self, rollout: ObservedRollout, earlier: Sequence[ObservedRollout]) -> None:
        """Write the change to the next sites of the current stage, up to the limits of one step.

        Args:
            rollout: The rollout.
            earlier: The earlier rollouts that share a key with it.

        Raises:
            ValueRefused: A schema has changed, and a new value is no longer valid.
        """
        plan, state = rollout.plan, rollout.state
        values = await self.read_new_values(rollout)
        count = max(1, STEP_KEYS_MAX // len(values))
        stop = min(plan.stages[state.stage].sites, state.reached + count)
        sites = plan.sites[state.reached : stop]
        targets = {f"{site}/{name}": value for site in sites for name, value in values.items()}
        existing = await self.read(list(targets))
        unchanged = [key for key, new in targets.items() if has_same_value(existing.get(key), new)]
        restorable = await self._find_restorable(earlier, unchanged)
        # A retry with the same value takes over what the unfinished rollout has saved.
        superseded = [each for each in earlier if each.state.phase in RESUMABLE_PHASES]
        inherited = await self._find_restorable(superseded, [k for k in unchanged if targets[k]])
        conditions, operations = [rollout.unchanged_condition], list[Operation]()
        remaining_bytes = STEP_BYTES_MAX
        updated_site_count = state.reached
        for site in sites:
            for setting, value in values.items():
                key = f"{site}/{setting}"
                current = existing.get(key)
                if key not in unchanged or key in inherited:
                    previous = inherited.get(key, current)
                    size = _value_size(previous) + _value_size(value)
                    changes = [_make_put_or_delete(key, value), _save(rollout, key, previous)]
                    guards = []
                elif (saved := restorable.get(key)) is not None:
                    size = _value_size(saved)
                    changes = [_make_put_or_delete(VerbatimKey(saved.key), saved)]
                    guards = [
                        Condition(VerbatimKey(saved.key), "revision", "==", saved.mod_revision)
                    ]
                else:
                    size, changes, guards = 0, [], []
                remaining_bytes -= size
                if changes and remaining_bytes < 0 and operations:
                    break  # the next step writes this site's remaining settings
                conditions += [Condition(key, "revision", "==", _mod_revision(current)), *guards]
                operations += changes
            else:
                updated_site_count += 1
                continue
            break
        operations.append(replace(state, reached=updated_site_count).put(rollout.name))
        await self._validating_store.transaction(conditions, operations)

    async def _find_restorable(
        self, rollouts: Sequence[ObservedRollout], keys: Sequence[str]
    ) -> dict[str, KeyValue]:
        """Return, by key, the saved values that a rollback of one of the rollouts would restore."""
        restorable: dict[str, KeyValue] = {}
        for rollout in rollouts:
            prefix = backup_prefix(rollout.name)
            saved = await self.read([prefix + key for key in keys if rollout.plan.changes_key(key)])
            for previous, _ in await self.unmodified_keys(rollout, list(saved.values())):
                restorable[previous.key.removeprefix(prefix)] = previous
        return restorable

    async def roll_back(
        self, rollout: ObservedRollout, superseded: Sequence[ObservedRollout]
    ) -> bool:
        """Scan the saved previous values once, and restore every key that can be restored.

        Args:
            rollout: The rollout.
            superseded: The earlier, unfinished rollouts that share a key with it.

        Returns:
            True if nothing was left to restore. Otherwise, reread the rollout and call again.
        """
        prefix = backup_prefix(rollout.name)
        start: str | None = ""
        is_done = True
        while start is not None:
            page = await self._store.page(prefix, start=start, limit=ROLLBACK_KEYS_MAX)
            start = page.next_key
            overwritten = await self._find_overwritten(
                superseded, {each.key.removeprefix(prefix): each for each in page.items}
            )
            conditions, operations = [rollout.unchanged_condition], list[Operation]()
            remaining_bytes = STEP_BYTES_MAX
            for previous, current in await self.unmodified_keys(rollout, page.items):
                key = previous.key.removeprefix(prefix)
                remaining_bytes -= _value_size(previous) + _value_size(overwritten.get(key))
                if remaining_bytes < 0 and operations:
                    start = previous.key
                    break
                conditions.append(Condition(key, "revision", "==", _mod_revision(current)))
                conditions.append(Condition(previous.key, "revision", "==", previous.mod_revision))
                original = None if previous.content_type == ABSENT_CONTENT_TYPE else previous
                operations += [
                    _make_put_or_delete(VerbatimKey(key), original),
                    Delete(previous.key),
                ]
                if (saved := overwritten.get(key)) is not None:
                    saved_key = VerbatimKey(saved.key)
                    conditions.append(Condition(saved_key, "revision", "==", saved.mod_revision))
                    operations.append(_make_put_or_delete(saved_key, saved))
            if operations:
                is_done = False
                if not (await self._store.transaction(conditions, operations)).succeeded:
                    return False
        return is_done

    async def _find_overwritten(
        self, rollouts: Sequence[ObservedRollout], later: Mapping[str, KeyValue]
    ) -> dict[str, KeyValue]:
        """Return, by key, the saved value of the rollout whose change a later one overwrote.

        The history must show that no client wrote the key in between.

        Args:
            rollouts: The earlier rollouts.
            later: The later rollout's saved values, by key. Each was created with its change.
        """
        overwritten: dict[str, KeyValue] = {}
        for rollout in rollouts:
            prefix = backup_prefix(rollout.name)
            items = await self.read([prefix + k for k in later if rollout.plan.changes_key(k)])
            saved = {
                key.removeprefix(prefix): item
                for key, item in items.items()
                if _value_size(item) <= STEP_BYTES_MAX  # or else the step may exceed a command
            }
            queries = [history_query(key, item.mod_revision - 1, 2) for key, item in saved.items()]
            outcomes = await self._client.read_many(self._machine, queries) if queries else ()
            for (key, item), outcome in zip(saved.items(), outcomes, strict=True):
                if not isinstance(outcome, Done):
                    raise RequestRefused(outcome.reason)
                events = decode_history(outcome.data, outcome.slot).events
                expected = [item.mod_revision, later[key].create_revision]
                if [event.revision for event in events] == expected:
                    overwritten[key] = item
        return overwritten

    async def unmodified_keys(
        self, rollout: ObservedRollout, saved_values: Sequence[KeyValue]
    ) -> list[tuple[KeyValue, KeyValue | None]]:
        """Return the keys that no other client has modified since the rollout changed them.

        Args:
            rollout: The rollout.
            saved_values: The rollout's saved previous values.

        Returns:
            A (saved value, current value) pair for each such key. A deleted key's value is None.
        """
        keys = [previous.key.removeprefix(backup_prefix(rollout.name)) for previous in saved_values]
        existing = await self.read(keys)
        pairs: list[tuple[KeyValue, KeyValue | None]] = []
        for previous, key in zip(saved_values, keys, strict=True):
            current = existing.get(key)
            if current is not None:
                if current.mod_revision == previous.mod_revision:
                    pairs.append((previous, current))
            elif rollout.plan.deletes_key(key) and await self._has_stayed_deleted(previous, key):
                pairs.append((previous, None))
        return pairs

    async def _has_stayed_deleted(self, previous: KeyValue, key: str) -> bool:
        """Return True if the history shows the rollout's deletion of ``key``, and nothing after it.

        Once the deletion is compacted, a later write and deletion may have been compacted too.
        """
        page = await self._store.history(key, previous.mod_revision - 1, limit=2)
        revisions = [event.revision for event in page.events]
        return revisions == [previous.mod_revision] and page.next_after is None

    async def read(self, keys: Sequence[str]) -> dict[str, KeyValue]:
        """Read several keys, and return the items that exist."""
        items: dict[str, KeyValue] = {}
        for batch in batched(map(get_query, keys), READ_BATCH_MAX, strict=False):
            for outcome in await self._client.read_many(self._machine, batch):
                if not isinstance(outcome, Done):
                    raise RequestRefused(outcome.reason)
                item = decode_get(outcome.data).item
                if item is not None:
                    items[item.key] = item
        return items

    async def read_new_values(self, rollout: ObservedRollout) -> dict[str, KeyValue | None]:
        """Return the new value of each setting, or None for a setting to delete."""
        keys = {setting: value_key(rollout.name, setting) for setting in rollout.plan.put}
        existing = await self.read(list(keys.values()))
        return {setting: existing[key] for setting, key in keys.items()} | dict.fromkeys(
            rollout.plan.delete
        )


def has_same_value(current: KeyValue | None, value: KeyValue | None) -> bool:
    """Return True if both keys are absent, or have the same value and content type."""
    if current is None or value is None:
        return current is value
    return (current.value, current.content_type) == (value.value, value.content_type)


def _save(rollout: ObservedRollout, key: str, current: KeyValue | None) -> Put:
    """Return the operation that saves a key's previous value."""
    # Verbatim, because the key may start with a slash and the value may be an etcd client's, which
    # can exceed the native limit.
    saved_key = VerbatimKey(backup_prefix(rollout.name) + key)
    if current is None:
        return Put(saved_key, b"", ABSENT_CONTENT_TYPE)
    return Put(saved_key, current.value, current.content_type)


def _make_put_or_delete(key: str, value: KeyValue | None) -> Operation:
    return Delete(key) if value is None else Put(key, value.value, value.content_type)


def _mod_revision(item: KeyValue | None) -> int:
    return 0 if item is None else item.mod_revision


def _value_size(item: KeyValue | None) -> int:
    return 0 if item is None else len(item.value)
