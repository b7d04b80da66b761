"""The processes of ``benchmarks.conduit``. Each prints its results as lines of JSON.

``python -m benchmarks.workers.conduit ROLE ARTICLES SNAPSHOT``, where the role is one of:

- ``seed`` writes the snapshot.
- ``restore`` restores it without indexes.
- ``serve`` restores it with indexes and fills SQLite. It then measures the system that each line of
  its input names.
"""

from __future__ import annotations

import gc
import json
import os
import random
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from statistics import median
from typing import Any

import msgpack

import paxos
from benchmarks.peers.figures import OURS, SQLITE
from benchmarks.restarts.machines import Seed, unindexed
from benchmarks.support import conduit_data as data
from benchmarks.support.conduit_sqlite import Sqlite
from benchmarks.support.machine import rss_mib
from examples.conduit import conduit
from paxos import typed
from paxos.service import GC_THRESHOLDS
from statemachines.typed.codec.serialization import from_bytes
from statemachines.typed.requests.base import Encoding, encode

REQUESTS = 20
"""The requests of each kind in one turn."""
USERS_DELETED = 2  # per turn, so that even the smallest blog stays nearly the same
TAG = "tag5"  # of one article in 18


@dataclass(frozen=True)
class Search(typed.Query[conduit.Conduit, int]):
    text: str

    def answer(self, db: conduit.Conduit) -> int:
        return sum(self.text in each.body for each in db.articles.values())


class Ours:
    """The benchmark's requests, from their encoding, as a client sends it, to the result."""

    def __init__(self, articles: int) -> None:
        self.machine = typed.Machine(conduit.Conduit, *conduit.COMMANDS, *conduit.QUERIES, Search)
        self._now = data.START + timedelta(seconds=articles)

    def _read(self, query: typed.Query[conduit.Conduit, Any]) -> bytes:
        return self.machine.query(encode(query, Encoding.EXACT))

    def _submit(self, command: typed.Command[conduit.Conduit, Any]) -> bytes:
        at = paxos.Stamp(1, 0, int(self._now.timestamp() * 1e6))
        return self.machine.apply(encode(command, Encoding.EXACT), at)

    def get(self, viewer: int, slug: str) -> bytes:
        return self._read(conduit.GetArticle(viewer, slug))

    def newest(self, viewer: int, offset: int) -> bytes:
        return self._read(conduit.ListArticles(viewer, offset=offset))

    def by_tag(self, viewer: int, tag: str) -> bytes:
        return self._read(conduit.ListArticles(viewer, tag=tag))

    def by_author(self, viewer: int, name: str) -> bytes:
        return self._read(conduit.ListArticles(viewer, author=name))

    def feed(self, viewer: int) -> bytes:
        return self._read(conduit.Feed(viewer))

    def popular_tags(self) -> bytes:
        return self._read(conduit.PopularTags())

    def search(self, text: str) -> bytes:
        return self._read(Search(text))

    def publish(self, author: int, slug: str, body: str, tags: list[str]) -> bytes:
        return self._submit(conduit.Publish(author, "New", "about", body, tags))  # picks that slug

    def delete_article(self, author: int, slug: str) -> None:
        self._submit(conduit.DeleteArticle(author, slug))

    def delete_user(self, user: int) -> None:
        self._submit(conduit.DeleteUser(user))


def cpu_ms(function: Callable[..., object], calls: Iterable[tuple[Any, ...]]) -> float:
    """Return the median CPU time of calling a function with each tuple of arguments."""
    times = []
    for arguments in calls:
        began = time.process_time()
        function(*arguments)
        times.append(time.process_time() - began)
    return median(times) * 1e3


def turns(system: Ours | Sqlite, articles: int) -> Iterator[dict[str, float]]:
    """Yield the results of one turn after another. Every system gets the same requests."""
    rng, users = random.Random(1), data.user_count(articles)
    last_id, remaining, last_user = users + articles, articles, users
    while True:
        # Deletions start from the other end of the users.
        ids = [rng.randint(1, users // 2) for _ in range(REQUESTS)]
        own_slugs = [
            data.slug(each - 1 + users * rng.randrange(data.ARTICLES_PER_USER)) for each in ids
        ]
        new = [(each, f"new-{last_id + number}") for number, each in enumerate(ids, 1)]
        deleted = [(last_user - number,) for number in range(USERS_DELETED)]
        yield {
            "get an article, ms": cpu_ms(system.get, zip(reversed(ids), own_slugs, strict=True)),
            "first page, ms": cpu_ms(system.newest, [(each, 0) for each in ids]),
            "last page, ms": cpu_ms(system.newest, [(each, remaining - 20) for each in ids]),
            "page by tag, ms": cpu_ms(system.by_tag, [(each, TAG) for each in ids]),
            "page by author, ms": cpu_ms(system.by_author, [(1, f"user{each}") for each in ids]),
            "feed, ms": cpu_ms(system.feed, [(each,) for each in ids]),
            "popular tags, ms": cpu_ms(system.popular_tags, [()] * 3),
            "publish, ms": cpu_ms(system.publish, [(*n, "x" * 100, ["tag0", TAG]) for n in new]),
            "delete an article, ms": cpu_ms(system.delete_article, new),
            "delete a user, ms": cpu_ms(system.delete_user, deleted),
        }
        last_id, last_user = last_id + REQUESTS, last_user - USERS_DELETED
        remaining -= USERS_DELETED * data.ARTICLES_PER_USER


def check_same_pages(ours: Ours, sqlite: Sqlite, articles: int) -> None:
    """Check that both systems return the same articles and totals."""
    for name, *arguments in (
        *(("newest", 1, 0), ("newest", 1, articles - 20), ("feed", 1)),
        *(("by_tag", 1, TAG), ("by_author", 1, "user2")),
    ):
        page = from_bytes(getattr(ours, name)(*arguments))
        rows, total = getattr(sqlite, name)(*arguments)
        found = [each["slug"] for each in page["items"]], page["total"]
        assert rows and found == ([row[0] for row in rows], total), name


def seed(articles: int, snapshot: Path) -> None:
    machine = unindexed()
    for first in range(0, articles, data.BATCH):
        machine.apply(typed.request_bytes(Seed(first, articles)), paxos.Stamp(1, 0, 0))
    with snapshot.open("wb") as file:
        file.writelines(map(msgpack.packb, machine.snapshot()))


def restore(machine: typed.Machine[Any], snapshot: Path, label: str = "") -> dict[str, float]:
    """Restore a snapshot, and return the CPU time and the growth of the resident memory."""
    before, began = rss_mib(os.getpid()), time.process_time()
    with snapshot.open("rb") as file:
        machine.restore(msgpack.Unpacker(file))
    return {
        f"restore{label}, s": time.process_time() - began,
        f"memory{label}, MiB": rss_mib(os.getpid()) - before,
    }


def scan(system: Ours | Sqlite, articles: int) -> dict[str, float]:
    calls = [("000000007 ",)] * (1 if articles > 10_000 else 9)
    return {"scan, µs per article": cpu_ms(system.search, calls) * 1e3 / articles}


def serve(articles: int, snapshot: Path) -> None:
    ours = Ours(articles)
    restored = restore(ours.machine, snapshot)
    sqlite = Sqlite(articles)
    check_same_pages(ours, sqlite, articles)
    gc.freeze()
    report(
        {
            OURS: scan(ours, articles) | restored,
            SQLITE: scan(sqlite, articles) | {"memory, MiB": sqlite.mib()},
        }
    )
    systems = {OURS: turns(ours, articles), SQLITE: turns(sqlite, articles)}
    for line in sys.stdin:
        report(next(systems[line.strip()]))


def report(results: object) -> None:
    print(json.dumps(results), flush=True)


def main(role: str, articles: int, snapshot: Path) -> None:
    gc.freeze()  # with these thresholds, as in ``paxos serve``
    gc.set_threshold(*GC_THRESHOLDS)
    if role == "seed":
        seed(articles, snapshot)
        report({})
    elif role == "restore":
        report(restore(unindexed(), snapshot, " without indexes"))
    else:
        serve(articles, snapshot)


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), Path(sys.argv[3]))
