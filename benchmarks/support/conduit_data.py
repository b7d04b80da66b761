"""Synthetic users and articles for the Conduit example, the same on every call.

There is one user per ten articles, who follows 20 others. An article has a body of 100 characters,
up to three of 200 tags, three favorites and one comment.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

from examples.conduit.conduit import Article, Comment, User

START = datetime(2026, 1, 1, tzinfo=UTC)
ARTICLES_PER_USER = 10
FOLLOWED, FAVORITES, TAGS = 20, 3, 200
BATCH = 1_000


def user_count(articles: int) -> int:
    return articles // ARTICLES_PER_USER


def slug(number: int) -> str:
    return f"article-{number}"


def author_id(number: int, articles: int) -> int:
    return number % user_count(articles) + 1


def users(articles: int) -> Iterator[User]:
    """Yield the users of a blog with that many articles. Their IDs start at 1."""
    rng, ids = random.Random(1), range(1, user_count(articles) + 1)
    for each in ids:
        following = set(rng.sample(ids, FOLLOWED))
        yield User(each, f"user{each}", f"user{each}@example.org", "0" * 161, following=following)


def batch(first: int, articles: int) -> Iterator[Article]:
    """Yield the next ``BATCH`` articles, oldest first."""
    rng, ids = random.Random(first), range(1, user_count(articles) + 1)
    for number in range(first, min(first + BATCH, articles)):
        when = START + timedelta(seconds=number)
        commenter, *fans = rng.choices(ids, k=1 + FAVORITES)
        tags = sorted({f"tag{int(TAGS * rng.random() ** 3)}" for _ in range(3)})  # a few are common
        yield Article(
            *(slug(number), f"Title {number}", "about", f"{number:09} " * 10, tags),
            *(author_id(number, articles), when, when, set(fans)),
            [Comment(len(ids) + number + 1, commenter, "nice " * 10, when)],
        )
