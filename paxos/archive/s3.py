"""The store for S3 and compatible services, through obstore.

obstore reads its endpoint and credentials from the ``AWS_`` variables, makes a write atomic, and
releases the GIL while it waits. It retries 5xx responses and lost connections for a second or so.
Longer retries are made here, where Ctrl-C can end them. ``s3_listings`` verifies its listings.
"""

from __future__ import annotations

import re
import secrets
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from functools import cached_property, partial
from itertools import chain
from random import random
from typing import Any, TypeVar

from obstore import store as obstore
from obstore.exceptions import AlreadyExistsError, PermissionDeniedError, PreconditionError

from paxos.archive.aws_settings import read_client_options, read_profile
from paxos.archive.errors import ArchiveUnreachable
from paxos.archive.s3_listings import VerifiedListings
from paxos.logging.setup import logger

T = TypeVar("T")

RETRIES_MAX = 4
RETRY_TIMEOUT_S = 10
"""obstore's defaults would hide an outage from the status for 3 minutes."""

PART_RETRIES_MAX = 16
PART_RETRY_TIMEOUT_S = 240
"""A part that fails wastes the whole upload. A request's signature may expire after 5 minutes."""

PATIENCE_S = 300.0
"""How long a patient reader repeats one request."""

BACKOFF_S_MAX = 10.0
"""Its longest pause between two attempts."""

STALL_S = 20
"""A download fails after this long without a byte."""

DOWNLOAD_S_MAX = 3600
"""How long a download may take while bytes keep arriving."""

UPLOAD_BASE_S = 30
UPLOAD_BYTES_PER_S = 125_000
UPLOAD_BYTES_PER_S_MIN = 2000
"""An upload gets the base time, plus the time for its bytes at the rate that the link should have.

obstore cannot tell a stalled upload from a slow one. The rate therefore begins at 1 Mbit/s, falls
to a quarter with each timeout, and rises again with uploads that are fast.
"""

PARTS_IN_FLIGHT_MAX = 2
"""Limits the memory of a multipart upload, and leaves log files their share of the link."""

DELETES_PER_REQUEST_MAX = 1000

_STATUS_PATTERN = re.compile(r"status code: (\d{3})")
_ERROR_FIELD_PATTERN = re.compile(r"<(?:Code|Message)>([^<]*)<")
_CONNECTED_PATTERN = re.compile(r"kind: (Timeout|Interrupted|Request),\s+source: reqwest")
_NETWORK_PATTERN = re.compile(r"HTTP error: (?!builder)")
_UNSUPPORTED_PATTERN = re.compile(r"not ?(yet )?implemented|status code: 400", re.IGNORECASE)
_OTHER_400_PATTERN = re.compile(r"<Code>[^<]*(Timeout|Token|Digest|IncompleteBody|KMS|Throttl)")

_responding_buckets: set[str] = set()
"""A failed connection is an outage for these. For others, it is more likely a wrong endpoint."""


class S3Store:
    """A ``Store`` below an ``s3://bucket/prefix`` URL; see ``open_store``."""

    def __init__(self, url: str, *, chunk_bytes: int, is_patient: bool) -> None:
        self._url = url
        self._bucket = url.split("/")[2]
        self._is_patient = is_patient
        self._chunk_bytes = chunk_bytes
        # One for each combination of options, which obstore fixes when it creates a client.
        self._clients: dict[tuple[object, ...], obstore.S3Store] = {}
        # The assumed bytes per second, which set an upload's timeout. It falls after a timeout and
        # rises after a fast upload, between ``UPLOAD_BYTES_PER_S_MIN`` and its initial value.
        self._upload_rate = UPLOAD_BYTES_PER_S
        # False for good once single deletes have worked where a bulk delete failed.
        self._has_bulk_delete = True
        # True for good once an unquoted ETag has matched where the quoted one did not.
        self._strips_quotes = False

    def _client(
        self, *, is_multipart: bool = False, has_bulk_delete: bool = True, **timeouts: str
    ) -> obstore.S3Store:
        name = (is_multipart, has_bulk_delete, *timeouts.items())
        if name not in self._clients:
            options: Any = timeouts | read_client_options()
            settings: Any = read_profile() | (
                {} if has_bulk_delete else {"disable_bulk_delete": True}
            )
            seconds = PART_RETRY_TIMEOUT_S if is_multipart else RETRY_TIMEOUT_S
            self._clients[name] = obstore.S3Store.from_url(
                self._url,
                retry_config={
                    "max_retries": PART_RETRIES_MAX if is_multipart else RETRIES_MAX,
                    "retry_timeout": timedelta(seconds=seconds),
                },
                client_options=options,
                **settings,
            )
        return self._clients[name]

    @property
    def _reader(self) -> obstore.S3Store:
        return self._client(timeout=f"{DOWNLOAD_S_MAX}s", read_timeout=f"{STALL_S}s")

    @contextmanager
    def _translate_errors(self, *, is_read: bool = False) -> Iterator[None]:
        try:
            yield
        except KeyboardInterrupt, SystemExit, GeneratorExit, ArchiveUnreachable:
            raise
        except BaseException as error:  # a Rust panic, as for a malformed endpoint, is no Exception
            if (
                is_read
                and isinstance(error, FileNotFoundError)
                and "NoSuchBucket" not in str(error)
            ):
                raise
            raise ArchiveUnreachable(
                f"{self._url}: {_summarize(error)}. Check that the bucket exists, and the variables"
                " AWS_REGION, AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_ENDPOINT_URL and"
                " AWS_ALLOW_HTTP"
            ) from error

    def _is_transient(self, error: Exception) -> bool:
        text = str(error)
        if status := _STATUS_PATTERN.search(text):
            return int(status[1]) in (408, 429, 500, 502, 503, 504)
        if self._bucket in _responding_buckets:
            return bool(_NETWORK_PATTERN.search(text))
        return bool(_CONNECTED_PATTERN.search(text)) and "ConnectError" not in text

    def _retry(self, request: Callable[[], T]) -> T:
        """Make an idempotent request. If the store is patient, outlast an outage."""
        deadline = time.monotonic() + PATIENCE_S
        pause_s = 0.0
        while True:
            try:
                result = request()
            except Exception as error:
                is_over = not self._is_patient or time.monotonic() >= deadline
                if is_over or not self._is_transient(error):
                    raise
                if not pause_s:
                    logger().warning(
                        "retrying the archive", code="archive_retry", why=_summarize(error)
                    )
                pause_s = min(BACKOFF_S_MAX, 2 * pause_s or 0.5)
                time.sleep(pause_s * (1 + random()) / 2)
            else:
                _responding_buckets.add(self._bucket)
                return result

    def _require_bucket(self) -> None:
        """Check that the endpoint is S3, and not a web server that answers every request."""
        try:
            self._retry(partial(self._reader.get, f"absent-{secrets.token_hex(8)}"))
        except FileNotFoundError:
            return
        except Exception as error:
            # Without the permission to list the whole bucket, S3 answers 403 for an absent key.
            if isinstance(error, PermissionDeniedError):
                return
            if self._is_transient(error) or _NETWORK_PATTERN.search(str(error)):
                raise
        raise ArchiveUnreachable(
            f"{self._url}: the endpoint answers with a web page, so it is not S3. Check"
            " AWS_ENDPOINT_URL, and any proxy on the way"
        )

    def directories(self) -> list[str]:
        """See ``Store``."""
        with self._translate_errors():
            return self._listings.directories()

    def keys(self, prefix: str, after: str = "") -> Iterator[tuple[str, int]]:
        """See ``Store``."""
        with self._translate_errors():
            return iter(self._listings.keys(prefix, after))

    @cached_property
    def _listings(self) -> VerifiedListings:
        return VerifiedListings(self._url, self._reader, self._retry, self._temporary_object)

    @contextmanager
    def _temporary_object(self, key: str) -> Iterator[None]:
        self._require_bucket()
        try:
            self._retry(partial(self._client().put, key, b"paxos\n"))
        except PermissionDeniedError as error:
            raise ArchiveUnreachable(
                f"{self._url}: the listing is empty, and these credentials may not write the"
                " temporary object that would tell an empty location from a failed listing. Check"
                " the location against the archive that `paxos status` shows. A node needs the"
                " permission to put and delete there"
            ) from error
        try:
            yield
        finally:
            self._retry(partial(self._delete, [key]))

    def read(self, key: str) -> Iterator[bytes]:
        """See ``Store``. Each chunk is a request, so that a retry repeats little."""

        def read_chunk(offset: int) -> tuple[bytes, int]:
            result = self._reader.get(key, options={"range": (offset, offset + self._chunk_bytes)})
            size = result.meta["size"]
            return bytes(result.bytes()), size

        offset = 0
        size = 1
        with self._translate_errors(is_read=True):
            while offset < size:
                chunk, size = self._retry(partial(read_chunk, offset))
                offset += self._chunk_bytes
                yield chunk

    def write(self, key: str, chunks: Iterable[bytes]) -> None:
        """See ``Store``."""
        chunk_bytes = self._chunk_bytes
        start = bytearray()
        rest = iter(chunks)
        while len(start) < chunk_bytes and (chunk := next(rest, None)) is not None:
            start += chunk
        # An iterator always becomes a multipart upload, which takes three requests.
        is_small = len(start) < chunk_bytes
        body: bytes | Iterator[bytes] = bytes(start) if is_small else chain([bytes(start)], rest)
        size = len(start) if is_small else PARTS_IN_FLIGHT_MAX * chunk_bytes
        # Each timeout needs its own client, so they are rounded up to few values.
        timeout_s = (
            UPLOAD_BASE_S << int(size / self._upload_rate / UPLOAD_BASE_S + 0.9).bit_length()
        )
        started_at = time.monotonic()
        with self._translate_errors():
            client = self._client(is_multipart=not is_small, timeout=f"{timeout_s}s")
            try:
                client.put(key, body, chunk_size=chunk_bytes, max_concurrency=PARTS_IN_FLIGHT_MAX)
            except Exception:
                if time.monotonic() - started_at >= timeout_s:
                    self._upload_rate = max(UPLOAD_BYTES_PER_S_MIN, self._upload_rate // 4)
                raise
        if size >= max(chunk_bytes // 8, 4 * self._upload_rate * (time.monotonic() - started_at)):
            self._upload_rate = min(UPLOAD_BYTES_PER_S, 2 * self._upload_rate)

    def delete(self, keys: Sequence[str]) -> None:
        """See ``Store``."""
        with self._translate_errors():
            for start in range(0, len(keys), DELETES_PER_REQUEST_MAX):
                self._delete(keys[start : start + DELETES_PER_REQUEST_MAX])

    def _delete(self, keys: Sequence[str]) -> None:
        if self._has_bulk_delete:
            try:
                return self._client().delete(keys)
            except Exception as error:  # some services lack DeleteObjects, each with its own reply
                if self._is_transient(error):
                    raise
        for key in keys:
            with suppress(FileNotFoundError):
                self._client(has_bulk_delete=False).delete(key)
        self._has_bulk_delete = False
        return None

    def read_record(self, key: str) -> tuple[bytes, str] | None:
        """See ``Store``."""

        def read() -> tuple[bytes, str]:
            result = self._reader.get(key)
            version = result.meta["e_tag"] or ""
            return bytes(result.bytes()), version

        try:
            with self._translate_errors(is_read=True):
                return self._retry(read)
        except FileNotFoundError:
            return None

    def swap_record(self, key: str, data: bytes, version: str | None) -> bool:
        """See ``Store``."""
        with self._translate_errors():
            unquoted = (version or "").strip('"')
            tag = unquoted if self._strips_quotes else version
            is_put = self._put_if(key, data, "create" if version is None else {"e_tag": tag})
            if is_put is None:
                self._client().put(key, data)  # the service has no conditions
                return True
            if is_put or version is None or self._strips_quotes:
                return is_put
            if (self.read_record(key) or (b"", None))[1] != version:
                return False
            # The condition was true, so this service may compare ETags without their quotes. It
            # has conditions, so a refusal of this form is no reason for a plain put.
            self._strips_quotes = bool(self._put_if(key, data, {"e_tag": unquoted}))
            return self._strips_quotes

    def _put_if(self, key: str, data: bytes, condition: Any) -> bool | None:
        """Make a conditional put. Return None if the service does not support the condition."""
        client = self._client()
        for _ in range(2):  # one stray error must not let a put bypass its condition
            try:
                client.put(key, data, mode=condition)
            except AlreadyExistsError, PreconditionError:
                return False
            except Exception as error:
                text = str(error)
                if not _UNSUPPORTED_PATTERN.search(text) or _OTHER_400_PATTERN.search(text):
                    raise
            else:
                return True
        return None


def _summarize(error: BaseException) -> str:
    text = " ".join(str(error).partition("Debug source:")[0].split())
    if fields := _ERROR_FIELD_PATTERN.findall(text):
        text = text.partition("<")[0] + ": ".join(fields)
    return text[:500].rstrip(".")
