"""A FastAPI application with a replica inside: three instances form a cluster.

Set PAXOS_DATA, PAXOS_URL and PAXOS_PEERS, and run: uvicorn web_replica:app --port 8001
"""

from contextlib import asynccontextmanager
from typing import Annotated, Any

from fastapi import Body, FastAPI, HTTPException, Request
from fastapi.responses import JSONResponse

import paxos


@asynccontextmanager
async def lifespan(app: FastAPI):
    # Uvicorn keeps serving after an error in a lifespan, so let a failed replica end the process.
    async with paxos.open_node(shared=True, exit_on_failure=True) as replica:
        app.state.replica = replica
        app.state.config = replica.client.config
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/health")
async def health() -> dict[str, bool]:
    if not app.state.replica.is_running:
        raise HTTPException(503, "the replica has stopped or hangs")
    return {"leader": app.state.replica.is_leader}


@app.get("/settings/{key:path}")
async def read(key: str) -> Any:
    return (await app.state.config.get(key)).value


@app.put("/settings/{key:path}")
async def write(key: str, value: Annotated[Any, Body()]) -> None:
    await app.state.config.put(key, value)


@app.exception_handler(paxos.PaxosError)
@app.exception_handler(paxos.RequestInvalid)
@app.exception_handler(TimeoutError)
async def explain(request: Request, error: Exception) -> JSONResponse:
    return JSONResponse(*paxos.web.error_response(error))
