import asyncio
from contextlib import asynccontextmanager
from pathlib import Path

from fastapi import FastAPI, Header, Request
from fastapi.responses import JSONResponse
from shop import Buy, Order, Orders, Restock, machine, send_receipt

import paxos
from paxos import typed


@asynccontextmanager
async def lifespan(app: FastAPI):
    async with (
        paxos.open_node(machines={"shop": machine}, builtins=True, exit_on_failure=True) as node,
        node.client.tasks.worker(send_receipt),
    ):
        app.state.client = node.client
        app.state.shop = typed.Client(node.client, "shop")
        yield


app = FastAPI(lifespan=lifespan)


@app.post("/stock/{sku}")
async def restock(sku: str, count: int, idempotency_key: str | None = Header(None)) -> int:
    return await app.state.shop.submit(Restock(sku, count), key=idempotency_key)


@app.post("/orders")
async def buy(email: str, sku: str, idempotency_key: str = Header()) -> Order:
    return await app.state.shop.submit(Buy(email, sku), key=idempotency_key)


@app.get("/orders")
async def orders() -> list[Order]:
    return await app.state.shop.read(Orders())


@app.post("/export")
async def export() -> str:
    async with app.state.client.lock("export") as lock:  # one at a time, across all processes
        path = Path(f"orders-{lock.token}.txt")
        await asyncio.to_thread(path.write_text, "\n".join(map(str, await orders())))
    return path.name


@app.exception_handler(paxos.PaxosError)
@app.exception_handler(paxos.RequestInvalid)
@app.exception_handler(TimeoutError)
async def explain(request: Request, error: Exception) -> JSONResponse:
    match error:
        case paxos.CommandCrashed() | paxos.ResultTooLarge():  # a bug in the state machine
            status = 500
        case paxos.CommandFailed() | paxos.RequestInvalid():  # rejected: nothing changed
            status = 409
        case _:  # refused, or the outcome is unknown: retry with the same key
            status = 503
    return JSONResponse(str(error), status)
