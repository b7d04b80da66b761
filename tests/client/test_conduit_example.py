"""The HTTP API of ``examples/conduit`` on an embedded node."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

import pytest

from paxos.testing.processes import free_base_port
from tests.client.web_applications import EXAMPLES, Request, fastapi_served, load

pytestmark = pytest.mark.slow


class Visitor:
    """Sends requests with one user's token, and checks their status."""

    def __init__(self, request: Request, token: str = "") -> None:
        self._request, self.token = request, token

    def __call__(self, route: str, status: int = 200, key: str = "", **body: Any) -> Any:
        headers = {"Authorization": f"Token {self.token}", "Idempotency-Key": key}
        response = self._request(*route.split(), headers=headers, json=body or None)
        assert response.status_code == status, response.text
        return response.json() if response.content else None

    def register(self, name: str) -> Visitor:
        user = {"username": name, "email": f"{name}@example.org", "password": f"{name} secret"}
        return Visitor(self._request, self("POST /users", 201, user=user)["user"]["token"])

    def publish(self, title: str, *tags: str, key: str = "") -> str:
        article = {"title": title, "description": "about", "body": "text", "tagList": tags}
        return self("POST /articles", 201, key, article=article)["article"]["slug"]

    def titles(self, suffix: str = "") -> tuple[str, int]:
        page = self(f"GET /articles{suffix}")
        return "".join(each["title"] for each in page["articles"]), page["articlesCount"]


@pytest.fixture
def guest(tmp_path, monkeypatch) -> Iterator[Visitor]:
    for module in ("fastapi", "httpx"):
        pytest.importorskip(module, reason=f"{module} is in the extra dev, and not installed")
    url = f"tcp://127.0.0.1:{free_base_port(1)}"
    monkeypatch.syspath_prepend(EXAMPLES / "conduit")
    monkeypatch.setenv("CONDUIT_SECRET", "for this test")
    monkeypatch.setenv("PAXOS_DATA", str(tmp_path / "data"))
    monkeypatch.setenv("PAXOS_URL", url)
    monkeypatch.setenv("PAXOS_PEERS", url)
    with fastapi_served("conduit/api") as request:
        yield Visitor(request)


def test_api_without_a_secret_does_not_start(monkeypatch) -> None:
    pytest.importorskip("fastapi", reason="fastapi is in the extra dev, and not installed")
    monkeypatch.syspath_prepend(EXAMPLES / "conduit")
    monkeypatch.setenv("CONDUIT_SECRET", "")
    with pytest.raises(SystemExit, match="CONDUIT_SECRET"):
        load("conduit/api")


def test_accounts_have_unique_names_and_need_their_password_or_token(guest: Visitor) -> None:
    ann, bob = guest.register("ann"), guest.register("bob")
    for name, email in ("ann", "new@example.org"), ("new", "ann@example.org"):
        guest("POST /users", 422, user={"username": name, "email": email, "password": "x"})
        bob("PUT /user", 422, user={"username": name, "email": email})
    assert bob("GET /user")["user"]["username"] == "bob"
    ann("PUT /user", user={"username": "anna", "bio": "hello", "password": "changed"})
    guest("GET /profiles/ann", 404)
    assert guest("GET /profiles/anna")["profile"]["bio"] == "hello"

    login = {"email": "ann@example.org", "password": "changed"}
    assert guest("POST /users/login", user=login)["user"]["token"] == ann.token
    guest("POST /users/login", 401, user=login | {"password": "ann secret"})
    guest("POST /users/login", 401, user=login | {"email": "nobody@example.org"})
    guest("GET /user", 401)
    bob.token = f"{ann.token.partition('.')[0]}.{bob.token.partition('.')[2]}"
    bob("GET /user", 401)


def test_lists_are_filtered_counted_and_paged_newest_first(guest: Visitor) -> None:
    ann, bob, eve = map(guest.register, ("ann", "bob", "eve"))
    a, b = ann.publish("A", "x", "y"), bob.publish("B", "y", "y")
    assert ann.publish("C", "y", key="once") == ann.publish("C", "y", key="once")
    eve.publish("D", key="once")
    for slug in (a, b):
        assert eve(f"POST /articles/{slug}/favorite")["article"]["favoritesCount"] == 1
    assert guest.titles() == ("DCBA", 4)
    assert guest.titles("?limit=2&offset=1") == ("CB", 4)
    assert guest.titles("?offset=9") == ("", 4)
    assert guest.titles("?tag=y") == ("CBA", 3)
    assert guest.titles("?author=ann") == ("CA", 2)
    assert guest.titles("?author=nobody") == guest.titles("?tag=z") == ("", 0)
    assert guest.titles("?favorited=eve") == ("BA", 2)
    assert guest.titles("?tag=y&author=ann&offset=1") == ("A", 2)
    assert guest.titles("?tag=y&author=ann&favorited=eve") == ("A", 1)
    assert guest("GET /tags") == {"tags": ["y", "x"]}

    for name in ("ann", "bob"):
        assert eve(f"POST /profiles/{name}/follow")["profile"]["following"]
    assert eve.titles("/feed") == ("CBA", 3)
    assert eve.titles("/feed?limit=1&offset=1") == ("B", 3)
    eve("DELETE /profiles/ann/follow")
    eve(f"DELETE /articles/{a}/favorite")
    assert eve.titles("/feed") == eve.titles("?favorited=eve") == ("B", 1)


def test_only_the_author_changes_an_article_or_a_comment(guest: Visitor) -> None:
    ann, bob = guest.register("ann"), guest.register("bob")
    path = f"/articles/{ann.publish('Hello, world')}"
    bob(f"PUT {path}", 403, article={"body": "spam"})
    bob(f"DELETE {path}", 403)
    ann(f"PUT {path}", article={"body": "edited"})
    assert guest(f"GET {path}")["article"]["body"] == "edited"
    comment = bob(f"POST {path}/comments", comment={"body": "nice"})["comment"]
    assert guest(f"GET {path}/comments") == {"comments": [comment]}
    ann(f"DELETE {path}/comments/{comment['id']}", 403)
    bob(f"DELETE {path}/comments/{comment['id']}", 204)
    bob(f"DELETE {path}/comments/{comment['id']}", 404)
    ann(f"DELETE {path}", 204)
    guest(f"GET {path}", 404)


def test_deleted_user_leaves_no_article_comment_favorite_or_follower(guest: Visitor) -> None:
    ann, bob = guest.register("ann"), guest.register("bob")
    kept, deleted = ann.publish("A"), bob.publish("B", "x")
    for user, slug in (bob, kept), (bob, kept), (ann, kept), (bob, deleted):
        user(f"POST /articles/{slug}/favorite")
        user(f"POST /articles/{slug}/comments", comment={"body": "nice"})
    ann("POST /profiles/bob/follow")
    assert bob("DELETE /user") == {"articlesDeleted": 1}
    assert guest.titles() == ("A", 1)
    assert guest(f"GET /articles/{kept}")["article"]["favoritesCount"] == 1
    assert len(guest(f"GET /articles/{kept}/comments")["comments"]) == 1
    assert guest("GET /tags") == {"tags": []}
    guest.register("bob").publish("C")
    assert ann.titles("/feed") == ("", 0)


def test_export_prints_the_articles_of_the_running_cluster(guest: Visitor) -> None:
    def export(*tag: str) -> list[Any]:
        command = [sys.executable, "-W", "error", EXAMPLES / "conduit/export.py", *tag]
        return [json.loads(line) for line in subprocess.check_output(command).splitlines()]

    ann = guest.register("ann")
    ann.publish("A", "x")
    ann.publish("B")
    assert [(each["title"], each["author"]["username"]) for each in export()] == [
        ("A", "ann"),
        ("B", "ann"),
    ]
    assert [each["title"] for each in export("x")] == ["A"]
