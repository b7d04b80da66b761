"""A command parses text with ``csv``, ``io`` and ``re``."""

import csv
import io
import re
from dataclasses import dataclass, field

import paxos
from paxos import typed

NOT_DIGIT = re.compile(r"\D")


@dataclass
class App(typed.State):
    phones: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Import(typed.Command[App, dict[str, str]]):
    text: str

    def apply(self, state, at):
        for name, phone in csv.reader(io.StringIO(self.text)):
            state.phones[name] = NOT_DIGIT.sub("", phone)
        return dict(state.phones)


machines = {"app": lambda: typed.Machine(App, Import)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Import('ann,"555, 01"')))

# Output:
# {'ann': '55501'}
