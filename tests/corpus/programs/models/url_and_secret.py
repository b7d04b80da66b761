"""A Pydantic model has a URL and a secret."""

from dataclasses import dataclass, field

import pydantic

import paxos
from paxos import typed


class Hook(pydantic.BaseModel):
    url: pydantic.HttpUrl
    token: pydantic.SecretStr


@dataclass
class App(typed.State):
    hooks: list[Hook] = field(default_factory=list)


@dataclass(frozen=True)
class Add(typed.Command[App, str]):
    hook: Hook

    def apply(self, state, at):
        state.hooks.append(self.hook)
        return f"{self.hook.url.host} {len(self.hook.token.get_secret_value())}"


machines = {"app": lambda: typed.Machine(App, Add)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Add(Hook(url="https://example.org/a", token="abc"))))

# Wrong in: 0.8.0
# Output:
# example.org 3
