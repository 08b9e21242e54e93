"""A replicated visit counter for FastAPI, with multiple workers on each of three machines.

Start three servers, each in its own terminal, from this directory::

    MEMBER=a uvicorn --workers 4 --port 8001 fastapi_counter:app
    MEMBER=b uvicorn --workers 4 --port 8002 fastapi_counter:app
    MEMBER=c uvicorn --workers 4 --port 8003 fastapi_counter:app

Then send requests to any of them::

    curl -X POST 127.0.0.1:8001/visits/home     # {"visits":1}
    curl 127.0.0.1:8002/visits/home             # {"visits":1}
"""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, Request
from fastapi.responses import JSONResponse

import oarlock
from oarlock.batteries import Counter

PEERS = "a=http://127.0.0.1:7001,b=http://127.0.0.1:7002,c=http://127.0.0.1:7003"
name = os.environ["MEMBER"]

visits = oarlock.Replica(
    Counter[str](),
    name=name,
    data_dir=f"data/{name}",
    initial_cluster=os.environ.get("PEERS", PEERS),
    shared=True,  # all workers on a machine share one member
)


@asynccontextmanager
async def run(app: FastAPI) -> AsyncIterator[None]:
    async with visits:
        yield


app = FastAPI(lifespan=run)


@app.post("/visits/{page}")
async def count(page: str) -> dict[str, int]:
    return {"visits": await visits.submit(Counter.add, page)}


@app.get("/visits/{page}")
async def show(page: str) -> dict[str, int]:
    return {"visits": await visits.query(Counter.get, page)}


@app.exception_handler(oarlock.RequestError)
async def fail(request: Request, error: oarlock.RequestError) -> JSONResponse:
    return JSONResponse({"error": str(error), "may_be_counted": error.outcome_unknown}, 503)
