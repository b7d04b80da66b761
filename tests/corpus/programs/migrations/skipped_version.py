"""Version 3 opens the data of version 1, as after the restore of an old backup."""

from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class OldApp(typed.State):
    notes: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class OldSave(typed.Command[OldApp, int], name="Save"):
    note: str

    def apply(self, state, at):
        state.notes.append(self.note)
        return len(state.notes)


machines = {"app": lambda: typed.Machine(OldApp, OldSave)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    app.submit(OldSave("b"))


@dataclass
class App(typed.State):
    notes: list[str] = field(default_factory=list)
    limit: int | None = None


@dataclass(frozen=True)
class Save(typed.Command[App, int]):
    note: str

    def apply(self, state, at):
        state.notes = [*state.notes, self.note][: state.limit]
        return len(state.notes)


machines = {
    "app": lambda: typed.Machine(
        App, Save, version=3, migrate={3: lambda state, at: state.notes.sort()}
    )
}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Save("a")))

# Wrong in: 0.10.0
# Output:
# 2
