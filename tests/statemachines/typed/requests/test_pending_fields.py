"""A query cannot read a field that a pending migration has yet to fill."""

from __future__ import annotations

import gc
from dataclasses import asdict, dataclass, field
from typing import Any, NamedTuple

import pydantic
import pytest

from paxos import RequiredPermission, Stamp, typed
from paxos.core.state_machine import RetryLater
from statemachines.typed.codec.serialization import from_bytes


@dataclass
class OldArticle:
    title: str


@dataclass
class OldBlog(typed.State):
    articles: dict[int, OldArticle] = field(default_factory=dict)


def make_article(kind):
    if kind == "pydantic":

        class Model(pydantic.BaseModel):
            title: str
            is_draft: bool = False

        return Model
    if kind == "named tuple":

        class Pair(NamedTuple):
            title: str
            is_draft: bool = False

        return Pair

    @dataclass(frozen=kind == "frozen", slots=kind == "slots")
    class Article:
        title: str
        is_draft: bool = False

    return Article


def before_the_switch(request, kind="mutable", has_migration=True):
    """Return a machine with the code of version 2, which serves version 1."""
    article = make_article(kind)
    annotations = {"articles": dict[int, article], "by_title": dict[str, int]}
    members = {name: field(default_factory=dict) for name in annotations}
    blog = dataclass(type("Blog", (typed.State,), {"__annotations__": annotations, **members}))

    def migrate(state, at):
        state.by_title["[draft] a"] = 1
        state.articles[1] = article(title="[draft] a", is_draft=True)

    old = typed.Machine(OldBlog)
    old.state = OldBlog({1: OldArticle("[draft] a")})
    new = typed.Machine(blog, request, version=2, migrate=migrate if has_migration else None)
    new.adopt(1, old.common_schema(1, [old.describe()], b"", True))
    new.restore(old.snapshot())
    return new


def switch(machine):
    machine.migrate(Stamp(1, 0, 1).at_version(2))
    machine.adopt(2, machine.common_schema(2, [machine.describe()], b"", True))


def query_of(answer, base=typed.Query, **members):
    body = {"answer": answer, **members}
    return dataclass(frozen=True)(
        type("Ask", (base,), {**body, "__orig_bases__": (base[Any, str],)})
    )


def ask(machine, query):
    return from_bytes(machine.query(typed.request_bytes(query())))


def swallow(self, blog):
    try:
        return str(blog.by_title)
    except Exception:  # noqa: BLE001 - as a careless query would
        return "nothing"


@pytest.mark.parametrize(
    ("answer", "name"),
    [
        (lambda self, blog: str(blog.by_title.get("[draft] a")), "by_title"),
        (lambda self, blog: str(getattr(blog, "by_title", None)), "by_title"),
        (lambda self, blog: str(blog.articles[1].is_draft), "is_draft"),
        (lambda self, blog: str(asdict(blog.articles[1])), "is_draft"),
        (lambda self, blog: str(vars(blog.articles[1])), "is_draft"),
        (swallow, "by_title"),
    ],
)
def test_query_that_uses_a_new_field_is_refused_until_the_switch(answer, name):
    machine = before_the_switch(query := query_of(answer))
    with pytest.raises(RetryLater, match=rf"not in force yet: .*\.{name}, .*version: int"):
        ask(machine, query)
    switch(machine)
    assert "True" in ask(machine, query) or "1" in ask(machine, query)


@pytest.mark.parametrize("kind", ["mutable", "frozen", "slots", "named tuple", "pydantic"])
def test_only_the_new_field_of_a_record_is_guarded(kind):
    query = query_of(lambda self, blog: blog.articles[1].title)
    assert ask(before_the_switch(query, kind), query) == "[draft] a"
    query = query_of(lambda self, blog: str(blog.articles[1].is_draft))
    machine = before_the_switch(query, kind)
    with pytest.raises(RetryLater):
        ask(machine, query)
    with pytest.raises(RetryLater):
        ask(machine.copy_for_queries()(), query)
    assert machine.state.articles[1].is_draft is False  # outside a query


@pytest.mark.parametrize("kind", ["mutable", "slots", "pydantic"])
def test_long_query_is_refused_only_if_it_reads_the_new_field_itself(kind):
    def with_many_articles(query):
        machine, old = before_the_switch(query, kind), typed.Machine(OldBlog)
        old.state = OldBlog({number: OldArticle("a") for number in range(500)})
        machine.restore(old.snapshot())
        return machine

    query = query_of(lambda self, blog: str(sum(len(a.title) for a in blog.articles.values())))
    assert ask(with_many_articles(query), query) == "500"
    query = query_of(
        lambda self, blog: (
            str([a for a in blog.articles.values() if not a.title]) + str(blog.articles[1].is_draft)
        )
    )
    with pytest.raises(RetryLater):
        ask(with_many_articles(query), query)


def test_query_that_takes_the_version_is_not_guarded():
    def answer(self, blog, *, version=1):
        return f"{version} {len(blog.by_title)}"

    machine = before_the_switch(query := query_of(answer))
    assert ask(machine, query) == "1 0"
    switch(machine)
    assert ask(machine, query) == "2 1"


def test_field_without_a_migration_shows_the_default_that_it_keeps():
    query = query_of(lambda self, blog: str(blog.articles[1].is_draft))
    assert ask(before_the_switch(query, has_migration=False), query) == "False"


def test_watch_waits_for_the_switch():
    watch = query_of(lambda self, blog: str(len(blog.by_title)), typed.Watch)
    machine, request = before_the_switch(watch), typed.request_bytes(watch())
    assert machine.watch(request) is None
    switch(machine)
    assert from_bytes(machine.watch(request)) == "1"


def test_permissions_that_depend_on_a_new_field_are_not_decided_by_its_default():
    def needs(self, blog):
        yield RequiredPermission("read", "drafts" if blog.articles[1].is_draft else "public")

    query = query_of(lambda self, blog: "", needs=needs)
    with pytest.raises(RetryLater):
        before_the_switch(query).query_needs(typed.request_bytes(query()))


def test_classes_are_restored_after_the_switch():
    machine = before_the_switch(query_of(lambda self, blog: ""))
    article = type(machine.state.articles[1])
    assert "__getattribute__" in vars(article)
    switch(machine)
    gc.collect()
    assert "__getattribute__" not in vars(article)
