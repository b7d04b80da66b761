"""An ordinary FastAPI service with an embedded node. Its lock excludes no other process."""

import asyncio
import secrets
import uuid
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from typing import Annotated

import httpx
from fastapi import BackgroundTasks, Depends, FastAPI, Request
from fastapi.responses import JSONResponse, StreamingResponse
from prometheus_client import Counter

import paxos
from paxos import typed
from paxos.tasks import task
from tests.jepsen_like.harness.apps.programs.bank import Add, Balance, machine

LOCK = asyncio.Lock()
SEEN = []
REQUESTS = Counter("app_test_requests", "A metric that each copy of this module registers")


@task
def double(number: int) -> int:
    return 2 * number


@asynccontextmanager
async def lifespan(app):
    async with (
        paxos.open_node(machines={"bank": machine}, builtins=True, shared=True) as node,
        node.client.tasks.worker(double),
    ):
        yield {"client": node.client}


app = FastAPI(lifespan=lifespan)
app.add_middleware(paxos.web.Bookmarks)


def get_bank(request: Request):
    yield typed.Client(request.state.client, "bank")


Bank = Annotated[typed.Client, Depends(get_bank)]


@app.middleware("http")
async def count(request, call_next):
    REQUESTS.inc()
    return await call_next(request)


@app.exception_handler(paxos.CommandFailed)
def reject(request, error):
    return JSONResponse(str(error), 409)


@app.post("/deposit")
async def deposit(cents: int, bank: Bank, key: str | None = None):
    return await bank.submit(Add(cents), key=key)


@app.post("/withdraw")
async def withdraw(cents: int, bank: Bank):
    async with LOCK:
        if await bank.read(Balance()) < cents:
            raise paxos.CommandFailed("no funds")
        return await bank.submit(Add(-cents))


@app.get("/balance")
async def balance(bank: Bank, max_age: float | None = None):
    return await bank.read(Balance(), max_age=max_age)


@app.get("/random")
def draw(background: BackgroundTasks):
    background.add_task(SEEN.append, "drawn")
    return [uuid.uuid4(), secrets.token_hex(), datetime.now(UTC), len(SEEN)]


@app.get("/double")
async def run_task(number: int, request: Request):
    return await (await request.state.client.tasks.submit(double, number)).result()


@app.get("/stream")
async def stream():
    async def lines():
        for number in range(3):
            await asyncio.sleep(1)
            yield f"{number}\n"

    return StreamingResponse(lines())


@app.get("/rate")
async def rate():
    async with httpx.AsyncClient(verify=False) as http:
        return (await http.get("https://rates.example/euro")).json()


@app.get("/bug")
async def bug():
    return {}["missing"]
