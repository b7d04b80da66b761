"""Management of the JSON Schemas that apply to key prefixes.

Each schema is stored in an ordinary key, ``.schemas/PREFIX``. The key ``.schemas`` lists the
prefixes and is rewritten on every schema change. A validated write commits only if the revision of
``.schemas`` is unchanged (see ``paxos.fleet.validating_store``).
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
from statemachines.edge_config.keys import VerbatimKey, key_fault
from statemachines.edge_config.listing import read_listing

SCHEMAS_MAX: Final = 1000
"""Maximum number of prefixes with a schema. Every write is matched against all of them."""


@dataclass(frozen=True, slots=True)
class SchemaSet:
    """The result of setting a schema.

    Attributes:
        revision: The store revision at which the schema was set.
        misfits: Existing values that violate the schema. They are left unchanged.
    """

    revision: int
    misfits: tuple[SchemaViolation, ...]


class Schemas:
    """A client for a cluster's schemas, indexed by prefix.

    A prefix consists of whole key segments. ``*`` matches any one segment, as in ``*/cam-3/fps``.

    Args:
        client: The cluster client.
        machine: The name of the configuration store's state machine.
    """

    def __init__(self, client: MachineClient, machine: str = "config") -> None:
        self._store = EdgeConfigClient(client, machine)

    async def set(self, prefix: str, schema: object) -> SchemaSet:
        """Set or replace the JSON Schema for the values at and under a prefix.

        Raises:
            SchemaInvalid: The document is not a valid JSON Schema.
            SchemasUnavailable: The validation library is not installed.
            RequestInvalid: The prefix is invalid, or there are too many schemas.
        """
        prefix = _checked(prefix)
        judge = Validator(schema, strict=True)
        value = json_value(schema)
        while True:
            there, known = await self._listed()
            if prefix not in known and len(known) >= SCHEMAS_MAX:
                raise RequestInvalid(
                    f"there are already {len(known)} schemas, which is the limit; use one"
                    f" schema for several prefixes, with {ANY} as a wildcard segment"
                )
            listed = Put(SCHEMAS, json_value(sorted({*known, prefix})), JSON)
            done = await self._store.transaction(
                [there], [listed, Put(VerbatimKey(f"{SCHEMAS}/{prefix}"), value, JSON)]
            )
            if done.succeeded:
                return SchemaSet(done.revision, await self._misfits(prefix, judge))

    async def try_out(self, prefix: str, schema: object) -> tuple[SchemaViolation, ...]:
        """Return the values that would violate a schema, without setting the schema.

        This raises the same errors as ``set`` for an invalid prefix or schema.
        """
        return await self._misfits(_checked(prefix), Validator(schema, strict=True))

    async def misfits(self, prefix: str) -> tuple[SchemaViolation, ...]:
        """Return the values that violate the prefix's schema. Empty if it has no schema."""
        prefix = _checked(prefix)
        there = await self._get(prefix)
        return () if there is None else await self._misfits(prefix, judge_of(prefix, there))

    async def get(self, prefix: str) -> Any:
        """Return the parsed schema of exactly this prefix, or None if there is none."""
        there = await self._get(_checked(prefix))
        return None if there is None else there.json()

    async def list(self) -> tuple[str, ...]:
        """Return the prefixes that have a schema, sorted."""
        return (await self._listed())[1]

    async def remove(self, prefix: str) -> bool:
        """Remove the schema of a prefix. Return True if there was one."""
        prefix = _checked(prefix)
        while True:
            there, known = await self._listed()
            if prefix not in known:
                return False
            left = [each for each in known if each != prefix]
            # Keep the list even if it is empty: validated writes are conditional on its revision.
            listed = Put(SCHEMAS, json_value(left), JSON)
            done = await self._store.transaction([there], [listed, Delete(f"{SCHEMAS}/{prefix}")])
            if done.succeeded:
                return True

    async def _get(self, prefix: str) -> KeyValue | None:
        return (await self._store.get(f"{SCHEMAS}/{prefix}")).item

    async def _listed(self) -> tuple[Condition, tuple[str, ...]]:
        """Read the prefix list. Return a condition that it is unchanged, and the prefixes."""
        there = (await self._store.get(SCHEMAS)).item
        revision, known = (0, ()) if there is None else (there.mod_revision, prefixes_in(there))
        return Condition(SCHEMAS, "revision", "==", revision), known

    async def _misfits(self, prefix: str, judge: Validator) -> tuple[SchemaViolation, ...]:
        same = prefix.partition(ANY)[0]  # the literal prefix shared by all matching keys
        listed = await read_listing(self._store, [same])
        return tuple(misfits_in(listed.items, prefix, judge))


def _checked(prefix: str) -> str:
    """Validate a prefix, and return it in stored form, without a trailing slash."""
    prefix = prefix.removesuffix("/")
    key = f"{SCHEMAS}/{prefix.removeprefix('/')}"
    fault = key_fault(prefix, DEFAULT_LIMITS) or key_fault(key, DEFAULT_LIMITS)
    if fault is not None:
        raise RequestInvalid(f"invalid schema prefix: {fault}")
    return prefix
