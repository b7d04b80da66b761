"""Idempotency keys at feature level 9: stored in full, with one digest, and under a fixed quota."""

from __future__ import annotations

from collections.abc import Callable

from paxos.core.state_machine import CommandFailed, Stamp
from statemachines.common.quota import QUOTA_EXCEEDED_PREFIX
from statemachines.typed.requests import key_table
from statemachines.typed.requests.idempotency import KeyedCommand
from statemachines.typed.requests.key_table import KeyTable

QUOTA_BYTES = 1024**3


def apply_once_at_level_9(
    self: KeyTable,
    keyed: KeyedCommand,
    fields_digest: bytes,
    at: Stamp,
    apply: Callable[[bytes, Stamp], bytes],
) -> bytes:
    """Replace ``KeyTable.apply_once``."""
    name = key_table._full_name(at.caller, keyed.key)
    if (entry := self._find(name, at.time)) is not None:
        if key_table._unpack(entry)[1] != keyed.digest:
            raise key_table._reused_key_error(keyed.key)
        return key_table._stored_result(entry)
    if self.usage().bytes >= QUOTA_BYTES and self._first_expired(at.time) is None:
        raise CommandFailed(
            f"{QUOTA_EXCEEDED_PREFIX}the idempotency keys and their results take"
            f" {QUOTA_BYTES} bytes; retry when some have expired, and pass a shorter key_ttl"
        )
    result = apply(keyed.command, at)
    self._store(name, at.time, keyed.ttl_us, keyed.digest, result)
    return result
