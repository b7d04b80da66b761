"""A FastAPI application whose settings live in a cluster: uvicorn web_fastapi:app"""

from contextlib import asynccontextmanager
from typing import Annotated, Any

from fastapi import Body, FastAPI, HTTPException

import paxos


@asynccontextmanager
async def lifespan(app: FastAPI):
    async with paxos.open_client() as client:
        app.state.config = client.config
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/settings/{key:path}")
async def read(key: str) -> dict[str, Any]:
    entry = await app.state.config.get(key)
    if not entry.mod_revision:
        raise HTTPException(404, f"{key} does not exist")
    return {"value": entry.value, "changed": entry.mod_revision}


@app.put("/settings/{key:path}")
async def write(key: str, changed: int, value: Annotated[Any, Body()]) -> dict[str, Any]:
    done = await app.state.config.compare_and_set(key, changed, value)
    if not done.succeeded:
        raise HTTPException(409, f"{key} was changed by another client")
    return {"changed": done.revision}
