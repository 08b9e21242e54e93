"""An order service that loses no order and takes none twice, even if its servers crash.

It needs FastAPI, uvicorn and SQLAlchemy. Start three servers, each in its own terminal, from this directory::

    export PEERS=a=http://127.0.0.1:7001,b=http://127.0.0.1:7002,c=http://127.0.0.1:7003
    MEMBER=a uvicorn app:app --port 8001 --timeout-graceful-shutdown 5
    MEMBER=b uvicorn app:app --port 8002 --timeout-graceful-shutdown 5
    MEMBER=c uvicorn app:app --port 8003 --timeout-graceful-shutdown 5

Then try the requests at http://127.0.0.1:8001/docs, and watch `curl -N 127.0.0.1:8002/feed`.

On other addresses than loopback, all servers need the same `SECRET`, from `openssl rand -hex 32`.
`PAY_SECONDS` is the time to pay an order. With uvicorn's `--workers`, the workers of a server share its
member. The service does not authenticate its customers.
"""

import asyncio
import logging
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from typing import Annotated
from uuid import UUID

from fastapi import Depends, FastAPI, Header, Request
from fastapi.responses import JSONResponse
from fastapi.sse import EventSourceResponse, ServerSentEvent
from shop import TIME_TO_SEND, Books, Delivery, Deposit, Mail, NotFound, Order, Purchase, Refusal, Shop

import oarlock

TIME_TO_PAY = timedelta(seconds=float(os.environ.get("PAY_SECONDS", "900")))

log = logging.getLogger("orders")


def now() -> datetime:
    return datetime.now(UTC)


async def send_mail(mail: Mail) -> None:
    """Put your mail provider here. After a crash, a mail may be sent a second time, with the same ID."""
    print(f"mail to {mail.to}: {mail.text}", flush=True)


async def send_next_mail(replica: oarlock.Replica[Shop]) -> None:
    async for has_mail in replica.watch(Shop.has_mail):
        if has_mail:
            break
    if mail := await replica.submit(Shop.claim_mail, now()):
        async with asyncio.timeout(TIME_TO_SEND.total_seconds()):
            await send_mail(mail)
        await replica.submit(Shop.delete_mail, mail.id)


async def empty_outbox(replica: oarlock.Replica[Shop]) -> None:
    while True:
        try:
            await send_next_mail(replica)
        except Exception:  # Raising it would end every server.
            log.exception("a mail could not be sent, and will be tried again")
            await asyncio.sleep(1)


async def keep_feed(replica: oarlock.Replica[Shop]) -> None:
    """Listen all the time, so that a client of another server's feed can continue here without a gap."""
    async for _ in replica.commands():
        pass


@asynccontextmanager
async def essential_tasks() -> AsyncIterator[asyncio.TaskGroup]:
    """Run background tasks, and exit if one of them fails, so that the supervisor restarts the server."""
    try:
        async with asyncio.TaskGroup() as group:
            yield group
    except ExceptionGroup:
        log.critical("this server cannot continue", exc_info=True)
        os._exit(1)  # After an exception in the lifespan handler, uvicorn would go on answering requests.


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[dict[str, oarlock.Replica[Shop]]]:
    name = os.environ["MEMBER"]
    replica = oarlock.Replica(
        Shop(),
        name=name,
        data_dir=f"data/{name}",
        initial_cluster=os.environ["PEERS"],
        secret=os.environ.get("SECRET"),
        shared=True,
    )
    async with replica, essential_tasks() as group:
        tasks = [group.create_task(empty_outbox(replica)), group.create_task(keep_feed(replica))]
        yield {"replica": replica}
        for task in tasks:
            task.cancel()


async def replica_of(request: Request) -> oarlock.Replica[Shop]:
    replica: oarlock.Replica[Shop] = request.state.replica
    return replica


app = FastAPI(lifespan=lifespan)
Member = Annotated[oarlock.Replica[Shop], Depends(replica_of)]
Key = Annotated[UUID, Header(alias="Idempotency-Key")]


@app.post("/deliveries", status_code=204)
async def deliver(replica: Member, key: Key, delivery: Delivery) -> None:
    await replica.submit(Shop.deliver, key, delivery)


@app.post("/deposits", status_code=204)
async def deposit(replica: Member, key: Key, deposit: Deposit) -> None:
    await replica.submit(Shop.deposit, key, deposit)


@app.post("/orders", status_code=201)
async def place(replica: Member, key: Key, purchase: Purchase) -> Order:
    return await replica.submit(Shop.place, key, purchase, now() + TIME_TO_PAY)


@app.put("/orders/{order_id}/payment")
async def pay(replica: Member, order_id: UUID) -> Order:
    return await replica.submit(Shop.pay, order_id, now())


@app.get("/orders/{order_id}")
async def order(replica: Member, order_id: UUID) -> Order:
    return await replica.query(Shop.order, order_id)


@app.get("/books")
async def books(replica: Member) -> Books:
    return await replica.query(Shop.books)


@app.get("/feed", response_class=EventSourceResponse)
async def feed(
    replica: Member, last_event_id: Annotated[int | None, Header(ge=0)] = None
) -> AsyncIterator[ServerSentEvent]:
    async for event in replica.commands(after=last_event_id):
        if isinstance(event, oarlock.Gap):
            yield ServerSentEvent(id=str(event.index), event="reload", data={})
        elif event.name in ("place", "pay", "expire"):
            orders = event.result if event.name == "expire" else [event.result]
            yield ServerSentEvent(id=str(event.index), data={str(each.id): each.status for each in orders})


@app.get("/health")
async def health(replica: Member) -> JSONResponse:
    return JSONResponse(*replica.health())


@app.get("/traffic")
async def traffic(replica: Member) -> JSONResponse:
    health = replica.health()
    return JSONResponse(health.page, 503 if health.refuses else health.status)


@app.exception_handler(Refusal)
async def refused(request: Request, error: Refusal) -> JSONResponse:
    return JSONResponse({"detail": str(error)}, 404 if isinstance(error, NotFound) else 409)


@app.exception_handler(oarlock.CommandFailed)
async def failed(request: Request, error: oarlock.CommandFailed) -> JSONResponse:
    if isinstance(error.__cause__, Refusal):
        return await refused(request, error.__cause__)
    log.error("%s", error)
    return JSONResponse({"detail": "the request has failed"}, 422)  # It was undone, and would fail again.


@app.exception_handler(oarlock.RequestError)
async def unavailable(request: Request, error: oarlock.RequestError) -> JSONResponse:
    log.warning("%s", error)
    return JSONResponse({"detail": "try again later"}, 503)  # Only the idempotency keys make a retry safe.
