"""Starts a node on a data directory and prints its tenants. It runs with any release."""

import sys
from dataclasses import dataclass, field

import paxos
from paxos import typed


@dataclass
class Tenants(typed.State):
    blocked: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Block(typed.Command[Tenants, list[str]]):
    tenant: str

    def apply(self, state: Tenants, at: paxos.Stamp) -> list[str]:
        state.blocked[self.tenant] = "spam"
        return list(state.blocked)


def machine(**options):
    return typed.Machine(Tenants, Block, **options)


def open_node(data, url, machine=machine):
    return paxos.blocking.open_node(data=data, url=url, peers=[url], machines={"tenants": machine})


if __name__ == "__main__":
    data, url, tenant = sys.argv[1:]
    with open_node(data, url) as node:
        print(*typed.BlockingClient(node.client, "tenants").submit(Block(tenant)), flush=True)
        sys.stdin.read()
