"""A default list is wrapped in a record and changed there."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class Team:
    members: list[str]


FOUNDERS = ["root"]


@dataclass
class App(typed.State):
    teams: dict[str, list[str]] = field(default_factory=dict)


@dataclass(frozen=True)
class Join(typed.Command[App, list[str]]):
    team: str
    names: list[str]

    def apply(self, state, at):
        team = Team(state.teams.get(self.team, FOUNDERS))
        team.members.extend(self.names)
        if len(team.members) > 2:
            raise paxos.CommandFailed("full")
        state.teams[self.team] = team.members
        return team.members


machines = {"app": lambda: typed.Machine(App, Join)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    try:
        app.submit(Join("red", ["ann", "bob"]))
    except paxos.CommandFailed as error:
        print(error)
    print(app.submit(Join("blue", ["eve"])))

# Wrong in: 0.8.0 0.10.0
# Output:
# full
# ['root', 'eve']
