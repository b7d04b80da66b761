"""A FastAPI application whose settings live in a cluster: uvicorn web_fastapi:app"""

from contextlib import asynccontextmanager
from typing import Annotated, Any

from fastapi import Body, FastAPI, HTTPException, Request
from fastapi.responses import JSONResponse

import paxos


@asynccontextmanager
async def lifespan(app: FastAPI):
    async with paxos.open_client() as client:
        app.state.config = client.config
        yield


app = FastAPI(lifespan=lifespan)
app.add_middleware(paxos.web.Bookmarks)  # a read with max_age includes the user's own writes


@app.get("/settings/{key:path}")
async def read(key: str) -> dict[str, Any]:
    entry = await app.state.config.get(key, max_age=1)
    if not entry.mod_revision:
        raise HTTPException(404, f"{key} does not exist")
    return {"value": entry.value, "changed": entry.mod_revision}


@app.put("/settings/{key:path}")
async def write(key: str, changed: int, value: Annotated[Any, Body()]) -> dict[str, Any]:
    done = await app.state.config.compare_and_set(key, changed, value)
    if not done.succeeded:
        raise HTTPException(409, f"{key} was changed by another client")
    return {"changed": done.revision}


@app.exception_handler(paxos.PaxosError)
@app.exception_handler(paxos.RequestInvalid)
@app.exception_handler(TimeoutError)
async def explain(request: Request, error: Exception) -> JSONResponse:
    return JSONResponse(*paxos.web.error_response(error))
