"""A bookmark manager whose version 2 removes a field of its records, and changes a default."""

from dataclasses import dataclass, field

from paxos import typed


@dataclass
class Link:
    url: str
    note: str = ""
    is_shared: bool = True
    __removed_fields__ = ("icon",)


@dataclass
class App(typed.State):
    links: dict[int, Link] = field(default_factory=dict)
    visits: dict[str, int] = field(default_factory=dict)
    last_id: int = 0
    by_url = typed.Index("links", "url")


@dataclass(frozen=True)
class Add(typed.Command[App, int]):
    url: str

    def apply(self, app, at):
        app.last_id += 1
        record = Link if at.version >= 2 else LinkV1
        app.links[app.last_id] = record(self.url, note="new")
        if at.version == 1:
            app.links[app.last_id].icon = "moon"
        app.visits[self.url] = 1
        return app.last_id


@dataclass(frozen=True)
class Find(typed.Query[App, list[Link]]):
    url: str

    def answer(self, app):
        return list(app.by_url.find(self.url))


@dataclass
class LinkV1(Link):
    is_shared: bool = False
    icon: str = "star"


@dataclass
class AppV1(App):
    links: dict[int, LinkV1] = field(default_factory=dict)


class FindV1(Find, typed.Query[AppV1, list[LinkV1]], name="Find"):
    pass


def version_1():
    return typed.Machine(AppV1, Add, FindV1)


def drop_icon(old, at):
    return typed.carry_over(old, App, without=["links.icon"])


def version_2(migrate=drop_icon):
    return typed.Machine(App, Add, Find, version=2, previous=version_1(), migrate=migrate)
