"""The application of ``benchmarks.soak``: it uses every feature, and leaves the state as it was.

As a program, it is a client that crashes after it has received a large result.
"""

from __future__ import annotations

import asyncio
import base64
import json
import os
import random
import ssl
import sys
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPSConnection

import paxos
from benchmarks.support.children import HOST, ClusterFailed
from paxos import typed
from paxos.tasks import task
from statemachines.task_log.requests import cancel_command, submit_command, task_spec

KEYS = 100
VALUE_BYTES = 2048
DOCUMENT_BYTES = 16_384
CANCELLED_TASKS = 10
"""They fill the task log's history of changes within half an hour, at little cost."""
TIMEOUT_S = 30.0


@dataclass
class Shelf(typed.State):
    documents: dict[int, bytes] = field(default_factory=dict)


@dataclass(frozen=True)
class Swap(typed.Command[Shelf, bytes]):
    """Replace a document, and return the old one."""

    key: int
    document: bytes

    def apply(self, shelf: Shelf, at: paxos.Stamp) -> bytes:
        old = shelf.documents.get(self.key, b"")
        shelf.documents[self.key] = self.document
        return old


@dataclass(frozen=True)
class Count(typed.Query[Shelf, int]):
    def answer(self, shelf: Shelf) -> int:
        return len(shelf.documents)


def shelf_machine() -> typed.Machine[Shelf]:
    """Return the typed state machine that the nodes run."""
    return typed.Machine(Shelf, Swap, Count)


@task
def double(number: int) -> int:
    """The task that the worker runs."""
    return 2 * number


def new_swap() -> Swap:
    """Return a command with a large result."""
    return Swap(random.randrange(KEYS), os.urandom(DOCUMENT_BYTES))


def use_store(client: paxos.blocking.Client, number: int) -> None:
    """Write, watch and read a key, and create and delete one whose name is never used again."""
    key, config = f"site/{number % KEYS}", client.config
    written = config.put(key, os.urandom(VALUE_BYTES))
    next(config.watch(key, after=written.revision - 1))
    config.get(key)
    config.put(f"scratch/{number}", number)
    config.delete(f"scratch/{number}")
    typed.BlockingClient(client, "shelf").read(Count(), max_age=1.0)


def use_recipes(client: paxos.blocking.Client, number: int) -> None:
    """Use each recipe once. Names that are never used again must leave nothing behind."""
    with client.lock(f"lock-{number}"), client.semaphore("permits", 2):
        client.counter("rounds").add()
    with client.elected("leader", "soak"), client.registry("services").entry({"round": number}):
        client.queue("jobs").put(number)
    with client.queue("jobs").take():
        pass


def use_tasks(client: paxos.blocking.Client, number: int) -> None:
    """Run one task, and submit and cancel others that have no worker."""
    ids = [f"cancelled-{number}-{index}" for index in range(CANCELLED_TASKS)]
    specs = [task_spec(task_id, "unhandled") for task_id in ids]
    client.submit("tasks", submit_command(specs))
    for outcome in client.submit_many("tasks", [cancel_command(task_id) for task_id in ids]):
        if not isinstance(outcome, paxos.Done):
            raise ClusterFailed(f"a task was not cancelled: {outcome}")
    if client.tasks.submit(double, number).result(timeout=TIMEOUT_S) != 2 * number:
        raise ClusterFailed(f"task {number} has a wrong result")


def use_short_lived_clients(urls: list[str], bundle: str, number: int) -> None:
    """Open a blocking or an asyncio client, get a large result, and close the client."""

    async def swap() -> None:
        async with paxos.open_client(urls, tls_cert=bundle, timeout=TIMEOUT_S) as client:
            await typed.Client(client, "shelf").submit(new_swap())

    if number % 2:
        asyncio.run(swap())
    else:
        with paxos.blocking.open_client(urls, tls_cert=bundle, timeout=TIMEOUT_S) as client:
            typed.BlockingClient(client, "shelf").submit(new_swap())


def use_edge(url: str, number: int) -> None:
    """Write through an edge, with a short-lived client."""
    with paxos.blocking.open_client(url, timeout=TIMEOUT_S) as client:
        client.config.put("site/door", number)


def use_gateway(port: int, bundle: str, number: int) -> None:
    """Write a key with etcd's JSON API, on a new connection."""
    context = ssl.create_default_context(cafile=bundle)
    context.load_cert_chain(bundle)
    key, value = (base64.b64encode(each).decode() for each in (b"/etcd/key", b"%d" % number))
    body = json.dumps({"key": key, "value": value})
    _request(HTTPSConnection(HOST, port, timeout=TIMEOUT_S, context=context), "/v3/kv/put", body)


def scrape(port: int) -> None:
    """Read a node's metrics, as Prometheus does."""
    _request(HTTPConnection(HOST, port, timeout=TIMEOUT_S), "/metrics")


def _request(connection: HTTPConnection, path: str, body: str | None = None) -> None:
    try:
        connection.request("GET" if body is None else "POST", path, body)
        response = connection.getresponse()
        text = response.read()
    finally:
        connection.close()
    if response.status != 200:
        raise ClusterFailed(f"{path} returned {response.status}: {text!r}")


if __name__ == "__main__":
    crashing = paxos.blocking.open_client(sys.argv[1], tls_cert=sys.argv[2], timeout=TIMEOUT_S)
    typed.BlockingClient(crashing, "shelf").submit(new_swap())
    os._exit(0)
