"""Middleware of the application runs with the bookmark, in whichever order it was added."""

import asyncio
from itertools import permutations

import httpx
import pytest

import paxos
from paxos.web import Bookmarks, WSGIBookmarks
from tests.web.counter import Counter

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore:Using `httpx` with `starlette.testclient`"),
]

FOREIGN = {"paxos-bookmark": "paxos-0badc0de-1"}
"""A bounded read that obeys this bookmark takes a barrier."""


@pytest.fixture(scope="module")
def client():
    with paxos.blocking.open_local({"m": Counter}, replicas=1) as client:
        client.submit("m", b"")
        yield client


def starlette_app(framework, client, order=("bookmarks", "own"), *, answers_itself=False):
    """Return an application in which only the middleware uses the cluster."""
    from fastapi import FastAPI
    from starlette.applications import Starlette
    from starlette.middleware.base import BaseHTTPMiddleware
    from starlette.middleware.cors import CORSMiddleware
    from starlette.responses import Response

    async def own(request, call_next):
        client.read("m", b"", max_age=600)
        response = Response() if answers_itself else await call_next(request)
        if request.method == "POST":
            client.submit("m", b"")
        return response

    def crash(request):
        client.submit("m", b"")
        raise KeyError

    app = FastAPI() if framework == "fastapi" else Starlette()
    app.add_route("/", lambda request: Response(request.url.query), ["GET", "POST"])
    app.add_route("/crash", crash, ["POST"])
    for name in order:
        if name == "own":
            app.add_middleware(BaseHTTPMiddleware, dispatch=own)
        else:
            app.add_middleware(Bookmarks if name == "bookmarks" else CORSMiddleware)
    return app


def assert_covered(web, client, barriers):
    assert web.get("/", headers=FOREIGN).status_code == 200 and len(barriers) == 1
    headers = web.post("/").headers
    (bookmark,) = headers.get_list("paxos-bookmark")
    assert bookmark.endswith(f"-{client.seen_through}")


@pytest.mark.parametrize("framework", ["fastapi", "starlette"])
@pytest.mark.parametrize("order", [*permutations(["bookmarks", "own", "cors"])], ids="-".join)
@pytest.mark.parametrize("answers_itself", [False, True])
def test_starlette_middleware_is_covered(client, barriers, framework, order, answers_itself):
    from starlette.testclient import TestClient

    app = starlette_app(framework, client, order, answers_itself=answers_itself)
    with TestClient(app, follow_redirects=False) as web:
        assert_covered(web, client, barriers)


def test_page_for_an_unhandled_exception_has_the_bookmark(client):
    from starlette.testclient import TestClient

    with TestClient(starlette_app("fastapi", client), raise_server_exceptions=False) as web:
        response = web.post("/crash")
    assert response.status_code == 500
    assert response.headers["paxos-bookmark"].endswith(f"-{client.seen_through}")


def test_nested_instances_share_one_bookmark(client, barriers):
    from starlette.testclient import TestClient

    outer = starlette_app("fastapi", client, ["bookmarks"])
    outer.router.routes.clear()
    outer.mount("/", starlette_app("fastapi", client))
    with TestClient(Bookmarks(outer), follow_redirects=False) as web:
        assert_covered(web, client, barriers)


def request_without_lifespan(app, *args, **options):
    async def main():
        transport = httpx.ASGITransport(app)
        async with httpx.AsyncClient(transport=transport, base_url="http://web") as web:
            return await web.request(*args, follow_redirects=True, **options)

    return asyncio.run(main())


@pytest.mark.parametrize("query", ["", "a=%2F&b"])
@pytest.mark.parametrize(("order", "redirects"), [("bookmarks own", 1), ("own bookmarks", 0)])
def test_first_request_without_a_lifespan_is_repeated_if_it_was_not_covered(
    client, barriers, order, redirects, query
):
    app = starlette_app("fastapi", client, order.split())
    response = request_without_lifespan(app, "GET", f"/?{query}", headers=FOREIGN)
    assert (len(response.history), response.text, len(barriers)) == (redirects, query, 1)
    assert not request_without_lifespan(app, "GET", "/", headers=FOREIGN).history


def test_first_request_without_a_lifespan_or_a_bookmark_gets_an_unknown_one(client):
    response = request_without_lifespan(starlette_app("fastapi", client), "POST", "/")
    assert not response.history and response.headers["paxos-bookmark"] == "paxos-unknown-0"


def test_first_websocket_without_a_lifespan_is_closed_if_it_was_not_covered(client):
    from starlette.testclient import TestClient
    from starlette.websockets import WebSocketDisconnect

    web = TestClient(starlette_app("fastapi", client))
    with pytest.raises(WebSocketDisconnect) as closed, web.websocket_connect("/", headers=FOREIGN):
        pass
    assert closed.value.code == 1013


@pytest.mark.parametrize("order", [*permutations(["bookmarks", "own", "proxy"])], ids="-".join)
def test_flask_middleware_is_covered(client, barriers, order):
    from flask import Flask
    from werkzeug.middleware.proxy_fix import ProxyFix

    def own(inner):
        def middleware(environ, start_response):
            client.read("m", b"", max_age=600)
            if environ["REQUEST_METHOD"] == "POST":
                client.submit("m", b"")
            return inner(environ, start_response)

        return middleware

    app = Flask(__name__)
    app.route("/", methods=["GET", "POST"])(lambda: "")
    for name in order:
        wrap = {"bookmarks": WSGIBookmarks, "own": own, "proxy": ProxyFix}[name]
        app.wsgi_app = wrap(app.wsgi_app)
    with httpx.Client(transport=httpx.WSGITransport(app), base_url="http://web") as web:
        assert_covered(web, client, barriers)
    assert type(Flask("other")) is Flask and isinstance(app, Flask)
