"""The inventory service. Each process runs one replica, set up by the PAXOS_* variables."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse
from inventory import Confirm, Reserve, Restock, Stock, machine

import paxos
from paxos import typed

inventory: typed.Client


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    global inventory
    async with paxos.open_node(machines={"inventory": machine()}, exit_on_failure=True) as node:
        inventory = typed.Client(node.client, "inventory")
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/stock")
async def stock() -> dict[str, int]:
    return await inventory.read(Stock())


@app.post("/stock/{sku}")
async def restock(sku: str, count: int) -> int:
    return await inventory.submit(Restock(sku, count))


@app.post("/orders/{order}")
async def reserve(order: str, sku: str, seconds: int = 600) -> str:
    await inventory.submit(Reserve(order, sku, seconds))
    return "reserved"


@app.post("/orders/{order}/confirm")
async def confirm(order: str) -> str:
    return "sold" if await inventory.submit(Confirm(order)) else "no such reservation"


@app.exception_handler(paxos.PaxosError)
async def explain(request: Request, error: paxos.PaxosError) -> JSONResponse:
    match error:
        case paxos.CommandCrashed():  # a bug in the state machine
            status = 500
        case paxos.CommandFailed():  # rejected by the state machine
            status = 409
        case paxos.RequestRefused():  # not applied: safe to retry
            status = 503
        case _:  # it may have been applied
            status = 504
    return JSONResponse(str(error), status)
