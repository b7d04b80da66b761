"""The configuration with its schemas: a value is checked before its change is proposed.

It owns which schemas count for a key, and that a change stands on them: that no schema was changed
since is a condition of its transaction. If one was, the change is checked again. Only the client
judges; replicas store what they are sent. So a schema counts for those who use this client and may
read it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from paxos.core.state_machine import CommandFailed
from paxos.errors import NoReplicaReachable, RequestRefused
from paxos.fleet.json_schema import Fault, SchemaInvalid, Validator
from paxos.fleet.key_layout import SCHEMAS, is_setting
from statemachines.common.client import Level, MachineClient
from statemachines.config_copy.requests import about_query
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

ANY: Final = "*"
"""Stands for one segment in the prefix of a schema."""

MISFITS_MAX: Final = 100
"""Values named in one refusal: an import may hold any number."""


@dataclass(frozen=True, slots=True)
class SchemaViolation:
    """A value that does not fit a schema.

    Attributes:
        key: Its key.
        prefix: That of the schema.
        faults: What is wrong with it.
    """

    key: str
    prefix: str
    faults: tuple[Fault, ...]

    def __str__(self) -> str:
        told = "; ".join(map(str, self.faults))
        return f"{self.key} does not fit the schema of {self.prefix}: {told}"


class ValueRefused(RequestInvalid):
    """Values do not fit their schemas. Nothing was sent.

    Attributes:
        misfits: Which, and why; the first hundred.
    """

    def __init__(self, misfits: Sequence[SchemaViolation]) -> None:
        more = len(misfits) - 1
        rest = f" (and {more} more)" if more else ""
        super().__init__(f"{misfits[0]}{rest}")
        self.misfits = tuple(misfits)


def covers(prefix: str, key: str) -> bool:
    """Whether the schema of ``prefix`` counts for ``key``: one at it or below it."""
    if not is_setting(key):
        return False
    wanted, found = prefix.split("/"), key.split("/")
    return len(wanted) <= len(found) and all(
        each in (ANY, there) for each, there in zip(wanted, found, strict=False)
    )


class _Known:
    """The schemas as they were at one change of ``SCHEMAS``.

    Args:
        prefixes: Those that have one.
        same: What must hold of a change that was checked against them.
        revision: Of ``SCHEMAS``.
    """

    def __init__(self, prefixes: Sequence[str], same: Sequence[Condition], revision: int) -> None:
        self.prefixes = prefixes
        self.same = same
        self.revision = revision
        self.judges: dict[str, Validator] = {}

    def of(self, puts: Iterable[Put]) -> list[str]:
        """Return the prefixes whose schemas count for any of these."""
        if not self.prefixes:
            return []
        keys = [put.key for put in puts]
        return [each for each in self.prefixes if any(covers(each, key) for key in keys)]


class ValidatingStore(EdgeConfigClient):
    """The client of the configuration, whose changes are checked. Keep it: it knows the schemas.

    Every method that writes raises ``ValueRefused`` before anything is sent, and
    ``SchemasUnavailable`` if there is a schema to check by and no library that does.

    Args:
        client: The connection.
        machine: The name under which the cluster hosts the configuration.
        limits: Bounds, as the cluster has them.
    """

    def __init__(
        self,
        client: MachineClient,
        machine: str = "config",
        limits: EdgeConfigLimits = DEFAULT_LIMITS,
    ) -> None:
        super().__init__(client, machine, limits)
        self._known: _Known | None = None
        # Asked first, for it never waits: a schema that changed is found out by the condition.
        self._level: Level = "local"

    async def put(
        self, key: str, value: bytes, content_type: str = BYTES, lease: int = 0
    ) -> PutResult:
        """Write a value; see ``EdgeConfigClient.put``."""
        put_command(key, value, content_type, self._limits)  # before anybody is asked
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
            RequestInvalid: ``otherwise`` writes, and there is a schema for a key of either branch.
                That branch would also run where a schema has changed.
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
                        " cannot be checked by it: write that in a transaction of its own"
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
            self._known, self._level = None, "linearizable"  # a schema was changed: check again

    async def import_entries(
        self, entries: Iterable[Put], progress: Callable[[int], object] = lambda _written: None
    ) -> ImportResult:
        """Write many entries; see ``EdgeConfigClient.import_entries``. All are checked first."""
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
        """Check values as a change would be, and send nothing.

        Raises:
            ValueRefused: Some do not fit.
        """
        await self._check(list(puts))

    # --- what counts ------------------------------------------------------------------------------

    async def _check(self, puts: Sequence[Put]) -> _Known:
        """Check values by the schemas that are known; return those."""
        if self._known is None:
            try:
                self._known = await self._read()
            except NoReplicaReachable:
                raise
            except RequestRefused:
                if self._level == "linearizable":
                    raise
                # A node that was removed tells nobody its state, but where the leader is.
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
            # At an edge they are out of scope, or the cluster's rights hide them.
            return _Known((), (), 0)
        if there is None:
            # A condition would keep an edge from settling conflicts by its rules.
            same = () if await self._is_edge() else (Condition(SCHEMAS, "revision", "==", 0),)
            return _Known((), same, 0)
        same = (Condition(SCHEMAS, "revision", "==", there.mod_revision),)
        return _Known(prefixes_in(there), same, there.mod_revision)

    async def _is_edge(self) -> bool:
        try:
            await self._calls.query(about_query(), self._level)
        except CommandFailed:
            return False  # only an edge knows the question
        return True

    async def _judge(self, prefix: str) -> Validator:
        # At least as new as the list of prefixes: an older schema might have been replaced since.
        there = (await self.get(f"{SCHEMAS}/{prefix}", level="session")).item
        if there is None:
            return Validator(True)  # removed since: the condition finds out
        return judge_of(prefix, there)


def misfits_in(
    puts: Iterable[Put | KeyValue], prefix: str, judge: Validator
) -> list[SchemaViolation]:
    """Return which of these values a schema counts for and does not fit."""
    found = []
    for put in puts:
        if covers(prefix, put.key):
            faults = judge.faults(put.value, put.content_type)
            if faults:
                found.append(SchemaViolation(put.key, prefix, tuple(faults)))
    return found


def judge_of(prefix: str, item: KeyValue) -> Validator:
    """Return what judges by a stored schema.

    Raises:
        SchemaInvalid: Somebody stored what is none.
    """
    try:
        return Validator(item.json())
    except ValueError as error:
        raise SchemaInvalid(
            f"the schema of {prefix} cannot be used: {error}; set it anew, or remove it"
        ) from None


def prefixes_in(item: KeyValue) -> tuple[str, ...]:
    """Return the prefixes that ``SCHEMAS`` lists.

    Raises:
        SchemaInvalid: Somebody else wrote it.
    """
    try:
        listed: Mapping[str, Any] | Any = item.json()
    except ValueError:
        listed = None
    if not isinstance(listed, list) or not all(isinstance(each, str) for each in listed):
        raise SchemaInvalid(
            f"the key {SCHEMAS} is no list of prefixes: delete it, set schemas anew"
        )
    return tuple(listed)


def _revision(item: object) -> int:
    return item.mod_revision if isinstance(item, KeyValue) else 0


Misfit = SchemaViolation
"""The name of ``SchemaViolation`` in release 0.3.0."""


CheckedStore = ValidatingStore
"""The name of ``ValidatingStore`` in release 0.3.0."""
