"""A keyed ledger behind uvicorn or gunicorn, whose workers share one replica.

``release.py`` in the working directory has the ``VERSION`` of the code, which a test rewrites.
"""

import json
import os
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import release
from fastapi import FastAPI
from fastapi.responses import JSONResponse

import paxos
from paxos import typed


@dataclass
class Ledger(typed.State):
    entries: dict[int, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Append(typed.Command[Ledger, int]):
    text: str

    def apply(self, ledger, at):
        ledger.entries[position := len(ledger.entries)] = self.text
        return position


@dataclass(frozen=True)
class Entries(typed.Query[Ledger, list[str]]):
    def answer(self, ledger):
        return list(ledger.entries.values())


def machine():
    return typed.Machine(Ledger, Append, Entries, version=release.VERSION)


OPTIONS = {"machines": {"ledger": machine}, "shared": True, "exit_on_failure": True}


def describe(node):
    return {
        "pid": os.getpid(),
        "is_running": node.is_running,
        "is_leader": node.is_leader,
    }


@asynccontextmanager
async def lifespan(app):
    async with paxos.open_node(**OPTIONS) as node:
        app.state.node, app.state.ledger = node, typed.Client(node.client, "ledger")
        yield


asgi = FastAPI(lifespan=lifespan)


@asgi.post("/entries/{text}")
async def append(text: str):
    return await asgi.state.ledger.submit(Append(text), key=text)


@asgi.get("/entries")
async def entries():
    return await asgi.state.ledger.read(Entries())


@asgi.get("/health")
async def health():
    return describe(asgi.state.node)


@asgi.exception_handler(paxos.OutcomeUnknown)
@asgi.exception_handler(paxos.RequestRefused)
async def unavailable(request, error):
    return JSONResponse(str(error), 503)


def wsgi():
    node = paxos.blocking.open_node(**OPTIONS)
    ledger = typed.BlockingClient(node.client, "ledger")

    def application(environ, start_response):
        path, status = environ["PATH_INFO"], "200 OK"
        try:
            if path == "/health":
                body = describe(node)
            elif path == "/entries":
                body = ledger.read(Entries())
            else:
                body = ledger.submit(Append(text := path.rpartition("/")[2]), key=text)
        except (paxos.OutcomeUnknown, paxos.RequestRefused) as error:
            body, status = str(error), "503 Service Unavailable"
        data = json.dumps(body).encode()
        start_response(status, [("Content-Length", str(len(data)))])
        return [data]

    return application
