"""A program whose commands report errors to Sentry, which exports to memory.

``python reporting_shop.py SCENARIO DIRECTORY PORT`` prints the events of each step as JSON.
"""

import json
import logging
import os
import sys
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

import sentry_sdk
from sentry_sdk.integrations.logging import LoggingIntegration
from sentry_sdk.transport import Transport

import paxos
from paxos import typed
from paxos.cluster import bootstrap_cluster

EVENTS = []
log = paxos.CommandLogger(logging.getLogger("shop"))


class MemoryTransport(Transport):
    def capture_envelope(self, envelope):
        event = envelope.get_event()
        if event:
            types = [each["type"] for each in event.get("exception", {}).get("values", ())]
            EVENTS.append(" ".join([event["logger"], *types]))


@dataclass
class Shop(typed.State):
    orders: int = 0


@dataclass(frozen=True)
class Order(typed.Command[Shop, None]):
    count: int

    def apply(self, shop, at):
        shop.orders += 1
        try:
            log.debug("%d cents each", 950 / self.count)
        except ZeroDivisionError:
            log.exception("an empty order")


@dataclass(frozen=True)
class Crash(typed.Command[Shop, None]):
    def apply(self, shop, at):
        raise KeyError("tea")


@dataclass(frozen=True)
class Orders(typed.Query[Shop, int]):
    def answer(self, shop):
        return shop.orders


MACHINES = {"shop": lambda: typed.Machine(Shop, Order, Crash, Orders)}


def make_errors(client):
    shop = typed.BlockingClient(client, "shop")
    shop.submit(Order(0))
    with suppress(paxos.CommandCrashed):
        shop.submit(Crash())


def report(*clients):
    orders = {typed.BlockingClient(each, "shop").read(Orders()) for each in clients}
    print(json.dumps([*orders, sorted(EVENTS)]), flush=True)
    EVENTS.clear()


def restart(directory, port):
    """Die right after the errors, before the log says that their slots are decided."""
    url = f"tcp://127.0.0.1:{port}"
    node = paxos.blocking.open_node(data=directory, url=url, machines=MACHINES)
    report(node.client)
    make_errors(node.client)
    report(node.client)
    os._exit(0)


def cluster(directory, port):
    """Make errors on two of three nodes, let the third catch up, and restart all."""
    bootstrap_cluster(directory, replicas=3, base_port=port, machines={"shop": ""})

    def start(stack, *ids):
        path = directory / "cluster.toml"
        nodes = [paxos.blocking.open_node(path, each, machines=MACHINES) for each in ids]
        return [stack.enter_context(each).client for each in nodes]

    with ExitStack() as stack:
        clients = start(stack, 1, 2)
        make_errors(clients[0])
        report(*clients)
        report(*start(stack, 3))
    with ExitStack() as stack:
        report(*start(stack, 3, 2, 1))


def local(_directory, _port):
    with paxos.blocking.open_local(MACHINES) as client:
        make_errors(client)
        report(client)


if __name__ == "__main__":
    # Without the default integrations, no duplicate is removed before it is counted.
    sentry_sdk.init(
        "http://key@127.0.0.1/1",
        transport=MemoryTransport(),
        default_integrations=False,
        integrations=[LoggingIntegration(event_level=logging.ERROR)],
    )
    logging.basicConfig(level=logging.WARNING)
    globals()[sys.argv[1]](Path(sys.argv[2]), int(sys.argv[3]))
