"""Blobs are stored under their hash and file extension."""

import hashlib
from dataclasses import dataclass, field
from pathlib import Path

import paxos
from paxos import typed


@dataclass
class App(typed.State):
    blobs: dict[str, bytes] = field(default_factory=dict)


@dataclass(frozen=True)
class Upload(typed.Command[App, str]):
    name: str
    data: bytes

    def apply(self, state, at):
        key = hashlib.sha256(self.data).hexdigest()[:8] + Path(self.name).suffix
        state.blobs[key] = self.data
        return key


machines = {"app": lambda: typed.Machine(App, Upload)}
with paxos.blocking.open_node(data="data", machines=machines) as node:
    app = typed.BlockingClient(node.client, "app")
    print(app.submit(Upload("a.txt", b"abc")))

# Output:
# ba7816bf.txt
