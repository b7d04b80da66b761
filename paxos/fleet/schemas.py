"""The schemas of a cluster: which prefix has which, and how they are changed.

Each is an ordinary key, ``.schemas/PREFIX``. The key ``.schemas`` lists the prefixes, and is
written with every change: changes of values stand on it (see ``checked_store``).
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from paxos.fleet.json_schema import Validator
from paxos.fleet.key_layout import SCHEMAS
from paxos.fleet.validating_store import (
    ANY,
    SchemaViolation,
    judge_of,
    misfits_in,
    prefixes_in,
)
from statemachines.common.client import MachineClient
from statemachines.edge_config.client import (
    Condition,
    Delete,
    EdgeConfigClient,
    KeyValue,
    Put,
    RequestInvalid,
    json_value,
)
from statemachines.edge_config.format import DEFAULT_LIMITS, JSON
from statemachines.edge_config.keys import key_fault

SCHEMAS_MAX: Final = 1000
"""Prefixes with a schema: each change looks at all of them."""


@dataclass(frozen=True, slots=True)
class SchemaSet:
    """A schema that counts from now on.

    Attributes:
        revision: The store's revision that it made.
        misfits: Values that are there and do not fit. They stay as they are.
    """

    revision: int
    misfits: tuple[SchemaViolation, ...]


class Schemas:
    """The schemas of a cluster, by prefix.

    A prefix is whole segments of keys, and ``*`` stands for any one: ``*/cam-3/fps``.

    Args:
        client: The connection.
        machine: The name under which the cluster hosts the configuration.
    """

    def __init__(self, client: MachineClient, machine: str = "config") -> None:
        self._store = EdgeConfigClient(client, machine)

    async def set(self, prefix: str, schema: object) -> SchemaSet:
        """Let a JSON Schema count for the values at and below a prefix, in place of its last one.

        Raises:
            SchemaInvalid: It is none.
            SchemasUnavailable: The library that checks values is not installed.
            RequestInvalid: No key begins so, or there are too many schemas.
        """
        prefix = _checked(prefix)
        judge = Validator(schema)
        value = json_value(schema)
        while True:
            there, known = await self._listed()
            if prefix not in known and len(known) >= SCHEMAS_MAX:
                raise RequestInvalid(
                    f"there are {len(known)} schemas already, which is the limit: let one count for"
                    f" several prefixes, with {ANY} for a segment that differs"
                )
            listed = Put(SCHEMAS, json_value(sorted({*known, prefix})), JSON)
            done = await self._store.transaction(
                [there], [listed, Put(f"{SCHEMAS}/{prefix}", value, JSON)]
            )
            if done.succeeded:
                return SchemaSet(done.revision, await self._misfits(prefix, judge))

    async def try_out(self, prefix: str, schema: object) -> tuple[SchemaViolation, ...]:
        """Return which values would not fit, and change nothing. Raises as ``set``."""
        return await self._misfits(_checked(prefix), Validator(schema))

    async def misfits(self, prefix: str) -> tuple[SchemaViolation, ...]:
        """Return which values do not fit the schema that a prefix has; none if it has none."""
        prefix = _checked(prefix)
        there = await self._get(prefix)
        return () if there is None else await self._misfits(prefix, judge_of(prefix, there))

    async def get(self, prefix: str) -> Any:
        """Return the schema of exactly this prefix, as a document; None if it has none."""
        there = await self._get(_checked(prefix))
        return None if there is None else there.json()

    async def list(self) -> tuple[str, ...]:
        """Return the prefixes that have a schema, in order."""
        return (await self._listed())[1]

    async def remove(self, prefix: str) -> bool:
        """Let the schema of a prefix count no more; return whether it had one."""
        prefix = _checked(prefix)
        while True:
            there, known = await self._listed()
            if prefix not in known:
                return False
            left = [each for each in known if each != prefix]
            # The list stays when it is empty: what was checked before stands on its revision.
            listed = Put(SCHEMAS, json_value(left), JSON)
            done = await self._store.transaction([there], [listed, Delete(f"{SCHEMAS}/{prefix}")])
            if done.succeeded:
                return True

    async def _get(self, prefix: str) -> KeyValue | None:
        return (await self._store.get(f"{SCHEMAS}/{prefix}")).item

    async def _listed(self) -> tuple[Condition, tuple[str, ...]]:
        """Return the prefixes that have a schema, and the condition that they are still those."""
        there = (await self._store.get(SCHEMAS)).item
        revision, known = (0, ()) if there is None else (there.mod_revision, prefixes_in(there))
        return Condition(SCHEMAS, "revision", "==", revision), known

    async def _misfits(self, prefix: str, judge: Validator) -> tuple[SchemaViolation, ...]:
        same = prefix.partition(ANY)[0]  # what all keys that it counts for begin with
        found: list[SchemaViolation] = []
        async for item in self._store.items(same):
            found += misfits_in([item], prefix, judge)
        return tuple(found)


def _checked(prefix: str) -> str:
    """Return a prefix as it is stored: without the slash that it may end with."""
    prefix = prefix.removesuffix("/")
    fault = key_fault(prefix, DEFAULT_LIMITS) or key_fault(f"{SCHEMAS}/{prefix}", DEFAULT_LIMITS)
    if fault is not None:
        raise RequestInvalid(f"the prefix of a schema: {fault}")
    return prefix
