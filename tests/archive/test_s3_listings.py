"""Listings that are error documents or are cut short, from a mock and from a real S3 server."""

from __future__ import annotations

import secrets
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

import pytest

import paxos
from paxos.archive import s3, s3_listings
from paxos.archive.errors import ArchiveUnreachable
from paxos.archive.store import open_store
from tests.archive.s3_proxy import s3_proxy
from tests.archive.s3_server import BUCKET, point_at

ERROR = b"<Error><Code>InternalError</Code></Error>"
DENIED = (403, b"<Error><Code>AccessDenied</Code></Error>")
BAD_PAGES = {
    "error": ERROR,
    "html": b"<html><body>Sign in</body></html>",
    "empty": b"",
    "unclosed": b"<ListBucketResult><Name>b</Name>",
    "truncated": b"<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>",
}
KEYS = [f"{directory}/{number}" for directory in "abcde" for number in (1, 2)]
LISTINGS = {
    "directories": (lambda store: store.directories(), [*"abcde"]),
    "keys": (lambda store: [key for key, _ in store.keys("")], KEYS),
    "prefix": (lambda store: [key for key, _ in store.keys("e")], ["e/1", "e/2"]),
    "after": (lambda store: [key for key, _ in store.keys("", "b/1")], KEYS[3:]),
}
GOLDEN_ARCHIVE = Path(__file__).parents[1] / "golden" / "archive-1"


class ReadOnlyBucket:
    """Answers ListObjectsV2 for the location ``s3://mock/p``, and refuses writes."""

    def __init__(self):
        self.keys, self.page_size = [f"p/{key}" for key in KEYS], 2
        self.has_tokens = self.has_start_after = True
        self.replace = lambda _query: None

    def __call__(self, request):
        if request.kind != "LIST":
            return (404, b"") if request.kind == "GET" else DENIED
        query = dict(parse_qsl(urlsplit(request.path).query))
        page = self.replace(query)
        return 200, self.page(query) if page is None else page

    def page(self, query):
        start = query.get("start-after", "") if self.has_start_after else ""
        names = [key for key in self.keys if key.startswith(query["prefix"]) and key > start]
        if "delimiter" in query:
            names = [name[: name.find("/", 2) + 1 or None] for name in names]
        names = sorted({name for name in names if name > query.get("continuation-token", "")})
        names, rest = names[: self.page_size], names[self.page_size :]
        xml = f"<IsTruncated>{'true' if rest else 'false'}</IsTruncated>"
        if rest and self.has_tokens:
            xml += f"<NextContinuationToken>{names[-1]}</NextContinuationToken>"
        for name in names:
            if "delimiter" in query and name.endswith("/") and name != "p/":
                xml += f"<CommonPrefixes><Prefix>{name}</Prefix></CommonPrefixes>"
            else:
                xml += f"<Contents><Key>{name}</Key><Size>{int(name[-1] != '/')}</Size>"
                xml += "<LastModified>2027-01-01T00:00:00Z</LastModified></Contents>"
        return f"<ListBucketResult>{xml}</ListBucketResult>".encode()


@pytest.fixture
def bucket(monkeypatch):
    monkeypatch.setattr(s3, "RETRIES_MAX", 0)
    with s3_proxy(0) as server:
        point_at(monkeypatch, server.server_port)
        server.interfere = ReadOnlyBucket()
        yield server.interfere


def mock_store():
    return open_store("s3://mock/p", is_patient=False)


@pytest.fixture(params=LISTINGS)
def listing(request):
    return LISTINGS[request.param]


@pytest.mark.parametrize("page_size", [1, 2, 1000])
def test_complete_listing_needs_no_write_access(bucket, listing, page_size):
    bucket.page_size = page_size
    assert listing[0](mock_store()) == listing[1]
    assert list(mock_store().keys("f")) == []


@pytest.mark.parametrize("foreign", ["p/", "p/z/", "p/z", "p/~ é%[1]", "p/~ é%[1]/x"])
def test_folder_object_or_foreign_key_is_no_incomplete_listing(bucket, foreign):
    bucket.keys.append(foreign)
    assert mock_store().directories()[:5] == [*"abcde"]
    assert [key for key, _ in mock_store().keys("a")] == KEYS[:2]


@pytest.mark.parametrize("page", BAD_PAGES)
def test_listing_that_is_no_page_is_an_error(bucket, listing, page):
    bucket.replace = lambda _: BAD_PAGES[page]
    with pytest.raises(ArchiveUnreachable):
        listing[0](mock_store())


@pytest.mark.parametrize("has_start_after", [True, False])
def test_truncated_page_without_a_token_is_an_error(bucket, listing, has_start_after):
    bucket.page_size, bucket.has_tokens, bucket.has_start_after = 1, False, has_start_after
    with pytest.raises(ArchiveUnreachable, match="listing is incomplete"):
        listing[0](mock_store())


def test_error_document_for_every_later_page_is_an_error(bucket, listing):
    bucket.page_size = 1
    bucket.replace = lambda query: ERROR if "continuation-token" in query else None
    with pytest.raises(ArchiveUnreachable, match="listing is incomplete"):
        listing[0](mock_store())


@pytest.mark.slow
@pytest.mark.parametrize("length", [1, 2, 3, 100])
def test_error_documents_from_any_request_on_never_shorten_a_listing(bucket, listing, length):
    for first in range(9):
        numbers, outage = count(), range(first, first + length)
        bucket.replace = lambda _, n=numbers, outage=outage: ERROR if next(n) in outage else None
        try:
            assert listing[0](mock_store()) == listing[1], first
        except ArchiveUnreachable:
            assert length > 1 or first == 0


def test_upload_during_a_listing_is_no_error(bucket):
    numbers, bucket.page_size = count(), 1000
    bucket.replace = lambda _: bucket.keys.append("p/f/1") if next(numbers) == 1 else None
    assert [key for key, _ in mock_store().keys("")] == [*KEYS, "f/1"]


@pytest.mark.parametrize(("valid_s", "requests"), [(3600, 1), (0, 3)])
def test_end_is_verified_again_once_it_has_changed_or_expired(
    bucket, monkeypatch, valid_s, requests
):
    monkeypatch.setattr(s3_listings, "END_VALID_S", valid_s)
    store, queries, bucket.page_size = mock_store(), [], 1000
    first = list(store.keys(""))
    bucket.replace = queries.append
    assert list(store.keys("")) == first and len(queries) == requests
    bucket.page_size, bucket.has_tokens = 9, False
    with pytest.raises(ArchiveUnreachable, match="listing is incomplete"):
        store.keys("")


def test_empty_location_without_write_access_names_the_cause(bucket):
    bucket.keys = []
    with pytest.raises(ArchiveUnreachable, match=r"listing is empty.*may not write"):
        mock_store().directories()


@pytest.fixture
def proxy(s3_port, monkeypatch):
    with s3_proxy(s3_port) as running:
        point_at(monkeypatch, running.server_port)
        yield running


@pytest.fixture
def location():
    return f"s3://{BUCKET}/{secrets.token_hex(4)}"


@pytest.mark.slow
def test_empty_location_is_verified_by_several_nodes_at_once_and_stays_empty(proxy, location):
    with ThreadPoolExecutor(3) as pool:
        assert list(pool.map(lambda _: open_store(location).directories(), range(9))) == [[]] * 9
    assert list(open_store(location).keys("log")) == []
    assert open_store(location)._reader.list().collect() == []
    proxy.interfere = lambda request: (200, ERROR) if request.kind == "LIST" else None
    with pytest.raises(ArchiveUnreachable, match="just written"):
        open_store(location).directories()


@pytest.mark.slow
def test_archive_without_an_owner_record_is_read_without_write_access(proxy, location):
    for path in GOLDEN_ARCHIVE.rglob("*.*"):
        open_store(location).write(str(path.relative_to(GOLDEN_ARCHIVE)), [path.read_bytes()])
    proxy.interfere = lambda request: None if request.kind in ("GET", "LIST") else DENIED
    expected = paxos.open_history(GOLDEN_ARCHIVE).state("config")
    assert expected and paxos.open_history(location).state("config") == expected
    proxy.interfere = lambda request: (200, ERROR) if "start-after" in request.path else None
    with pytest.raises(ArchiveUnreachable, match="listing is incomplete"):
        paxos.open_history(location)
