"""A context manager of the state writes an audit trail."""

import contextlib
from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    trail: list[str] = field(default_factory=list)

    @contextlib.contextmanager
    def audited(self):
        self.trail.append("begin")
        try:
            yield
        finally:
            self.trail.append("end")


@dataclass(frozen=True)
class Work(typed.Command[App, list[str]]):
    def apply(self, state, at):
        with contextlib.suppress(ValueError), state.audited():
            state.trail.remove("absent")
        return list(state.trail)


machines = {"app": lambda: typed.Machine(App, Work)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Work()))

# Output:
# ['begin', 'end']
