"""The versions of the blog that the nodes run."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

import paxos
from benchmarks.support import conduit_data as data
from examples.conduit import conduit
from examples.conduit.conduit import Article, Conduit
from paxos import typed

MIGRATED = " (migrated)"


@dataclass
class Unindexed(typed.State):
    """The fields of ``Conduit``, so that the indexes can be deployed without a version."""

    users: dict[int, conduit.User] = field(default_factory=dict)
    articles: dict[str, Article] = field(default_factory=dict)
    last_id: int = 0


@dataclass(frozen=True)
class Seed(typed.Command[typed.State, None]):
    """Generates its articles, which saves encoding and decoding them as a request."""

    first: int
    articles: int

    def apply(self, db: Conduit, at: paxos.Stamp) -> None:
        if not self.first:
            db.users = {each.id: each for each in data.users(self.articles)}
            db.last_id = len(db.users) + self.articles
        db.articles.update((each.slug, each) for each in data.batch(self.first, self.articles))


@dataclass(frozen=True)
class Tag(typed.Command[Conduit, int]):
    """Changes an article during the migration, and returns the version in force."""

    number: int

    def apply(self, db: Conduit, at: paxos.Stamp) -> int:
        db.articles[data.slug(self.number)].tags.append("concurrent")
        return at.version


@dataclass(frozen=True)
class Audit(typed.Query[Conduit, tuple[int, int, int]]):
    """Counts the migrated articles, and checks the concurrent changes and their index."""

    changes: int

    def answer(self, db: Conduit) -> tuple[int, int, int]:
        changed = (db.articles[data.slug(number)] for number in range(self.changes))
        kept = sum("concurrent" in a.tags and a.title.count(MIGRATED) == 1 for a in changed)
        return db.by_tag.count("migrated"), db.by_tag.count("concurrent"), kept


def upgrade(article: Article) -> Article:
    return replace(article, title=article.title + MIGRATED, tags=[*article.tags, "migrated"])


def migrate(db: Conduit, at: paxos.Stamp) -> None:
    db.articles = typed.convert_each(db.articles, upgrade)


REQUESTS = (Seed, Tag, Audit, conduit.SetFavorite)


def unindexed() -> typed.Machine[Unindexed]:
    return typed.Machine(Unindexed, Seed, check_determinism=False)


def indexed() -> typed.Machine[Conduit]:
    return typed.Machine(Conduit, *REQUESTS, check_determinism=False)


def migrated() -> typed.Machine[Conduit]:
    return typed.Machine(Conduit, *REQUESTS, version=2, migrate=migrate, check_determinism=False)
