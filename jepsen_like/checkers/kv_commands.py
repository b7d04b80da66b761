"""The commands that ``KvOracle`` checks: those of etcd's API, and native ones on the same keys."""

from __future__ import annotations

from dataclasses import dataclass
from typing import assert_never

from statemachines.common.requests import request
from statemachines.edge_config import format as fmt
from statemachines.edge_config.kv import calls, requests
from statemachines.edge_config.kv import types as kv
from statemachines.edge_config.kv.keys import key_to_text


@dataclass(frozen=True, slots=True)
class LeaseGrant:
    """etcd's LeaseGrant. A lease ID of 0 lets the store choose."""

    seconds: int
    lease: int = 0


@dataclass(frozen=True, slots=True)
class LeaseCommand:
    """A command on one lease. ``kind`` is REVOKE, KEEP_ALIVE or TIME_TO_LIVE."""

    kind: int
    lease: int


@dataclass(frozen=True, slots=True)
class Compact:
    """etcd's Compact."""

    revision: int


@dataclass(frozen=True, slots=True)
class NativeWrite:
    """A native put, or a deletion if ``value`` is None, in format 1 or 2."""

    format: int
    key: bytes
    value: bytes | None
    lease: int = 0


@dataclass(frozen=True, slots=True)
class NativeCommand:
    """A native GRANT, RENEW, END or COMPACT, with its only argument."""

    kind: int
    argument: int


Command = kv.Operation | LeaseGrant | LeaseCommand | Compact | NativeWrite | NativeCommand


def encode(command: Command) -> bytes:
    """Return the bytes that a client sends."""
    match command:
        case kv.Range() | kv.Put() | kv.DeleteRange() | kv.Txn():
            return calls.write_command(command)
        case LeaseGrant(seconds, lease):
            return calls.encode(requests.GRANT, seconds, lease)
        case LeaseCommand(kind, lease):
            return calls.encode(kind, lease, *[True] * (kind == requests.TIME_TO_LIVE))
        case Compact(revision):
            return calls.encode(requests.COMPACT, revision)
        case NativeWrite():
            return _encode_write(command)
        case NativeCommand(kind, argument):
            return request(fmt.FORMAT, kind, argument)
        case _:
            assert_never(command)


def _encode_write(write: NativeWrite) -> bytes:
    key = key_to_text(write.key)
    if write.value is None:
        return request(write.format, fmt.DELETE, key)
    put = (fmt.PUT, key, write.value, fmt.BYTES)
    if write.lease:
        return request(write.format, fmt.TRANSACTION, (), ((*put, write.lease),), ())
    return request(write.format, *put)
