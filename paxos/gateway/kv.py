"""The KV service: conversion between etcd's messages and the store's requests and results."""

from __future__ import annotations

from collections.abc import Callable

from paxos.gateway.callers import CallerRegistry
from paxos.gateway.errors import PERMISSION_DENIED
from paxos.gateway.fair_queue import FairQueue
from paxos.gateway.wire import messages
from paxos.gateway.wire.rpc import Call, Handlers, Message, RpcError, StatusCode
from statemachines.edge_config.kv.types import (
    Compare,
    CompareResult,
    DeleteRange,
    DeleteResult,
    KeyNotFound,
    KeyValue,
    OutOfScope,
    Put,
    PutResult,
    Range,
    RangeResult,
    SortOrder,
    SortTarget,
    Txn,
    TxnResult,
)

type HeaderFactory = Callable[[int], Message]
"""Builds the ``ResponseHeader`` for a revision."""

# The field that holds the operand, by compare target.
_OPERAND_FIELDS = ("version", "create_revision", "mod_revision", "value", "lease")


def handlers(callers: CallerRegistry, header: HeaderFactory, writes: FairQueue) -> Handlers:
    """Return the handlers of the KV service."""

    async def range_(call: Call, request: Message) -> Message:
        try:
            async with callers.authenticate(call) as caller:
                result = await caller.kv.range(
                    _decode_range(request), serializable=request.serializable
                )
        except OutOfScope:
            if (request.key, request.range_end) != (b"health", b""):
                raise
            # `etcdctl endpoint health` reads this key, and counts only this error as healthy.
            raise RpcError(StatusCode.PERMISSION_DENIED, PERMISSION_DENIED) from None
        return _range_response(result, header)

    async def put(call: Call, request: Message) -> Message:
        async with callers.authenticate(call) as caller:
            result = await writes.run(
                call, request, lambda: caller.writer.put(_decode_put(request))
            )
        return _put_response(result, header)

    async def delete_range(call: Call, request: Message) -> Message:
        async with callers.authenticate(call) as caller:
            result = await writes.run(
                call, request, lambda: caller.kv.delete(_decode_delete(request))
            )
        return _delete_response(result, header)

    async def txn(call: Call, request: Message) -> Message:
        async with callers.authenticate(call) as caller:
            operations = [*request.success, *request.failure]
            if all(each.HasField("request_range") for each in operations):
                serializable_flags = {each.request_range.serializable for each in operations}
                result = await caller.kv.txn(
                    _decode_txn(request), serializable=serializable_flags == {True}
                )
            else:
                result = await writes.run(
                    call, request, lambda: caller.writer.txn(_decode_txn(request))
                )
        return _txn_response(result, header)

    async def compact(call: Call, request: Message) -> Message:
        async with callers.authenticate(call) as caller:
            revision = await caller.kv.compact(request.revision)
        return messages.CompactionResponse(header=header(revision))

    return {
        "/etcdserverpb.KV/Range": range_,
        "/etcdserverpb.KV/Put": put,
        "/etcdserverpb.KV/DeleteRange": delete_range,
        "/etcdserverpb.KV/Txn": txn,
        "/etcdserverpb.KV/Compact": compact,
    }


def encode_key_value(item: KeyValue) -> Message:
    """Return the message for a key and its value."""
    return messages.KeyValue(
        key=item.key,
        value=item.value,
        create_revision=item.create_revision,
        mod_revision=item.mod_revision,
        version=item.version,
        lease=item.lease,
    )


# --- requests ---


def _decode_range(request: Message) -> Range:
    if not (
        0 <= request.sort_order < len(SortOrder) and 0 <= request.sort_target < len(SortTarget)
    ):
        raise RpcError(StatusCode.INVALID_ARGUMENT, "etcdserver: invalid sort option")
    return Range(
        request.key,
        request.range_end,
        limit=request.limit,
        revision=request.revision,
        sort_order=request.sort_order,
        sort_target=request.sort_target,
        keys_only=request.keys_only,
        count_only=request.count_only,
        min_mod_revision=request.min_mod_revision,
        max_mod_revision=request.max_mod_revision,
        min_create_revision=request.min_create_revision,
        max_create_revision=request.max_create_revision,
    )


def _decode_put(request: Message) -> Put:
    return Put(
        request.key,
        request.value,
        lease=request.lease,
        prev_kv=request.prev_kv,
        ignore_value=request.ignore_value,
        ignore_lease=request.ignore_lease,
    )


def _decode_delete(request: Message) -> DeleteRange:
    return DeleteRange(request.key, request.range_end, prev_kv=request.prev_kv)


def _decode_txn(request: Message) -> Txn:
    return Txn(
        tuple(map(_decode_compare, request.compare)),
        tuple(map(_decode_operation, request.success)),
        tuple(map(_decode_operation, request.failure)),
    )


def _decode_compare(request: Message) -> Compare:
    if not (
        0 <= request.target < len(_OPERAND_FIELDS) and 0 <= request.result < len(CompareResult)
    ):
        raise RpcError(StatusCode.INVALID_ARGUMENT, "paxos: unknown compare target or result")
    operand = getattr(request, _OPERAND_FIELDS[request.target])  # zero if unset, as in etcd
    return Compare(request.key, request.range_end, request.target, request.result, operand)


def _decode_operation(request: Message) -> Range | Put | DeleteRange | Txn:
    match request.WhichOneof("request"):
        case "request_range":
            return _decode_range(request.request_range)
        case "request_put":
            return _decode_put(request.request_put)
        case "request_delete_range":
            return _decode_delete(request.request_delete_range)
        case "request_txn":
            return _decode_txn(request.request_txn)
        case _:
            raise KeyNotFound("a transaction has an empty operation")  # etcd's error for this


# --- responses ---


def _range_response(result: RangeResult, header: HeaderFactory) -> Message:
    return messages.RangeResponse(
        header=header(result.revision),
        kvs=map(encode_key_value, result.kvs),
        more=result.more,
        count=result.count,
    )


def _put_response(result: PutResult, header: HeaderFactory) -> Message:
    previous = None if result.prev_kv is None else encode_key_value(result.prev_kv)
    return messages.PutResponse(header=header(result.revision), prev_kv=previous)


def _delete_response(result: DeleteResult, header: HeaderFactory) -> Message:
    return messages.DeleteRangeResponse(
        header=header(result.revision),
        deleted=result.deleted,
        prev_kvs=map(encode_key_value, result.prev_kvs),
    )


def _txn_response(result: TxnResult, header: HeaderFactory) -> Message:
    return messages.TxnResponse(
        header=header(result.revision),
        succeeded=result.succeeded,
        responses=[_operation_response(each, header) for each in result.results],
    )


def _operation_response(
    result: RangeResult | PutResult | DeleteResult | TxnResult, header: HeaderFactory
) -> Message:
    match result:
        case RangeResult():
            return messages.ResponseOp(response_range=_range_response(result, header))
        case PutResult():
            return messages.ResponseOp(response_put=_put_response(result, header))
        case DeleteResult():
            return messages.ResponseOp(response_delete_range=_delete_response(result, header))
        case TxnResult():
            nested_response = _txn_response(result, header)
            nested_response.header.Clear()  # as in etcd
            return messages.ResponseOp(response_txn=nested_response)
