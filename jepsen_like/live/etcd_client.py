"""Execution of workload operations through gateways, over etcd's JSON API.

A write is a "fail" only if it was never sent, or if the gateway's error says that it had no effect.
After any other error, a timeout or a lost connection, its outcome is unknown ("info"). A read or
watch without a result is always a "fail".
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from random import Random
from typing import Any

import trio

from jepsen_like.live import etcd_operations
from jepsen_like.live.client import WATCH_TIMEOUT_S, OperationOutcome, decode_outcome
from jepsen_like.live.etcd_operations import Json
from jepsen_like.live.generator import Op
from jepsen_like.live.json_connection import ConnectionLost, JsonConnection
from jepsen_like.workload.base import InvalidResponse

Address = tuple[str, int]

REJECTION_CODES = frozenset({3, 5, 7, 9, 11, 12, 16})
"""The gRPC status codes of requests that were rejected without effect, such as INVALID_ARGUMENT."""

NO_LEADER_MESSAGE = "etcdserver: no leader"
"""The only UNAVAILABLE error which promises that the request will never take effect."""


class Rejected(Exception):
    """The request had no effect, and never will."""


class WatchStreamCache:
    """The watch stream that the threads of one load keep open between operations.

    A watch that starts where the previous one ended continues its stream, so the checker sees any
    gap or duplicate within a stream. Every other watch opens a new stream.
    """

    def __init__(self) -> None:
        self._stream: JsonConnection | None = None
        self._last_revision = 0

    def take(self, after: int) -> JsonConnection | None:
        """Remove and return the stream, if its last event has the revision ``after``."""
        if after != self._last_revision:
            return None
        stream, self._stream = self._stream, None
        return stream

    def release_stream(self, stream: JsonConnection, through: int) -> None:
        """Keep the stream that has advanced further, and close the other one."""
        if self._stream is not None and through <= self._last_revision:
            stream.close()
            return
        self.close()
        self._stream, self._last_revision = stream, through

    def close(self) -> None:
        """Close the stream."""
        if self._stream is not None:
            self._stream.close()
            self._stream = None


class EtcdExecutor:
    """Executes each operation at a random gateway that accepts connections.

    Args:
        addresses: The gateways.
        watch: The load's open watch stream.
        timeout_s: Returns the timeout for an operation starting now.
        rng: Selects gateways.
    """

    def __init__(
        self,
        addresses: Sequence[Address],
        watch: WatchStreamCache,
        timeout_s: Callable[[], float],
        rng: Random,
    ) -> None:
        self._addresses = addresses
        self._watch = watch
        self._timeout_s = timeout_s
        self._rng = rng
        self._idle_connections: dict[Address, JsonConnection] = {}

    def close(self) -> None:
        """Close all connections."""
        while self._idle_connections:
            self._idle_connections.popitem()[1].close()

    async def execute(self, op: Op) -> OperationOutcome:
        """Execute an operation and classify its outcome."""
        reason = "timed out"
        try:
            with trio.move_on_after(
                self._timeout_s() + (WATCH_TIMEOUT_S if op.f == "watch" else 0)
            ):
                return await (self._read_watch_events(op) if op.f == "watch" else self._call(op))
        except Rejected as rejected:
            return OperationOutcome("fail", op.value, str(rejected))
        except ConnectionLost as lost:
            reason = f"no result: {lost}"
        except InvalidResponse as invalid:
            return OperationOutcome(
                "info", op.value, f"invalid response: {invalid}", is_invalid_response=True
            )
        return OperationOutcome("fail" if op.f in ("read", "watch") else "info", op.value, reason)

    async def _call(self, op: Op) -> OperationOutcome:
        address, connection = await self._connect()
        # ``_connect`` closes it if this call does not finish.
        self._idle_connections[address] = connection
        status = await connection.post(*etcd_operations.encode_request(op.f, op.key, op.value))
        response = _parse(await connection.read_body())
        if status == 200:
            return decode_outcome(
                op, lambda: etcd_operations.decode_response(op.f, op.key, op.value, response)
            )
        message = str(response.get("message", response))
        has_no_effect = response.get("code") in REJECTION_CODES or message == NO_LEADER_MESSAGE
        return OperationOutcome(
            "fail" if has_no_effect or op.f == "read" else "info", op.value, message
        )

    async def _read_watch_events(self, op: Op) -> OperationOutcome:
        after = op.value["from"]
        stream = self._watch.take(after) or await self._open_watch(after)
        results: list[Json] = []
        try:
            with trio.move_on_after(WATCH_TIMEOUT_S):
                while not any(each.get("events") or each.get("canceled") for each in results):
                    results += [_parse_watch_result(line) for line in await stream.read_lines()]
            reply = etcd_operations.decode_watch_response(after, results)
        except BaseException:
            stream.close()
            raise
        if any(each.get("canceled") for each in results):
            stream.close()
            if not (reply.value["events"] or reply.value["compacted"]):
                raise Rejected(f"the watch was canceled: {results[-1]}")
        else:
            self._watch.release_stream(stream, reply.value["through"])
        return OperationOutcome("ok", reply.value)

    async def _open_watch(self, after: int) -> JsonConnection:
        _, stream = await self._connect()
        try:
            if await stream.post("/v3/watch", etcd_operations.encode_watch_request(after)) != 200:
                raise Rejected((await stream.read_body()).decode(errors="replace"))
        except BaseException:
            stream.close()
            raise
        return stream

    async def _connect(self) -> tuple[Address, JsonConnection]:
        for address in self._rng.sample(self._addresses, len(self._addresses)):
            idle = self._idle_connections.pop(address, None)
            if idle is not None:
                if idle.is_reusable:
                    return address, idle
                idle.close()
            try:
                return address, await JsonConnection.open(*address)
            except OSError:
                continue  # this gateway is down
        raise Rejected("no gateway accepts connections")


def _parse_watch_result(line: bytes) -> Json:
    """Return a stream's response. An error becomes the cancellation of the watch."""
    message = _parse(line)
    result: Json = message.get("result", {"canceled": True, "cancel_reason": message})
    return result


def _parse(text: bytes) -> Json:
    try:
        document: Any = json.loads(text)
    except ValueError:
        document = None
    if not isinstance(document, dict):
        raise InvalidResponse(f"{text!r} is not a JSON object")
    return document
