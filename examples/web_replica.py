"""A FastAPI application with a replica inside: three instances form a cluster.

PAXOS_CONFIG=cluster.toml PAXOS_NODE=1 uvicorn web_replica:app --port 8001
"""

import os
from contextlib import asynccontextmanager
from typing import Annotated, Any

from fastapi import Body, FastAPI

import paxos


@asynccontextmanager
async def lifespan(app: FastAPI):
    node = int(os.environ["PAXOS_NODE"])
    async with paxos.open_node(os.environ["PAXOS_CONFIG"], node) as replica:
        app.state.config = replica.client.config
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/settings/{key:path}")
async def read(key: str) -> Any:
    return (await app.state.config.get(key)).value


@app.put("/settings/{key:path}")
async def write(key: str, value: Annotated[Any, Body()]) -> None:
    await app.state.config.put(key, value)
