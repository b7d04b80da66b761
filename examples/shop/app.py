import asyncio
from contextlib import asynccontextmanager

from fastapi import FastAPI, Header, Request
from fastapi.responses import JSONResponse
from shop import Buy, Order, Orders, Restock, machine, send_receipt

import paxos
from paxos import typed


@asynccontextmanager
async def lifespan(app: FastAPI):
    async with paxos.open_node(
        machines={"shop": machine},
        builtins=True,  # also run the task queue
        shared=True,  # any number of worker processes can use this replica
        exit_on_failure=True,  # if the disk fails, end the process
    ) as node:
        app.state.node = node
        app.state.shop = typed.Client(node.client, "shop")
        async with node.client.tasks.worker(send_receipt):
            yield


app = FastAPI(lifespan=lifespan)


@app.post("/stock/{sku}")
async def restock(sku: str, count: int, idempotency_key: str | None = Header(None)):
    return await app.state.shop.submit(Restock(sku, count), key=("staff", idempotency_key))


@app.post("/orders")
async def buy(email: str, sku: str, idempotency_key: str | None = Header(None)):
    return await app.state.shop.submit(Buy(email, sku), key=(email, idempotency_key))


@app.get("/orders")
async def orders() -> list[Order]:
    return await app.state.shop.read(Orders())


@app.get("/ready")  # for probes: the cluster serves, and this replica has caught up
async def ready() -> None:
    async with asyncio.timeout(4):
        await app.state.node.wait_applied(await app.state.node.client.read_barrier())


@app.exception_handler(paxos.PaxosError)
@app.exception_handler(paxos.RequestInvalid)
@app.exception_handler(TimeoutError)
async def explain(request: Request, error: Exception) -> JSONResponse:
    return JSONResponse(*paxos.web.error_response(error))
