"""The store for S3 and compatible services, through obstore.

obstore reads its endpoint and credentials from the ``AWS_`` variables, follows the pages of a
listing, makes a write atomic, and releases the GIL while it waits. It retries 5xx responses and
lost connections, but not a write that times out; the uploader repeats those.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from datetime import timedelta
from functools import cached_property
from itertools import chain

from obstore import store as obstore

from paxos.archive.errors import ArchiveUnreachable
from paxos.archive.store import CHUNK_BYTES

RETRIES_MAX, RETRY_TIMEOUT = 4, timedelta(seconds=10)
"""obstore's defaults would hide an outage for 3 minutes, and back off for up to 15 s."""

PARTS_IN_FLIGHT_MAX = 4
"""Limits the memory of a multipart upload."""


class S3Store:
    """A ``Store`` below an ``s3://bucket/prefix`` URL."""

    def __init__(self, url: str) -> None:
        self._url = url

    @cached_property
    def _client(self) -> obstore.S3Store:
        return obstore.S3Store.from_url(
            self._url, retry_config={"max_retries": RETRIES_MAX, "retry_timeout": RETRY_TIMEOUT}
        )

    @contextmanager
    def _translate_errors(self, *, is_read: bool = False) -> Iterator[None]:
        try:
            yield
        except (KeyboardInterrupt, SystemExit, GeneratorExit):
            raise
        except BaseException as error:  # a Rust panic, as for a malformed endpoint, is no Exception
            if is_read and isinstance(error, FileNotFoundError):
                raise
            reason = " ".join(str(error).partition("Debug source:")[0].split())
            raise ArchiveUnreachable(
                f"{self._url}: {reason:.500}. Check that the bucket exists, and the variables"
                " AWS_REGION, AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_ENDPOINT_URL and"
                " AWS_ALLOW_HTTP"
            ) from error

    def directories(self) -> list[str]:
        """See ``Store``."""
        with self._translate_errors():
            return list(self._client.list_with_delimiter()["common_prefixes"])

    def keys(self, prefix: str, after: str = "") -> Iterator[tuple[str, int]]:
        """See ``Store``."""
        with self._translate_errors():
            for page in self._client.list(prefix, offset=after or None):
                yield from ((each["path"], each["size"]) for each in page)

    def read(self, key: str) -> Iterator[bytes]:
        """See ``Store``. Each chunk is a request, because the 30 s timeout includes the body."""
        offset, size = 0, 1
        with self._translate_errors(is_read=True):
            while offset < size:
                result = self._client.get(key, options={"range": (offset, offset + CHUNK_BYTES)})
                offset, size = offset + CHUNK_BYTES, result.meta["size"]
                yield bytes(result.bytes())

    def write(self, key: str, chunks: Iterable[bytes]) -> None:
        """See ``Store``."""
        start, rest = bytearray(), iter(chunks)
        while len(start) < CHUNK_BYTES and (chunk := next(rest, None)) is not None:
            start += chunk
        # An iterator always becomes a multipart upload, which takes three requests.
        is_small = len(start) < CHUNK_BYTES
        body: bytes | Iterator[bytes] = bytes(start) if is_small else chain([bytes(start)], rest)
        with self._translate_errors():
            self._client.put(key, body, chunk_size=CHUNK_BYTES, max_concurrency=PARTS_IN_FLIGHT_MAX)

    def delete(self, key: str) -> None:
        """See ``Store``."""
        with self._translate_errors():
            self._client.delete(key)
