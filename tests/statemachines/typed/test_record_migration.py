"""``convert_each`` gives the state of a comprehension, whatever commands do after the rehearsal."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from decimal import Decimal

import pytest
from hypothesis import given
from hypothesis import strategies as st

import paxos
from paxos import typed
from paxos.core.state_machine import Stamp
from paxos.testing.processes import free_base_port
from statemachines.typed.interface import own_schema
from statemachines.typed.values.encoding import from_bytes
from tests.waiting import wait_until

CONVERTED = []


@dataclass
class Post:
    title: str
    tags: list[str] = field(default_factory=list)


@dataclass
class Blog(typed.State):
    posts: dict[int, Post] = field(default_factory=dict)
    likes: typed.SortedMap[int, int] = field(default_factory=typed.SortedMap)
    copies: dict[int, int] = field(default_factory=dict)
    titles: dict[str, Post] = field(default_factory=dict)
    by_tag = typed.Index("posts", "tags")
    by_title = typed.Index("posts", "title")


@dataclass(frozen=True)
class Edit(typed.Command[Blog, None]):
    action: str
    key: int

    def apply(self, blog, at):
        key = self.key
        if self.action == "put":
            blog.posts[key], blog.likes[key] = Post(f"t{at.slot % 3}", ["a"]), at.slot % 2
        elif key in blog.posts and self.action == "tag":
            blog.posts[key].tags.append("b")
        elif key in blog.posts:
            post, likes = blog.posts.pop(key), blog.likes.pop(key)
            if self.action == "move to the end":
                blog.posts[key], blog.likes[key] = post, likes


@dataclass(frozen=True)
class Lookups(typed.Query[Blog, list[list[int]]]):
    def answer(self, blog):
        by_tag = [list(blog.by_tag.find_keys(tag)) for tag in ("a", "b", "new")]
        return [*by_tag, list(blog.by_title.find_keys()), list(blog.likes), list(blog.copies)]


def upgrade(post):
    CONVERTED.append(post.title)
    post.tags.append("new")
    return replace(post, title=post.title + "!")


def double(number):
    return 2 * number


def comprehension(items, function):
    return {key: function(value) for key, value in items.items()}


def new_state(convert):
    def migrate(old, at):
        return Blog(convert(old.posts, upgrade), copies=convert(old.likes, double))

    return migrate


def in_place(convert):
    def migrate(blog, at):
        blog.posts.pop(0, None)
        blog.posts[9] = Post("added")
        for key in blog.posts.keys() & {1}:
            blog.posts[key].title = "edited"
        blog.posts = convert(blog.posts, upgrade)
        blog.copies = convert(blog.likes, double)

    return migrate


class Replica:
    def __init__(self, migrate, *classes):
        classes = classes or (Blog, Edit, Lookups)
        self.machine = typed.Machine(*classes, version=2, migrate=migrate, check_determinism=False)
        self.machine.adopt(1, own_schema(self.machine, 1))
        self.slot = 0

    def stamp(self):
        self.slot += 1
        return Stamp(self.slot, 0, 0)

    def apply(self, edits):
        for edit in edits:
            self.machine.apply(typed.request_bytes(Edit(*edit)), self.stamp())

    def rehearse(self):
        return b"".join(self.machine._copy_for_rehearsal()().rehearse(2, Stamp(1, 0, 0)))

    def switch(self):
        installs = []
        list(self.machine._rehearse_and_keep(2, Stamp(1, 0, 0), installs.append))
        installs[0]()
        self.machine.adopt(2, own_schema(self.machine, 2))

    def observe(self):
        lookups = from_bytes(self.machine.query(typed.request_bytes(Lookups())))
        return b"".join(self.machine.snapshot()), lookups, self.machine._paxos_take_effect()


EDITS = st.lists(
    st.tuples(
        st.sampled_from(["put", "put", "tag", "delete", "move to the end"]), st.integers(0, 5)
    )
)


@pytest.mark.parametrize("style", [new_state, in_place])
@given(before=EDITS, between=EDITS, later=EDITS, after=EDITS)
def test_result_is_that_of_a_comprehension(style, before, between, later, after):
    CONVERTED.clear()  # every new machine scans it, so thousands of examples would take hours
    rehearsed, replaying, plain = (
        Replica(style(each)) for each in (typed.convert_each, typed.convert_each, comprehension)
    )
    for edits in (before, between):  # a member's restart repeats the full rehearsal
        for replica in (rehearsed, replaying, plain):
            replica.apply(edits)
        assert rehearsed.rehearse() == plain.rehearse()
    observed = []
    for replica in (rehearsed, replaying, plain):
        replica.apply(later)
        replica.switch()
        at_switch = replica.observe()
        replica.apply([("put", key) for _, key in after])
        observed.append((at_switch, replica.observe()))
    assert observed[0] == observed[1] == observed[2]


def test_switch_converts_only_the_changed_records_and_frees_the_results():
    replica = Replica(new_state(typed.convert_each))
    replica.apply([("put", key) for key in range(50)])
    replica.rehearse()
    replica.apply([("tag", 1), ("put", 70), ("delete", 2)])
    CONVERTED.clear()
    replica.switch()
    assert len(CONVERTED) == 2
    assert not replica.machine._conversions.results


@dataclass
class Prices(typed.State):
    posts: dict[Decimal, Post] = field(default_factory=dict)
    by_title = typed.Index("posts", "title")


@dataclass(frozen=True)
class Replace(typed.Command[Prices, list[str]]):
    key: str

    def apply(self, prices, at):
        found = list(map(str, prices.by_title.find_keys()))
        prices.posts[Decimal(self.key)] = prices.posts.pop(Decimal(self.key), Post("a"))
        return found


def test_index_follows_a_key_that_is_replaced_by_an_equal_one():
    def migrate(prices, at):
        prices.posts = typed.convert_each(prices.posts, upgrade)

    def put(key):
        return from_bytes(replica.machine.apply(typed.request_bytes(Replace(key)), replica.stamp()))

    replica = Replica(migrate, Prices, Replace)
    put("1.0")
    replica.rehearse()
    put("1.00")
    replica.switch()
    assert [list(put("1")), list(put("1"))] == [["1.00"], ["1"]]


def test_plain_dictionary_is_converted_at_once():
    assert new_state(typed.convert_each)(Blog({1: Post("a")}), None).posts == {
        1: Post("a!", ["new"])
    }


def read_result(blog, at):
    typed.convert_each(blog.posts, upgrade)[1]


def discard_result(blog, at):
    typed.convert_each(blog.posts, upgrade)


def use_state(blog, at):
    blog.posts = typed.convert_each(blog.posts, lambda post: Post(str(len(blog.likes))))


def hide_state_in_a_default(blog, at):
    blog.posts = typed.convert_each(blog.posts, lambda post, blog=blog: post)


def change_key_type(blog, at):
    blog.titles = typed.convert_each(blog.posts, upgrade)


def return_wrong_type(blog, at):
    blog.posts = typed.convert_each(blog.posts, lambda post: post.title)


@pytest.mark.parametrize(
    ("migrate", "error", "text"),
    [
        (read_result, TypeError, "can only be assigned to a field"),
        (discard_result, typed.StateError, r"does not use the result of convert_each\(Blog.posts"),
        (use_state, TypeError, "use a dictionary comprehension"),
        (hide_state_in_a_default, TypeError, "without default arguments"),
        (change_key_type, typed.StateError, "their type differs"),
        (return_wrong_type, typed.StateError, r"Blog.posts\[1\]"),
    ],
)
def test_misuse_fails_the_rehearsal_and_changes_nothing(migrate, error, text):
    replica = Replica(migrate)
    replica.apply([("put", 1)])
    before = replica.observe()[:2]
    with pytest.raises(error, match=text):
        replica.rehearse()
    assert replica.observe()[:2] == before


@pytest.mark.slow
def test_node_switches_to_a_version_that_converts_each_record(tmp_path):
    def open_node(**versions):
        def machine():
            return typed.Machine(Blog, Edit, Lookups, check_determinism=False, **versions)

        return paxos.blocking.open_node(data=tmp_path, url=url, peers=[], machines={"m": machine})

    url = f"tcp://127.0.0.1:{free_base_port(1)}"
    with open_node() as node:
        typed.BlockingClient(node.client, "m").submit_many(Edit("put", key) for key in (2, 1))
    for _ in range(2):  # the second start loads or replays the switch
        with open_node(version=2, migrate=new_state(typed.convert_each)) as node:
            wait_until(lambda: node.status()["machines"]["m"]["version"] == 2)
            found = typed.BlockingClient(node.client, "m").read(Lookups())
            assert (found[2], found[-1]) == ([1, 2], [1, 2])
