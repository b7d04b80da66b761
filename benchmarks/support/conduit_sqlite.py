"""The Conduit example on SQLite in memory. It returns rows, and builds no objects from them."""

from __future__ import annotations

import sqlite3
from typing import Any

from benchmarks.support import conduit_data as data

TABLES = """
create table users(id integer primary key, name, email, hash, bio, image);
create table follows(
    follower integer references users on delete cascade,
    followed integer references users on delete cascade,
    primary key(follower, followed)) without rowid;
create table articles(
    id integer primary key, slug, title, description, body,
    author integer references users on delete cascade, created, updated);
create table tags(
    article integer references articles on delete cascade, tag,
    primary key(article, tag)) without rowid;
create table favorites(
    article integer references articles on delete cascade,
    user integer references users on delete cascade,
    primary key(article, user)) without rowid;
create table comments(
    id integer primary key, article integer references articles on delete cascade,
    author integer references users on delete cascade, body, created);
"""
INDEXES = """
create unique index users_by_name on users(name);
create unique index users_by_email on users(email);
create index followers on follows(followed);
create unique index by_slug on articles(slug);
create index by_author on articles(author);
create index by_tag on tags(tag);
create index by_fan on favorites(user);
create index comments_by_article on comments(article);
create index comments_by_author on comments(author);
pragma foreign_keys = on;
"""
VIEW = """
select a.slug, a.title, a.description, a.body, a.created, a.updated, u.name, u.bio, u.image,
    (select group_concat(tag) from tags where article = a.id),
    (select count(*) from favorites where article = a.id),
    exists(select 1 from favorites where article = a.id and user = :viewer),
    exists(select 1 from follows where follower = :viewer and followed = u.id)
from articles a join users u on u.id = a.author
"""

Page = tuple[list[Any], int]


class Sqlite:
    """The benchmark's requests. IDs rise with time, so they also serve as the order by date."""

    def __init__(self, articles: int) -> None:
        self._db = db = sqlite3.connect(":memory:")
        db.executescript(TABLES)
        for user in data.users(articles):
            row = (user.id, user.username, user.email, user.password_hash)
            db.execute("insert into users values(?, ?, ?, ?, null, null)", row)
            db.executemany(
                "insert into follows values(?, ?)", [(user.id, x) for x in user.following]
            )
        for first in range(0, articles, data.BATCH):
            for a in data.batch(first, articles):
                when = a.created_at.isoformat()
                id_ = self._insert(a.slug, a.title, a.body, a.author_id, when, a.tags)
                db.executemany(
                    "insert into favorites values(?, ?)", [(id_, x) for x in a.favorited_by]
                )
                comments = [(c.id, id_, c.author_id, c.body, when) for c in a.comments]
                db.executemany("insert into comments values(?, ?, ?, ?, ?)", comments)
        db.executescript(INDEXES)

    def _insert(
        self, slug: str, title: str, body: str, author: int, when: str, tags: list[str]
    ) -> int | None:
        row = (slug, title, body, author, when, when)
        sql = "insert into articles values(null, ?, ?, 'about', ?, ?, ?, ?)"
        id_ = self._db.execute(sql, row).lastrowid
        self._db.executemany("insert into tags values(?, ?)", [(id_, tag) for tag in tags])
        return id_

    def _rows(self, sql: str, **values: object) -> list[Any]:
        return self._db.execute(sql, values).fetchall()

    def _page(self, ids: str, offset: int = 0, **values: object) -> Page:
        newest = f"select {ids} order by 1 desc limit 20 offset :offset"
        rows = self._rows(
            f"{VIEW} where a.id in ({newest}) order by a.id desc", offset=offset, **values
        )
        return rows, self._rows(f"select count(*) from (select {ids})", **values)[0][0]

    def mib(self) -> float:
        return self._rows("pragma page_count")[0][0] * self._rows("pragma page_size")[0][0] / 2**20

    def get(self, viewer: int, slug: str) -> object:
        return self._rows(f"{VIEW} where slug = :slug", viewer=viewer, slug=slug)

    def newest(self, viewer: int, offset: int) -> Page:
        return self._page("id from articles", offset, viewer=viewer)

    def by_tag(self, viewer: int, tag: str) -> Page:
        return self._page("article from tags where tag = :tag", viewer=viewer, tag=tag)

    def by_author(self, viewer: int, name: str) -> Page:
        ids = "id from articles where author = (select id from users where name = :name)"
        return self._page(ids, viewer=viewer, name=name)

    def feed(self, viewer: int) -> Page:
        authors = "select followed from follows where follower = :viewer"
        return self._page(f"id from articles where author in ({authors})", viewer=viewer)

    def popular_tags(self) -> object:
        return self._rows("select tag from tags group by tag order by count(*) desc limit 20")

    def search(self, text: str) -> object:
        return self._rows("select count(*) from articles where instr(body, :text)", text=text)

    def publish(self, author: int, slug: str, body: str, tags: list[str]) -> object:
        with self._db:
            self._insert(slug, "New", body, author, data.START.isoformat(), tags)
        return self.get(author, slug)

    def delete_article(self, author: int, slug: str) -> None:
        with self._db:
            self._rows("delete from articles where slug = :s and author = :a", s=slug, a=author)

    def delete_user(self, user: int) -> None:
        with self._db:
            self._rows("delete from users where id = :user", user=user)
