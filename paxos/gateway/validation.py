"""The validation of etcd clients' writes against the store's schemas."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import cast

from paxos.fleet.validating_store import SchemaChecker
from statemachines.common.client import MachineClient
from statemachines.edge_config import types as native
from statemachines.edge_config.format import SCHEMAS_KEY
from statemachines.edge_config.kv.client import KvClient
from statemachines.edge_config.kv.enums import CompareResult, CompareTarget
from statemachines.edge_config.kv.keys import key_to_text
from statemachines.edge_config.kv.transactions import detect_content_type
from statemachines.edge_config.kv.types import (
    Compare,
    Operation,
    Put,
    PutResult,
    RequestTooLarge,
    TooManyOperations,
    Txn,
    TxnResult,
)


class ValidatingWriter:
    """The puts and transactions of one caller. See ``paxos.fleet.validating_store``."""

    def __init__(self, client: MachineClient) -> None:
        self._kv = KvClient(client)
        self._schemas = SchemaChecker(client)

    async def put(self, put: Put) -> PutResult:
        """Write a key, or raise ``ValueRefused``."""
        return cast(PutResult, await self._write(put))

    async def txn(self, txn: Txn) -> TxnResult:
        """Run a transaction, or raise ``ValueRefused`` if a value in any branch is invalid."""
        return cast(TxnResult, await self._write(txn))

    async def _write(self, operation: Put | Txn) -> object:
        values = list(_find_values(operation))
        send = partial(self._send, operation)

        async def send_guarded(revision: int) -> object:
            guard = Compare(
                SCHEMAS_KEY.encode(), b"", CompareTarget.MOD, CompareResult.EQUAL, revision
            )
            try:
                result = await self._kv.txn(Txn([guard], [operation]))
            except TooManyOperations, RequestTooLarge:  # it may fit without the guard
                return await self._schemas.write(values, send, None)
            return result.results[0] if result.succeeded else None

        return await self._schemas.write(values, send, send_guarded)

    async def _send(self, operation: Put | Txn) -> object:
        if isinstance(operation, Put):
            return await self._kv.put(operation)
        return await self._kv.txn(operation)


def _find_values(operation: Operation) -> Iterator[native.Put]:
    if isinstance(operation, Txn):
        for each in (*operation.success, *operation.failure):
            yield from _find_values(each)
    elif isinstance(operation, Put) and not operation.ignore_value:
        value = operation.value
        yield native.Put(key_to_text(operation.key), value, detect_content_type(value))
