"""The headers that both middlewares read and write."""

import asyncio
import collections
import re
from wsgiref.util import FileWrapper, setup_testing_defaults
from wsgiref.validate import validator

import httpx
import pytest

import paxos
from paxos.client.bookmark import Claim, current_bookmark
from paxos.web import Bookmarks, WSGIBookmarks
from paxos.web.tokens import DELETIONS_MAX, LANES, make_headers, parse
from tests.web.counter import Counter


@pytest.fixture(scope="module")
def client():
    with paxos.blocking.open_local({"m": Counter}, replicas=1) as client:
        client.submit("m", b"")
        yield client


@pytest.fixture(params=["asgi", "wsgi"])
def call(request, client):
    """Send a request to an application that reads, and writes too unless the method is GET."""

    def call(headers=(), method="GET", *, uses_cluster=True, cache_control="no-cache"):
        def handle():
            if method != "GET":
                client.submit("m", b"")
            if uses_cluster:
                client.read("m", b"", max_age=600)

        def wsgi(environ, start_response):
            handle()
            start_response("200 OK", [("Cache-Control", cache_control)])
            return [b""]

        async def asgi(scope, receive, send):
            await asyncio.to_thread(handle)
            fields = [(b"Cache-Control", cache_control.encode())]
            await send({"type": "http.response.start", "status": 200, "headers": fields})
            await send({"type": "http.response.body"})

        message = httpx.Request(method, "http://service/", headers=headers)
        if request.param == "wsgi":
            return httpx.WSGITransport(WSGIBookmarks(wsgi)).handle_request(message).headers
        sending = httpx.ASGITransport(Bookmarks(asgi)).handle_async_request(message)
        return asyncio.run(sending).headers

    return call


def cookie_changes(headers):
    """Return the values of the cookies that are set, and the names of those that are deleted."""
    lines = headers.get_list("set-cookie")
    pairs = [line.partition(";")[0].split("=") for line in lines]
    return [value for _, value in pairs if value], [name for name, value in pairs if not value]


def update_jar(jar, headers):
    for name, value in (
        each.partition(";")[0].split("=") for each in headers.get_list("set-cookie")
    ):
        jar[name] = value
        if not value:
            del jar[name]


def cookie_header(jar):
    return {"cookie": "; ".join(map("=".join, jar.items()))}


def test_response_replaces_older_cookies_and_leaves_the_current_and_foreign_names(call, barriers):
    old = call()["paxos-bookmark"]
    assert cookie_changes(call({"cookie": f"session=x; paxos-5r0={old}"})) == ([], [])
    headers = call({"cookie": f"session=x; paxos-5r0={old}"}, "POST")
    assert cookie_changes(headers) == ([headers["paxos-bookmark"]], ["paxos-5r0"])
    assert not barriers


@pytest.mark.parametrize("header", ["cookie", "paxos-bookmark"])
@pytest.mark.parametrize("order", [1, -1])
def test_highest_of_several_bookmarks_counts(call, barriers, header, order):
    current = call()["paxos-bookmark"]
    tokens = [current, f"{current}000"][::order]
    cookies = (f"paxos-1r{lane}={each}" for lane, each in enumerate(tokens))
    value = "; ".join(cookies) if header == "cookie" else ", ".join(tokens)
    assert call({header: value})["paxos-bookmark"] == current
    assert len(barriers) == 1


@pytest.mark.parametrize(
    "text",
    [
        b"garbage",
        b"paxos-0badc0de-1",
        b"paxos-unknown-7",
        b"paxos-TAG-" + b"9" * 19,
        b"paxos-TAG-" + b"9" * 50_000,
        b"paxos-TAG--1",
        b"paxos-TAG-1\r\nset-cookie: admin=1",
        b"paxos-TAG-1,paxos-0badc0de-1",
        b",".join(b"paxos-%08x-1" % number for number in range(2000)),
    ],
    ids=lambda text: repr(text[:40]),
)
def test_bad_bookmark_costs_one_barrier_and_is_not_sent_back(call, client, barriers, text):
    current = call()["paxos-bookmark"]
    headers = call([(b"paxos-bookmark", text.replace(b"TAG", current.split("-")[1].encode()))])
    assert headers["paxos-bookmark"] == current and cookie_changes(headers) == ([current], [])
    assert len(barriers) == 1 and client.seen_through < 1000


def test_response_to_a_flood_of_cookies_stays_small(call):
    headers = call({"cookie": "; ".join(f"paxos-{number}r0=x" for number in range(500))})
    assert [len(each) for each in cookie_changes(headers)] == [1, DELETIONS_MAX]


def test_malformed_cookie_costs_one_barrier_and_is_deleted(call, barriers):
    headers = call({"cookie": "paxos-3w1=paxos-0badc0de-1e3"})
    assert cookie_changes(headers) == ([headers["paxos-bookmark"]], ["paxos-3w1"])
    assert len(barriers) == 1


@pytest.mark.parametrize("count", [2, 12, 3 * LANES])
def test_burst_whose_responses_arrive_in_reverse_keeps_few_cookies_and_the_last_write(
    call, barriers, count
):
    jar, responses = {}, [call(method="POST") for _ in range(count)]
    for headers in reversed(responses):
        update_jar(jar, headers)
    assert len(jar) <= LANES
    has_last_write = responses[-1]["paxos-bookmark"] in jar.values()
    update_jar(jar, call(cookie_header(jar)))
    assert (has_last_write, len(barriers), len(jar)) == (count <= 12, int(count > 12), 1)


def test_late_read_never_overwrites_a_write(call):
    late_reads = [(call(), call(method="POST"))[0] for _ in range(LANES)]
    write, jar = call(method="POST"), {}
    for headers in (write, *late_reads):
        update_jar(jar, headers)
    assert write["paxos-bookmark"] in jar.values()


def test_many_requests_that_are_always_in_flight_keep_the_jar_small():
    jar, in_flight, sizes = {}, collections.deque(), []
    for slot in range(3000):
        in_flight.append(parse(cookie_header(jar)["cookie"].encode(), b"")[1])
        if len(in_flight) == 400:
            claim = Claim(b"0badc0de", slot) if slot % 7 else Claim()
            fields = make_headers(claim, in_flight.popleft(), is_read=slot % 2 == 0)
            update_jar(jar, httpx.Headers(fields))
            sizes.append(len(jar))
    assert max(sizes) <= 2 * DELETIONS_MAX


def test_route_without_the_cluster_leaves_the_bookmark_alone(call):
    assert list(call({"cookie": "paxos-0r1=paxos-0badc0de-1"}, uses_cluster=False)) == [
        "cache-control"
    ]


@pytest.mark.parametrize(
    ("method", "cache_control", "has_bookmark"),
    [
        ("GET", "Public, max-age=5", False),
        ("GET", "s-maxage=5", False),
        ("GET", 'private="x-public"', True),
        ("POST", "public", True),
    ],
)
def test_only_a_read_for_shared_caches_has_no_bookmark(call, method, cache_control, has_bookmark):
    headers = call(method=method, cache_control=cache_control)
    assert ("paxos-bookmark" in headers) == ("set-cookie" in headers) == has_bookmark


def test_wsgi_body_runs_with_the_bookmark_and_is_closed(client, barriers):
    events = []

    def app(environ, start_response):
        try:
            client.submit_nowait("m", [b""], lambda *_: None)
            start_response("200 OK", [("Content-Type", "text/plain")])
            yield b""
            client.read("m", b"", max_age=600)
            yield b"read"
            yield b"never taken"
        finally:
            events.append(current_bookmark())

    setup_testing_defaults(environ := {"QUERY_STRING": ""})
    body = validator(WSGIBookmarks(app))(environ, lambda _, fields: events.append(dict(fields)))
    assert [next(body), next(body)] == [b"", b"read"]
    assert current_bookmark() is None and len(barriers) == 1
    body.close()
    headers, bookmark_at_close = events
    assert re.fullmatch(r"paxos-unknown-\d+", headers["paxos-bookmark"]) and bookmark_at_close


def test_wsgi_server_still_recognizes_its_file_wrapper():
    body, environ = FileWrapper(None), {"REQUEST_METHOD": "GET", "wsgi.file_wrapper": FileWrapper}
    assert WSGIBookmarks(lambda environ, start_response: body)(environ, None) is body


def test_websocket_obeys_the_bookmark_of_its_handshake(client, barriers):
    async def app(scope, receive, send):
        client.read("m", b"", max_age=600)
        await send({"type": "websocket.accept"})

    sent = asyncio.Queue()
    scope = {"type": "websocket", "headers": [(b"cookie", b"paxos-0r1=paxos-0badc0de-1")]}
    asyncio.run(Bookmarks(app)(scope, None, sent.put))
    assert len(barriers) == 1 and sent.get_nowait() == {"type": "websocket.accept"}


@pytest.mark.slow
def test_middleware_of_the_other_protocol_is_refused_with_the_right_name():
    from fastapi import FastAPI
    from flask import Flask

    with pytest.raises(TypeError, match="WSGIBookmarks"):
        Bookmarks(Flask(__name__).wsgi_app)
    with pytest.raises(TypeError, match=r"web\.Bookmarks"):
        WSGIBookmarks(FastAPI())


@pytest.mark.parametrize("middleware", [Bookmarks, WSGIBookmarks])
def test_middleware_in_the_list_of_django_is_refused_with_the_right_place(middleware):
    with pytest.raises(TypeError, match="wsgi"):
        middleware(lambda request: None)
