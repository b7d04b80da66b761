"""S3 listings that are verified to be complete.

obstore rejects XML that is cut short, but it takes any well-formed document with status 200 for a
page, such as ``<Error>``. It also ends at a page that has ``IsTruncated`` but no continuation
token, and exposes neither field. A listing that wrongly ends would make a restore stop early, or
let nodes form an empty cluster. A listing is therefore accepted only with evidence:

- If it has entries, a listing that starts after the last one must be empty. A further listing must
  then return that entry again, which shows that the service was not answering with errors.
  This needs only read access, and nothing in the archive, so it works for every release's files.
- An empty location has no entry to ask for. A temporary object that sorts last is written there,
  and must be listed. A reader loses nothing by that: it could restore nothing from there anyway.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from typing import Any

from obstore.store import S3Store

from paxos.archive.errors import ArchiveUnreachable

ATTEMPTS_MAX = 3
"""An upload between two requests can change the last entry, so one mismatch is no error."""

END_VALID_S = 3600.0
"""For this long, a listing that reaches the same end as a verified one needs no further requests.

Those would triple the cost of the leader's check in every minute. Such a listing could lack only
what was added after that end in the meantime, and has every log file if the end is a snapshot.
"""

PROBE_PREFIX = "zz-listing-probe-"
"""Begins the key of a temporary object. It sorts after every name that an archive uses."""

Entries = dict[str, int]
"""The size for each key. A directory's name ends with a slash."""


class VerifiedListings:
    """The listings of a ``Store``. They raise ``ArchiveUnreachable`` unless they are complete.

    Args:
        url: The store's location, for messages.
        client: Its client.
        retry: Makes a request, and returns its result.
        temporary_object: Creates an object with the given key for the duration of a context.
    """

    def __init__(
        self,
        url: str,
        client: S3Store,
        retry: Callable[[Callable[[], Any]], Any],
        temporary_object: Callable[[str], AbstractContextManager[None]],
    ) -> None:
        self._url = url
        self._client = client
        self._retry = retry
        self._temporary_object = temporary_object
        self._verified_end = ("", 0.0)  # the last entry, and until when that is valid

    def directories(self) -> list[str]:
        """See ``Store``."""
        entries = self._verified(self._list_top_level, lambda _: self._list_top_level())
        entries = entries or self._with_probe(self._list_top_level)
        return [name.removesuffix("/") for name in entries if name.endswith("/")]

    def keys(self, prefix: str, after: str) -> list[tuple[str, int]]:
        """See ``Store``. The listing goes beyond ``prefix``, so that it is rarely empty."""
        # Not the directory's own name, after which SeaweedFS also skips its contents.
        start = after if after > prefix else prefix[:-1]
        entries = self._verified_keys(start) or (self._verified_keys("") if start else {})
        entries = entries or self._with_probe(partial(self._list_after, ""))
        directory = f"{prefix}/" if prefix else ""
        return [(k, size) for k, size in entries.items() if k.startswith(directory) and k > after]

    def _verified_keys(self, start: str) -> Entries:
        return self._verified(
            partial(self._list_after, start), lambda key: self._list_after(key or start)
        )

    def _verified(
        self, list_all: Callable[[], Entries], list_end: Callable[[str], Entries]
    ) -> Entries:
        """Return a complete listing, or an empty one, which is not verified.

        Args:
            list_all: Lists the entries.
            list_end: Lists at least the entries after the given one.
        """
        for _ in range(ATTEMPTS_MAX):
            if not (entries := _without_probes(list_all())):
                return {}
            *_, previous, last = "", *sorted(entries)
            end, valid_until = self._verified_end
            if last == end and time.monotonic() < valid_until:
                return entries
            if (
                not self._has_more(last)
                and max(_without_probes(list_end(previous)), default="") == last
            ):
                self._verified_end = (last, time.monotonic() + END_VALID_S)
                return entries
        raise self._incomplete(f"ends at {last!r}, but further listings do not confirm that end")

    def _has_more(self, last: str) -> bool:
        # "0" follows "/", so this skips the contents of a directory.
        start = f"{last[:-1]}0" if last.endswith("/") else last
        page = self._retry(lambda: next(iter(self._client.list(offset=start)), []))
        entries = _without_probes({each["path"]: each["size"] for each in page})
        # A console's folder is an empty object, whose final slash obstore removes.
        return entries not in ({}, {last: 0})

    def _with_probe(self, list_all: Callable[[], Entries]) -> Entries:
        probe = f"{PROBE_PREFIX}{secrets.token_hex(8)}"
        with self._temporary_object(probe):
            entries = list_all()
        if probe not in entries:
            raise self._incomplete("lacks an object that was just written")
        return _without_probes(entries)

    def _list_after(self, start: str) -> Entries:
        objects = self._retry(lambda: self._client.list(offset=start or None).collect())
        return {each["path"]: each["size"] for each in objects}

    def _list_top_level(self) -> Entries:
        result = self._retry(self._client.list_with_delimiter)
        entries = {f"{name}/": 0 for name in result["common_prefixes"]}
        return entries | {each["path"]: each["size"] for each in result["objects"]}

    def _incomplete(self, finding: str) -> ArchiveUnreachable:
        return ArchiveUnreachable(
            f"{self._url}: the listing is incomplete: it {finding}. The service may answer with an"
            " error document, or cut listings short. Check AWS_ENDPOINT_URL and any proxy on the"
            " way, and that the service supports ListObjectsV2 with start-after"
        )


def _without_probes(entries: Entries) -> Entries:
    """Drop the temporary objects of any process, and a folder object for the location itself."""
    return {key: size for key, size in entries.items() if key and not key.startswith(PROBE_PREFIX)}
