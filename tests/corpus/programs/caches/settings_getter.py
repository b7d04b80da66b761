"""Settings come from a cached function, as FastAPI recommends."""

import functools
from dataclasses import dataclass

import pydantic

import paxos
from paxos import typed


class Settings(pydantic.BaseModel):
    prefix: str = "INV"


@functools.lru_cache
def get_settings():
    return Settings()


@dataclass
class App(typed.State):
    last: int = 0


@dataclass(frozen=True)
class Invoice(typed.Command[App, str]):
    def apply(self, state, at):
        state.last += 1
        return f"{get_settings().prefix}-{state.last:04}"


machines = {"app": lambda: typed.Machine(App, Invoice)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Invoice()))

# Output:
# INV-0001
