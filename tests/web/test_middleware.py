"""The headers that both middlewares read and write."""

import asyncio
import collections
import inspect
import io
import re
from wsgiref.util import FileWrapper, setup_testing_defaults
from wsgiref.validate import validator

import httpx
import pytest
import trio

import paxos
from paxos.client.bookmark import CURRENT, Bookmark, Claim, current_bookmark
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
    """Send a request to an application that reads, and writes too if the method is POST."""

    def call(headers=(), method="GET", *, uses_cluster=True, writes=False, status=200, fields=None):
        fields = {"Cache-Control": "no-cache"} if fields is None else fields

        def handle():
            if writes or method == "POST":
                client.submit("m", b"")
            if uses_cluster:
                client.read("m", b"", max_age=600)

        def wsgi(environ, start_response):
            handle()
            start_response(f"{status} Status", [*fields.items()])
            return [b""]

        async def asgi(scope, receive, send):
            await asyncio.to_thread(handle)
            raw = httpx.Headers(fields).raw
            await send({"type": "http.response.start", "status": status, "headers": raw})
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


FUTURE, PAST = "Fri, 01 Jan 2100 00:00:00 GMT", "Mon, 01 Jan 2001 00:00:00 GMT"

REUSABLE = [
    {"Cache-Control": "Public, max-age=5"},
    {"Cache-Control": "public, no-cache"},
    {"Cache-Control": "max-age=60"},
    {"Cache-Control": 'MAX-AGE="60", must-revalidate'},
    {"Cache-Control": "max-age=0, s-maxage=5"},
    {"Cache-Control": "max-age=0, stale-while-revalidate=60"},
    {"Cache-Control": 'max-age=60, no-cache="x-trace", private="x-user"'},
    {"Cache-Control": "max-age=60", "Expires": "0"},
    {"Expires": FUTURE},
    {"Cache-Control": "no-store", "CDN-Cache-Control": "max-age=60"},
    {"Surrogate-Control": "max-age=60"},
    {"X-Accel-Expires": "60"},
]


@pytest.mark.parametrize("method", ["GET", "HEAD"])
@pytest.mark.parametrize("fields", REUSABLE, ids=str)
def test_read_with_a_lifetime_keeps_its_headers_and_gets_no_bookmark(call, method, fields):
    old_cookie = {"cookie": "paxos-0r1=paxos-0badc0de-1"}
    assert call(old_cookie, method, fields=fields) == httpx.Headers(fields)


def test_read_for_a_private_cache_gets_only_the_cookie(call):
    headers = call(fields={"Cache-Control": "private, max-age=60"})
    assert list(headers) == ["cache-control", "set-cookie"]
    assert headers["cache-control"] == "private, max-age=60"


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"Last-Modified": PAST},
        {"Cache-Control": 'private="x-public"'},
        {"Cache-Control": "no-cache, max-age=60"},
        {"Cache-Control": "max-age=0", "Expires": FUTURE},
        {"Expires": PAST},
        {"Expires": "0"},
        {"Expires": "Fri, 01 Jan 99999999999 00:00:00 GMT"},
        {"X-Accel-Expires": "0"},
    ],
    ids=str,
)
def test_read_without_a_lifetime_gets_a_bookmark_and_must_be_revalidated(call, fields):
    headers = call(fields=fields)
    assert "paxos-bookmark" in headers and "set-cookie" in headers
    assert headers["cache-control"] == "private, no-cache"


def test_stricter_directives_of_the_application_are_kept(call):
    headers = call(fields={"Cache-Control": "no-store, no-transform"})
    assert headers["cache-control"] == "private, no-cache, no-store, no-transform"


@pytest.mark.parametrize("fields", REUSABLE, ids=str)
def test_get_that_writes_gets_a_bookmark_and_loses_its_lifetime(call, client, fields):
    headers = call(fields=fields, writes=True)
    assert headers["paxos-bookmark"].endswith(f"-{client.seen_through}")
    assert re.match(r"paxos-0w", headers["set-cookie"])
    assert headers["cache-control"].startswith("private, no-cache")
    others = set(headers) - {"paxos-bookmark", "set-cookie", "cache-control", "expires"}
    assert {headers[name] for name in others} <= {"no-store", "0"}


@pytest.mark.parametrize(
    ("name", "policy", "expected"),
    [
        ("X-Accel-Expires", "0", "0"),
        ("CDN-Cache-Control", "no-store", "no-store"),
        ("CDN-Cache-Control", "Public, max-age=0", "no-store"),
        ("Surrogate-Control", 'content="ESI/1.0", max-age=0', 'no-store, content="ESI/1.0"'),
    ],
)
def test_header_that_keeps_a_page_out_of_a_proxy_is_not_removed(call, name, policy, expected):
    assert call(fields={name: policy})[name] == expected


def test_post_gets_a_bookmark_and_keeps_its_headers(call):
    headers = call(method="POST", fields={"Cache-Control": "public"})
    assert "paxos-bookmark" in headers and headers["cache-control"] == "public"


@pytest.mark.parametrize("uses_cluster", [True, False])
@pytest.mark.parametrize("policy", ["no-cache", "max-age=60", "private, max-age=60"])
def test_revalidated_response_never_brings_back_its_stored_bookmark(call, uses_cluster, policy):
    stored = call()
    latest = {"paxos-bookmark": call(method="POST")["paxos-bookmark"]}
    stored.update(
        call(latest, status=304, uses_cluster=uses_cluster, fields={"Cache-Control": policy})
    )
    is_exact = uses_cluster and policy == "no-cache"
    assert stored["paxos-bookmark"] == (latest["paxos-bookmark"] if is_exact else "paxos-unknown-0")


def test_script_of_another_origin_takes_a_barrier_unless_it_sends_a_bookmark(call, barriers):
    origin, current = {"origin": "https://app.example.org"}, call()["paxos-bookmark"]
    call(origin | {"paxos-bookmark": current})
    call(origin | {"cookie": f"paxos-0r1={current}"})
    assert not barriers
    call(origin)
    assert len(barriers) == 1


@pytest.mark.parametrize("flavor", ["blocking", "asyncio", "trio"])
@pytest.mark.slow
def test_only_commands_count_as_writes(flavor):
    async def observe(client):
        calls = [
            lambda: client.read("m", b""),
            lambda: client.read("m", b"", max_age=600),
            lambda: client.read_many("m", [b""]),
            client.read_barrier,
            lambda: client.submit("m", b""),
            lambda: client.submit_many("m", [b""]),
        ]
        seen = []
        for each in calls:
            token = CURRENT.set(bookmark := Bookmark(Claim()))
            if inspect.isawaitable(result := each()):
                await result
            CURRENT.reset(token)
            seen.append(bookmark.has_written)
        assert seen == [False] * 4 + [True] * 2

    async def main():
        if flavor == "blocking":
            with paxos.blocking.open_local({"m": Counter}, replicas=1) as client:
                await observe(client)
        else:
            async with paxos.open_local({"m": Counter}, replicas=1) as client:
                await observe(client)

    asyncio.run(main()) if flavor == "asyncio" else trio.run(main)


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


def test_wsgi_server_whose_file_wrapper_is_a_function_gets_its_file_back():
    file = io.BytesIO(b"line\n")
    environ = {"REQUEST_METHOD": "GET", "wsgi.file_wrapper": lambda file, size=0: file}
    app = WSGIBookmarks(lambda environ, _: environ["wsgi.file_wrapper"](file, 8192))
    assert WSGIBookmarks(app)(environ, None) is file


@pytest.mark.parametrize("kind", ["channel", "websocket"])
def test_scope_without_headers_reaches_the_application(kind):
    async def app(scope, receive, send):
        assert inspect.iscoroutinefunction(send)  # asgiref warns otherwise
        await send({"type": "reply"})

    sent = asyncio.Queue()
    asyncio.run(Bookmarks(app)({"type": kind}, None, sent.put))
    assert sent.get_nowait() == {"type": "reply"}


@pytest.mark.slow
@pytest.mark.parametrize("scope", ["function", "request"])
def test_write_after_a_yield_sets_a_bookmark_only_before_the_response(client, scope):
    from fastapi import Depends, FastAPI

    def commit():
        yield
        client.submit("m", b"")

    app = FastAPI()
    app.add_middleware(Bookmarks)
    app.post("/", dependencies=[Depends(commit, scope=scope)])(lambda: None)
    sending = httpx.ASGITransport(app).handle_async_request(httpx.Request("POST", "http://a/"))
    assert ("paxos-bookmark" in asyncio.run(sending).headers) == (scope == "function")


@pytest.mark.parametrize(
    "options",
    [
        {"max_age": -1},
        {"max_age": float("nan")},
        {"max_age": float("inf")},
        {"level": "near"},
        {"level": "local", "max_age": 1},
    ],
)
def test_invalid_freshness_of_a_read_is_status_422(client, options):
    with pytest.raises(paxos.RequestInvalid) as raised:
        client.read("m", b"", **options)
    assert paxos.web.error_response(raised.value)[1] == 422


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
