"""A time in a zone of ``dateutil`` is used only as an instant."""

from dataclasses import dataclass
from datetime import UTC, datetime

from dateutil import tz

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    seen: datetime | None = None


@dataclass(frozen=True)
class See(typed.Command[App, int]):
    when: datetime

    def apply(self, state, at):
        state.seen = self.when.astimezone(UTC)
        return state.seen.hour


machines = {"app": lambda: typed.Machine(App, See)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(See(datetime(2024, 7, 1, 12, tzinfo=tz.gettz("Europe/Berlin")))))

# Wrong in: 0.9.0 0.10.0 1.0.0 1.1.0
# Output:
# 10
