"""Upgrade tests check what the new code answers while the old version is in force."""

from __future__ import annotations

from dataclasses import dataclass, field

import pytest

import paxos
from jepsen_like.harness import ClusterTest, ClusterTestWarning, PropertyViolated, properties
from jepsen_like.harness.cluster_warnings import defer_warnings
from jepsen_like.harness.options import Budget, Options
from jepsen_like.harness.runner import run_scenario
from jepsen_like.harness.scenario import Ask, Read, Scenario, Upgrade, Watch
from jepsen_like.harness.subject import MachineUnderTest
from paxos import typed
from paxos.testing.display import make_formatter
from paxos.testing.typed_requests import encode_request
from tests.jepsen_like.harness import releases


@dataclass
class OldPost:
    title: str


@dataclass
class OldBlog(typed.State):
    posts: dict[int, OldPost] = field(default_factory=dict)


@dataclass(frozen=True)
class OldWrite(typed.Command[OldBlog, None], name="Write"):
    id: int
    title: str

    def apply(self, blog, at):
        blog.posts[self.id] = OldPost(self.title)


@dataclass(frozen=True)
class OldFind(typed.Query[OldBlog, int | None], name="Find"):
    title: str

    def answer(self, blog):
        return max(
            (id for id, post in blog.posts.items() if post.title == self.title), default=None
        )


@dataclass(frozen=True)
class OldAwait(typed.Watch[OldBlog, int], name="Await"):
    title: str
    answer = OldFind.answer


@dataclass(frozen=True)
class OldPublished(typed.Query[OldBlog, list[OldPost]], name="Published"):
    def answer(self, blog):
        return [post for post in blog.posts.values() if post.title != "b"]


def old():
    return typed.Machine(OldBlog, OldWrite, OldFind, OldAwait, OldPublished)


@dataclass
class Post:
    title: str
    is_draft: bool = False


@dataclass
class Blog(typed.State):
    posts: dict[int, Post] = field(default_factory=dict)
    by_title: dict[str, int] = field(default_factory=dict)


def migrate(blog, at):
    blog.by_title.clear()
    for id in sorted(blog.posts):
        post = blog.posts[id]
        blog.by_title[post.title], post.is_draft = id, post.title == "b"


@dataclass(frozen=True)
class Write(typed.Command[Blog, None]):
    id: int
    title: str

    def apply(self, blog, at):
        blog.posts[self.id] = Post(self.title)
        if at.version >= 2:
            migrate(blog, at)


@dataclass(frozen=True)
class Find(typed.Query[Blog, int | None]):
    title: str

    def answer(self, blog, *, version: int = 1):
        return blog.by_title.get(self.title) if version >= 2 else OldFind.answer(self, blog)


@dataclass(frozen=True)
class FindWaits(Find, name="Find"):
    def answer(self, blog):
        return blog.by_title.get(self.title)


@dataclass(frozen=True)
class AwaitWaits(typed.Watch[Blog, int], name="Await"):
    title: str
    answer = FindWaits.answer


@dataclass(frozen=True)
class FindIgnoresVersion(Find, name="Find"):
    def answer(self, blog, *, version: int = 1):
        return blog.by_title.get(self.title)


@dataclass(frozen=True)
class AwaitIgnoresVersion(AwaitWaits, name="Await"):
    answer = FindIgnoresVersion.answer


@dataclass(frozen=True)
class FindRejects(Find, name="Find"):
    def answer(self, blog, *, version: int = 1):
        if self.title not in blog.by_title:
            raise paxos.CommandFailed("not found")
        return blog.by_title[self.title]


@dataclass(frozen=True)
class Published(typed.Query[Blog, list[Post]]):
    def answer(self, blog, *, version: int = 1):
        if version < 2:
            return OldPublished.answer(self, blog)
        return [post for post in blog.posts.values() if not post.is_draft]


@dataclass(frozen=True)
class PublishedWaits(Published, name="Published"):
    def answer(self, blog):
        return super().answer(blog, version=2)


@dataclass(frozen=True)
class PublishedShowsDrafts(Published, name="Published"):
    def answer(self, blog, *, version: int = 1):
        return super().answer(blog, version=2)


@dataclass(frozen=True)
class AddedFind(Find):
    pass


@dataclass(frozen=True)
class AddedFindWaits(FindWaits):
    pass


@dataclass(frozen=True)
class AddedFindIgnoresVersion(FindIgnoresVersion):
    pass


@dataclass(frozen=True)
class Version(typed.Query[Blog, int]):
    def answer(self, blog, *, version: int = 1):
        return version


def release(*queries):
    return lambda: typed.Machine(Blog, Write, *queries, version=2, migrate=migrate)


def upgrade(request, *, before_switch=False):
    """Upgrade three nodes. By default, no node gets ``request`` until the switch is over."""
    step = (Watch if isinstance(request, typed.Watch) else Read)(1, encode_request(request))
    writes = [Ask(1, encode_request(Write(id, title))) for id, title in enumerate("ab")]
    last = (step, Upgrade(3)) if before_switch else (Upgrade(3), step)
    scenario = Scenario(3, 1, (*writes, Upgrade(1), Upgrade(2), *last))
    new = release(type(request))
    with properties.use_formatters(None, make_formatter(new, old)):
        return run_scenario(scenario, MachineUnderTest(new, None, True, old))


@pytest.mark.parametrize("request_", [Find("b"), Published(), AddedFind("b"), Version()], ids=repr)
def test_query_that_branches_on_the_version_passes(request_):
    run = upgrade(request_)
    assert (run.text, run.tally.unavailable_queries, run.tally.changed_queries) == ("", set(), {})


@pytest.mark.parametrize("before_switch", [False, True])
@pytest.mark.parametrize(
    ("request_", "name"),
    [
        (FindWaits("b"), "Find"),
        (AwaitWaits("b"), "Await"),
        (PublishedWaits(), "Published"),
        (AddedFindWaits("b"), "AddedFindWaits"),
    ],
)
def test_query_that_waits_for_the_switch_passes_and_is_named(request_, name, before_switch):
    run = upgrade(request_, before_switch=before_switch)
    assert (run.text, run.tally.unavailable_queries) == ("", {name})


@pytest.mark.parametrize(
    ("request_", "text"),
    [
        (FindIgnoresVersion("b"), "with 1, but the new code with None"),
        (AwaitIgnoresVersion("b"), "with 1, but the new code with nothing"),
        (FindRejects("a"), "with 0, but the new code with an error (not found)"),
        (PublishedShowsDrafts(), "Post(title='b', is_draft=False)"),
        (AddedFindIgnoresVersion("b"), "with None just before the migration"),
    ],
)
def test_wrong_answer_before_the_switch_fails(request_, text):
    run = upgrade(request_)
    assert run.promise == properties.QUERIES_AGREE
    assert text in run.text


class EarlyTenths(releases.Tenths):
    def query(self, query):
        return b"%.1f" % (self.total / 10) if query else super().query(query)


def test_hand_written_query_that_assumes_the_migration_fails():
    scenario = Scenario(1, 1, (Ask(1, b"add"), Upgrade(1), Read(1, b"units")))
    run = run_scenario(scenario, MachineUnderTest(EarlyTenths, upgrade_from=releases.Meter))
    assert run.promise == properties.QUERIES_AGREE


@dataclass(frozen=True)
class ChangedFind(OldFind, name="Find"):
    def answer(self, blog):
        return 7


def search(new, examples):
    test = ClusterTest(new, upgrade_from=old, elsewhere=False, nodes_max=3, faults=())
    test.options = Options(seed=1, budget=Budget(examples=examples))
    test.run()


@pytest.mark.slow
def test_changed_query_without_a_new_version_only_warns():
    with pytest.warns(ClusterTestWarning, match="Find of OldBlog has changed"), defer_warnings():
        search(lambda: typed.Machine(OldBlog, OldWrite, ChangedFind), 10)


@pytest.mark.slow
def test_unavailable_queries_are_named_with_the_fix():
    with (
        pytest.warns(ClusterTestWarning, match=r"unavailable.*: Find, Published\..*version: int"),
        defer_warnings(),
    ):
        search(release(FindWaits, PublishedWaits), 15)


@pytest.mark.slow
def test_search_finds_and_shrinks_a_lookup_in_an_empty_index():
    with pytest.raises(PropertyViolated) as found:
        search(release(FindIgnoresVersion), 100)
    assert found.value.run.promise == properties.QUERIES_AGREE
    assert len(found.value.run.scenario.steps) == 3
