"""A blog that finds an author's articles with a scan. ``test_added_index`` gives it an index."""

from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

import paxos
from paxos import typed

START = datetime(2026, 1, 1, tzinfo=UTC)


@dataclass
class Article:
    author: int
    created: datetime
    body: str
    tags: list[str]


@dataclass
class Blog(typed.State):
    articles: dict[int, Article] = field(default_factory=dict)
    revision: int = 0

    def written_by(self, author: int) -> list[int]:
        """Return the IDs of an author's articles, oldest first."""
        return sorted(key for key, each in self.articles.items() if each.author == author)


@dataclass(frozen=True)
class Publish(typed.Command[Blog, None]):
    authors: dict[int, int]
    """The author of each new article, by its ID. A higher ID has a later date."""

    def apply(self, blog: Blog, at: paxos.Stamp) -> None:
        blog.revision += 1
        for key, author in self.authors.items():
            created = START + timedelta(seconds=key)
            blog.articles[key] = Article(author, created, "x" * 100, [f"tag{key % 50}", "all"])


@dataclass(frozen=True)
class Transfer(typed.Command[Blog, None]):
    key: int
    author: int

    def apply(self, blog: Blog, at: paxos.Stamp) -> None:
        blog.revision += 1
        blog.articles[self.key].author = self.author


@dataclass(frozen=True)
class Replace(typed.Command[Blog, int]):
    """Give an article to an author, and then delete that author's oldest one. Return its ID."""

    key: int
    author: int

    def apply(self, blog: Blog, at: paxos.Stamp) -> int:
        blog.revision += 1
        blog.articles[self.key].author = self.author
        oldest = blog.written_by(self.author)[0]
        del blog.articles[oldest]
        return oldest


@dataclass(frozen=True)
class WrittenBy(typed.Query[Blog, tuple[int, list[int]]]):
    author: int

    def answer(self, blog: Blog) -> tuple[int, list[int]]:
        return blog.revision, blog.written_by(self.author)


def machine() -> typed.Machine[Blog]:
    return typed.Machine(Blog, Publish, Transfer, Replace, WrittenBy)
