"""The table of a typed machine's idempotency keys, and its quota.

It stores the result of the first command that succeeds with a key, and returns it for every later
one with that key. A rejected command has changed nothing, so it does not use up its key.

An entry from feature level 9 has its key in full and is charged more. It stays as it is until it
expires.
"""

from __future__ import annotations

import struct
from bisect import bisect_left, insort
from collections.abc import Callable, Iterator
from hashlib import blake2b
from itertools import chain
from typing import Any, Final, NamedTuple

from paxos.core.state_machine import CommandFailed, Stamp
from statemachines.common.fields import fail_malformed
from statemachines.common.key_index import KeyIndex
from statemachines.common.quota import ENTRY_OVERHEAD_BYTES, QUOTA_EXCEEDED_PREFIX
from statemachines.typed.requests.idempotency import (
    KEY_REUSED_PREFIX,
    RESULT_PURGED_PREFIX,
    KeyedCommand,
)
from statemachines.typed.values.encoding import from_bytes, to_bytes
from statemachines.typed.values.stepwise import CapturedDict

KEY_QUOTA: Final = "\0key quota"
"""The name of the command that sets the quota, and of the query for the usage."""

DEFAULT_QUOTA_BYTES: Final = 2 * 1024**3

KEY_OVERHEAD_BYTES: Final = 176
"""What a key is charged beside its result, which is about the memory that it takes.

Never change this value, because replicated state depends on it.
"""

DIGEST_BYTES: Final = 8
"""How much of each digest of a command is stored. A collision only hides a reused key."""

_EXPIRED_PER_COMMAND = 8  # more than one, so that the table shrinks while it is in use
_BUCKET_US = 2**22  # about four seconds
_HASHED_NAME_PREFIX = b"\0"  # a name of level 9 starts with a digit
_PURGED_RESULT = b"\xc1"  # starts no msgpack value, and so no result
_ENTRY_HEADER = struct.Struct(">QB")  # the expiry, and the length of the digests


class KeyUsage(NamedTuple):
    """The number of keys that a machine holds, the bytes that they are charged, and their quota."""

    count: int  # type: ignore[assignment]
    bytes: int
    bytes_max: int


class KeyTable:
    """The keys of one machine. Each belongs to the caller that used it."""

    def __init__(self) -> None:
        # One object for each key: ``_ENTRY_HEADER``, the digests of its command, and its result. An
        # expired entry counts as absent, but stays until a later keyed command removes it.
        self._entries: dict[bytes, bytes] = {}
        # Each name of ``_entries`` exactly once, under ``expiry // _BUCKET_US``. No bucket is
        # empty. Each is sorted by expiry and name, so a restored replica removes the same keys
        # first.
        self._buckets: dict[int, list[bytes]] = {}
        # The keys of ``_buckets``, in order.
        self._bucket_numbers: KeyIndex[int] = KeyIndex()
        # The sum of ``_charge`` over the entries. It can exceed the quota, which is checked before
        # a command's result is known.
        self._size = 0
        # The limit in bytes that an operator has set, or None for the default.
        self._quota: int | None = None

    @property
    def is_unused(self) -> bool:
        """Whether a snapshot needs no record of this table."""
        return not self._entries and self._quota is None

    def usage(self) -> KeyUsage:
        """Return the usage, which includes the expired keys that are not yet removed."""
        return KeyUsage(len(self._entries), self._size, self._quota or DEFAULT_QUOTA_BYTES)

    def set_quota(self, bytes_max: Any) -> None:
        """Apply ``quota_request``."""
        if type(bytes_max) is not int or not 1 <= bytes_max < 2**63:
            fail_malformed("a quota is not a number from 1")
        self._quota = bytes_max

    def has_key(self, key: str, at: Stamp) -> bool:
        """Whether the caller has used a key, so that ``apply_once`` would apply nothing."""
        return self._find(_full_name(at.caller, key), at.time) is not None

    def _find(self, full_name: bytes, time: int) -> bytes | None:
        for name in (_hash_name(full_name), full_name):
            if (entry := self._entries.get(name)) is not None and _expiry_of(entry) > time:
                return entry
        return None

    def apply_once(
        self,
        keyed: KeyedCommand,
        fields_digest: bytes,
        at: Stamp,
        apply: Callable[[bytes, Stamp], bytes],
    ) -> bytes:
        """Return the stored result for a key, or else apply its command and store the result.

        Args:
            keyed: The command and its key.
            fields_digest: A second digest that also identifies a retry, or empty; see
                ``idempotency.digest_fields``.
            at: The stamp of the command.
            apply: Applies the command.
        """
        full_name = _full_name(at.caller, keyed.key)
        digests = _shorten(keyed.digest) + fields_digest
        if (entry := self._find(full_name, at.time)) is not None:
            if not _is_same_command(entry, digests):
                raise _reused_key_error(keyed.key)
            return _stored_result(entry)
        if at.caller:
            # The first attempt may have preceded the first grant, when callers had no names.
            entry = self._find(_full_name("", keyed.key), at.time)
            if entry is not None and _is_same_command(entry, digests):
                return _stored_result(entry)
        self._check_quota(at.time)
        result = apply(keyed.command, at)
        self._store(_hash_name(full_name), at.time, keyed.ttl_us, digests, result)
        return result

    def _store(self, name: bytes, time: int, ttl_us: int, digests: bytes, result: bytes) -> None:
        """Add an entry, and remove some that have expired."""
        if name in self._entries:
            self._remove(name)
        for _ in range(_EXPIRED_PER_COMMAND):
            if (expired := self._first_expired(time)) is None:
                break
            self._remove(expired)
        self._add(name, time + ttl_us, digests, result)

    def purge(self) -> None:
        """Erase every result, and the keys that are stored in full. The keys stay in force."""
        entries = self._entries
        full_names = []
        for name, entry in entries.items():
            end = _ENTRY_HEADER.size + entry[_ENTRY_HEADER.size - 1]
            entries[name] = entry[:end] + _PURGED_RESULT
            self._size -= len(entry) - end - len(_PURGED_RESULT)
            if not name.startswith(_HASHED_NAME_PREFIX):
                full_names.append(name)
        for name in full_names:
            fields = _unpack(entries[name])
            self._remove(name)
            if (hashed_name := _hash_name(name)) not in entries:  # or it was used again since
                self._add(hashed_name, *fields)

    def _check_quota(self, time: int) -> None:
        _, size, bytes_max = self.usage()
        if size < bytes_max or self._first_expired(time) is not None:
            return
        raise CommandFailed(
            f"{QUOTA_EXCEEDED_PREFIX}the idempotency keys and their results have reached their"
            f" limit of {bytes_max} bytes; raise it with `paxos quota --machine NAME --keys SIZE`,"
            " or retry when some have expired, and pass a shorter key_ttl"
        )

    def _first_expired(self, time: int) -> bytes | None:
        if (number := self._bucket_numbers.first()) is None:
            return None
        name = self._buckets[number][0]
        return name if _expiry_of(self._entries[name]) <= time else None

    def _expiry_order(self, name: bytes) -> tuple[int, bytes]:
        return _expiry_of(self._entries[name]), name

    def _add(self, name: bytes, expiry: int, digests: bytes, result: bytes) -> None:
        self._entries[name] = _ENTRY_HEADER.pack(expiry, len(digests)) + digests + result
        self._size += _charge(name, result)
        if (number := expiry // _BUCKET_US) not in self._buckets:
            self._buckets[number] = [name]
            self._bucket_numbers.add(number)
        elif self._expiry_order((bucket := self._buckets[number])[-1]) < (expiry, name):
            bucket.append(name)
        else:
            insort(bucket, name, key=self._expiry_order)

    def _remove(self, name: bytes) -> None:
        expiry, _, result = _unpack(self._entries[name])
        bucket = self._buckets[number := expiry // _BUCKET_US]
        is_first = bucket[0] == name
        del bucket[0 if is_first else bisect_left(bucket, (expiry, name), key=self._expiry_order)]
        if not bucket:
            del self._buckets[number]
            self._bucket_numbers.remove(number)
        del self._entries[name]
        self._size -= _charge(name, result)

    def capture(self) -> Iterator[tuple[Any, ...]]:
        """Return the current state as snapshot records, which are produced lazily."""
        keys = (
            (
                "key",
                name if name.startswith(_HASHED_NAME_PREFIX) else name.decode(),
                *_unpack(entry),
            )
            for name, entry in CapturedDict(self._entries).items()
        )
        return chain([] if self._quota is None else [("key quota", self._quota)], keys)

    def load(self, record: tuple[Any, ...]) -> None:
        """Add one record of ``capture``."""
        if record[0] == "key quota":
            (self._quota,) = record[1:]
        else:
            _, name, expiry, digests, result = record
            self._add(name.encode() if type(name) is str else name, expiry, digests, result)


def _full_name(caller: str, key: str) -> bytes:
    return f"{len(caller)}:{caller}{key}".encode()


def _hash_name(full_name: bytes) -> bytes:
    return _HASHED_NAME_PREFIX + blake2b(full_name, digest_size=16).digest()


def _charge(name: bytes, result: bytes) -> int:
    if name.startswith(_HASHED_NAME_PREFIX):
        return KEY_OVERHEAD_BYTES + len(result)
    return ENTRY_OVERHEAD_BYTES + len(name.decode()) + len(result)


def _expiry_of(entry: bytes) -> int:
    return int.from_bytes(entry[:8])


def _unpack(entry: bytes) -> tuple[int, bytes, bytes]:
    """Return an entry's expiry, digests and result."""
    expiry, length = _ENTRY_HEADER.unpack_from(entry)
    end = _ENTRY_HEADER.size + length
    return expiry, entry[_ENTRY_HEADER.size : end], entry[end:]


def _reused_key_error(key: str) -> CommandFailed:
    return CommandFailed(
        f"{KEY_REUSED_PREFIX}: {key}; give different commands different keys. A"
        " retry must have equal fields, also those that a default_factory fills"
    )


def _stored_result(entry: bytes) -> bytes:
    if (result := _unpack(entry)[2]) == _PURGED_RESULT:
        raise CommandFailed(
            f"{RESULT_PURGED_PREFIX}; it was not applied again. Read the state for its outcome"
        )
    return result


def _shorten(digest: bytes) -> bytes:
    return digest[:DIGEST_BYTES].ljust(DIGEST_BYTES, b"\0")


def _is_same_command(entry: bytes, digests: bytes) -> bool:
    stored = _unpack(entry)[1]
    client_digest = digests[:DIGEST_BYTES]
    fields_digest = digests[DIGEST_BYTES:]
    return _shorten(stored) == client_digest or bool(
        fields_digest and stored[DIGEST_BYTES:] == fields_digest
    )


def quota_request(bytes_max: int | None = None) -> bytes:
    """Build the command that sets the quota, or without a limit, the query for the usage."""
    return to_bytes((KEY_QUOTA, bytes_max))


def decode_key_usage(response: bytes) -> KeyUsage:
    """Decode the response to ``quota_request``."""
    return KeyUsage(*from_bytes(response))
