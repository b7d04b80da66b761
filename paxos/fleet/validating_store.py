"""A configuration store client that validates values against schemas before proposing a write.

A validated write is sent as a transaction with the condition that no schema has changed since
validation. If the condition fails, the client reloads the schemas and validates again.

Validation is client-side only; replicas store whatever they receive. A schema is therefore enforced
only for callers that use this client and have permission to read the schema.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from paxos.core.state_machine import CommandFailed
from paxos.errors import NoReplicaReachable, RequestRefused
from paxos.fleet.json_schema import Fault, SchemaInvalid, Validator
from paxos.fleet.key_layout import SCHEMAS, is_setting
from paxos.input.json_document import parse_json
from statemachines.common.client import Level, MachineClient
from statemachines.edge_config.client import (
    CompareAndSetResult,
    Condition,
    EdgeConfigClient,
    Get,
    ImportResult,
    KeyValue,
    Operation,
    Put,
    PutResult,
    RequestInvalid,
    TransactionResult,
    compare_and_set_command,
    import_parts,
    put_command,
    transaction_command,
)
from statemachines.edge_config.format import BYTES, DEFAULT_LIMITS, EdgeConfigLimits
from statemachines.edge_config.keys import printable_key

ANY: Final = "*"
"""The wildcard that matches one segment in a schema prefix."""

MISFITS_MAX: Final = 100
"""Maximum number of violations listed in one error. An import may cause many more."""


@dataclass(frozen=True, slots=True)
class SchemaViolation:
    """A value that violates a schema.

    Attributes:
        key: The value's key.
        prefix: The schema's prefix.
        faults: The validation errors.
    """

    key: str
    prefix: str
    faults: tuple[Fault, ...]

    def __str__(self) -> str:
        told = "; ".join(map(str, self.faults))
        return f"{printable_key(self.key)} does not fit the schema of {self.prefix}: {told}"


class ValueRefused(RequestInvalid):
    """One or more values failed schema validation. The write was not sent.

    Attributes:
        misfits: The first 100 violations.
    """

    def __init__(self, misfits: Sequence[SchemaViolation]) -> None:
        more = len(misfits) - 1
        rest = f" (and {more} more)" if more else ""
        super().__init__(f"{misfits[0]}{rest}")
        self.misfits = tuple(misfits)


def covers(prefix: str, key: str) -> bool:
    """Return True if ``key`` is a setting at or under ``prefix``, so that its schema applies."""
    if not is_setting(key):
        return False
    wanted, found = prefix.split("/"), key.split("/")
    return len(wanted) <= len(found) and all(
        each in (ANY, there) for each, there in zip(wanted, found, strict=False)
    )


class _Known:
    """The cached schemas at one revision of the ``SCHEMAS`` key.

    Args:
        prefixes: The prefixes that have a schema.
        same: The conditions to add to a write that was validated against these schemas.
        revision: The modification revision of ``SCHEMAS``.
    """

    def __init__(self, prefixes: Sequence[str], same: Sequence[Condition], revision: int) -> None:
        self.prefixes = prefixes
        self.same = same
        self.revision = revision
        self.judges: dict[str, Validator] = {}

    def of(self, puts: Iterable[Put]) -> list[str]:
        """Return the prefixes whose schemas apply to any of these writes."""
        if not self.prefixes:
            return []
        keys = [put.key for put in puts]
        return [each for each in self.prefixes if any(covers(each, key) for key in keys)]


class ValidatingStore(EdgeConfigClient):
    """A configuration store client that validates writes. Reuse it, because it caches schemas.

    Every method that writes raises ``ValueRefused`` before sending an invalid value. It raises
    ``SchemasUnavailable`` if a schema applies but the validation library is not installed.

    Args:
        client: The cluster client.
        machine: The name of the configuration store's state machine.
        limits: The store's limits, as configured in the cluster.
    """

    def __init__(
        self,
        client: MachineClient,
        machine: str = "config",
        limits: EdgeConfigLimits = DEFAULT_LIMITS,
    ) -> None:
        super().__init__(client, machine, limits)
        self._known: _Known | None = None
        # Start with local reads, which never block. The write's condition detects a stale schema.
        self._level: Level = "local"

    async def put(
        self, key: str, value: bytes, content_type: str = BYTES, lease: int = 0
    ) -> PutResult:
        """Write a value; see ``EdgeConfigClient.put``."""
        put_command(key, value, content_type, self._limits)  # validate before any network request
        put = Put(key, value, content_type, lease)
        known = await self._check([put])
        if not known.same:
            return await super().put(key, value, content_type, lease)
        done = await self.transaction([], [put])
        return PutResult(done.revision, done.slot)

    async def compare_and_set(
        self, key: str, expected: int | bytes | None, value: bytes, content_type: str = BYTES
    ) -> CompareAndSetResult:
        """Write a value if the key is as expected; see ``EdgeConfigClient.compare_and_set``."""
        compare_and_set_command(key, expected, value, content_type, self._limits)
        put = Put(key, value, content_type)
        known = await self._check([put])
        if not known.same:
            return await super().compare_and_set(key, expected, value, content_type)
        field = "revision" if type(expected) is int else "value"
        there = Condition(key, field, "==", expected)
        done = await self.transaction([there], [put], [Get(key)])
        now = None if done.succeeded else done.results[0]
        current = now if isinstance(now, KeyValue) else None
        return CompareAndSetResult(done.succeeded, done.revision, current, done.slot)

    async def transaction(
        self,
        conditions: Sequence[Condition],
        then: Sequence[Operation],
        otherwise: Sequence[Operation] = (),
    ) -> TransactionResult:
        """Run one of two branches; see ``EdgeConfigClient.transaction``.

        Raises:
            RequestInvalid: ``otherwise`` contains a write, and a schema applies to a key written by
                either branch. A concurrent schema change would fail the transaction's conditions,
                and would wrongly run the write in ``otherwise``.
        """
        transaction_command(conditions, then, otherwise, self._limits)
        puts = [each for each in (*then, *otherwise) if isinstance(each, Put)]
        while True:
            known = await self._check(puts)
            if not puts or not known.same:
                return await super().transaction(conditions, then, otherwise)
            if any(not isinstance(each, Get) for each in otherwise):
                covered = known.of(puts)
                if covered:
                    raise RequestInvalid(
                        f"{covered[0]} has a schema, and a transaction whose else branch writes"
                        " cannot be validated; move those writes to a separate transaction"
                    )
                return await super().transaction(conditions, then, otherwise)
            done = await super().transaction(
                [*conditions, *known.same], then, [*otherwise, Get(SCHEMAS)]
            )
            if done.succeeded:
                return done
            *results, now = done.results
            if _revision(now) == known.revision:
                return TransactionResult(False, done.revision, tuple(results), done.slot)
            self._known, self._level = None, "linearizable"  # a schema changed: validate again

    async def import_entries(
        self, entries: Iterable[Put], progress: Callable[[int], object] = lambda _written: None
    ) -> ImportResult:
        """Validate all entries, then write them; see ``EdgeConfigClient.import_entries``."""
        parts = list(import_parts(entries, self._limits))
        if not parts:
            raise RequestInvalid("there is nothing to import")
        for part in parts:
            transaction_command((), part, (), self._limits)
        entries = [entry for part in parts for entry in part]
        known = await self._check(entries)
        if not known.same:
            return await super().import_entries(entries, progress)
        written = 0
        for part in parts:
            done = await self.transaction([], part)
            written += len(part)
            progress(written)
        return ImportResult(written, len(parts), done.revision, done.slot)

    async def check(self, puts: Iterable[Put]) -> None:
        """Validate values against their schemas without writing them.

        Raises:
            ValueRefused: At least one value is invalid.
        """
        await self._check(list(puts))

    # --- schema loading and validation ------------------------------------------------------------

    async def _check(self, puts: Sequence[Put]) -> _Known:
        """Load the schemas unless they are cached, validate the values, and return the cache."""
        if self._known is None:
            try:
                self._known = await self._read()
            except NoReplicaReachable:
                raise
            except RequestRefused:
                if self._level == "linearizable":
                    raise
                # A removed node rejects local reads, but redirects other reads to the leader.
                self._level = "linearizable"
                self._known = await self._read()
        known = self._known
        misfits: list[SchemaViolation] = []
        for prefix in known.of(puts):
            judge = known.judges.get(prefix)
            if judge is None:
                judge = known.judges[prefix] = await self._judge(prefix)
            misfits += misfits_in(puts, prefix, judge)
        if misfits:
            raise ValueRefused(misfits[:MISFITS_MAX])
        return known

    async def _read(self) -> _Known:
        try:
            there = (await self.get(SCHEMAS, level=self._level)).item
        except CommandFailed:
            # The schemas are outside this edge's scope, or the ACL denies reading them.
            return _Known((), (), 0)
        if there is None:
            # There are no schemas. At an edge, add no condition: it would exempt every write from
            # the conflict resolution rules.
            same = (
                ()
                if await self.is_edge(self._level)
                else (Condition(SCHEMAS, "revision", "==", 0),)
            )
            return _Known((), same, 0)
        same = (Condition(SCHEMAS, "revision", "==", there.mod_revision),)
        return _Known(prefixes_in(there), same, there.mod_revision)

    async def _judge(self, prefix: str) -> Validator:
        # A session read is at least as recent as the prefix list, so it cannot return a schema that
        # had already been replaced.
        there = (await self.get(f"{SCHEMAS}/{prefix}", level="session")).item
        if there is None:
            # the schema was just removed, so the write's condition will fail
            return Validator(True)
        return judge_of(prefix, there)


def misfits_in(
    puts: Iterable[Put | KeyValue], prefix: str, judge: Validator
) -> list[SchemaViolation]:
    """Return a violation for each value that the schema applies to and rejects."""
    found = []
    for put in puts:
        if covers(prefix, put.key):
            faults = judge.faults(put.value, put.content_type)
            if faults:
                found.append(SchemaViolation(put.key, prefix, tuple(faults)))
    return found


def judge_of(prefix: str, item: KeyValue) -> Validator:
    """Return a validator for a stored schema.

    Raises:
        SchemaInvalid: The stored value is not a valid JSON Schema.
    """
    try:
        return Validator(parse_json(item.value))
    except ValueError as error:
        raise SchemaInvalid(
            f"the schema of {prefix} cannot be used: {error}; set it again or remove it"
        ) from None


def prefixes_in(item: KeyValue) -> tuple[str, ...]:
    """Return the prefixes listed in the ``SCHEMAS`` key.

    Raises:
        SchemaInvalid: The value is not a JSON list of strings.
    """
    try:
        listed: Mapping[str, Any] | Any = item.json()
    except ValueError:
        listed = None
    if not isinstance(listed, list) or not all(isinstance(each, str) for each in listed):
        raise SchemaInvalid(
            f"the key {SCHEMAS} is not a list of prefixes: delete it and set the schemas again"
        )
    return tuple(listed)


def _revision(item: object) -> int:
    return item.mod_revision if isinstance(item, KeyValue) else 0


Misfit = SchemaViolation
"""The name of ``SchemaViolation`` in release 0.3.0."""


CheckedStore = ValidatingStore
"""The name of ``ValidatingStore`` in release 0.3.0."""
