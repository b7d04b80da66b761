"""A method of the state changes a frozen record, late in a large import."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass(frozen=True)
class User:
    email: str
    tags: list[str]


@dataclass
class Site(typed.State):
    users: dict[int, User] = field(default_factory=dict)
    by_email = typed.Index("users", "email")

    def rename(self, user, email):
        if not self.by_email.count(email):
            object.__setattr__(user, "email", email)


@dataclass(frozen=True)
class Import(typed.Command[Site, int]):
    def apply(self, site, at):
        for n in range(1100):
            site.users[n] = User(f"u{n}", [])
        site.rename(site.users[0], "ann")
        return site.by_email.count("ann")


machines = {"site": lambda: typed.Machine(Site, Import)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    print(typed.BlockingClient(node.client, "site").submit(Import()))

# Wrong in: 0.8.0
# Output:
# 1
