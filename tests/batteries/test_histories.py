"""Three members answer concurrent clients linearizably while the leadership moves and a member stops."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from random import Random
from typing import Any

import msgspec
import pytest

import oarlock
from oarlock.batteries import Counter, Locks, Parts, Queue
from oarlock.linearizability import LOCK, UNKNOWN, Model, Operation, check
from tests.harness.members import Members
from tests.polling import PATIENCE, eventually, until_started

pytestmark = pytest.mark.slow

CLIENTS = 5
QUEUE_CLIENTS = 3
"""Fewer: each order of simultaneous puts is another state, and the checker tries all of them."""
CALLS = 30


class Shop(Parts):
    def __init__(self) -> None:
        self.visits = Counter[str]()
        self.orders = Queue[str]()
        self.locks = Locks()


class Numbers(Model[int]):
    """Model of a counter: `add` [amount] → the new number, `get` [] → the number."""

    def init(self) -> int:
        return 0

    def step(self, state: int, op: str, args: Sequence[Any], result: Any) -> int | None:
        after = state + (args[0] if op == "add" else 0)
        return after if result in (UNKNOWN, after) else None


class Deliveries(Model[Any]):
    """Model of a queue whose workers are never late. The state: waiting items, and items of workers.

    `put` [item], `get` [] → the item or null, `done` and `give_back` [item] → whether its worker had it.
    Items are numbers that grow with each put, so an item that is given back returns to its place.
    """

    def init(self) -> Any:
        return (0, (), frozenset())

    def step(self, state: Any, op: str, args: Sequence[Any], result: Any) -> Any:
        last, waiting, taken = state
        if op == "put":
            return (last + 1, (*waiting, (last + 1, args[0])), taken)
        if op == "get":
            first = waiting[0] if waiting else None
            if result is not UNKNOWN and result != (first and first[1]):
                return None
            return state if first is None else (last, waiting[1:], taken | {first})
        entry = next((each for each in taken if each[1] == args[0]), None)
        if result is not UNKNOWN and result != (entry is not None):
            return None
        if entry is None:
            return state
        again = tuple(sorted((*waiting, entry))) if op == "give_back" else waiting
        return (last, again, taken - {entry})


class Client:
    """Sends commands in a session, one after the other, and records them."""

    def __init__(self, name: str, shop: Shop, session: oarlock.Session[Shop], seed: int) -> None:
        self.name = name
        self.shop = shop
        self.session = session
        self.random = Random(seed)
        self.operations: list[Operation] = []

    async def call(self, key: str, op: str, args: Sequence[Any], answer: Awaitable[Any]) -> Any:
        clock = asyncio.get_running_loop().time
        called = clock()
        result = await answer
        told = result.item if op == "get" and key == "orders" and result else result
        told = False if op == "acquire" and result is None else told
        self.operations.append(
            Operation(
                client=self.name, key=key, called=called, returned=clock(), op=op, args=args, result=told
            )
        )
        return result


async def count(client: Client) -> None:
    visits = client.session.part(client.shop.visits)
    for _ in range(CALLS):
        amount = client.random.randint(-3, 5)
        await client.call("visits", "add", [amount], visits.submit(Counter.add, "ann", amount))


async def deliver(client: Client) -> None:
    orders = client.session.part(client.shop.orders)
    for number in range(CALLS // 3):
        item = f"{client.name}{number}"
        await client.call("orders", "put", [item], orders.submit(Queue.put, item))
        task = await client.call("orders", "get", [], orders.submit(Queue.get, 3600.0))
        if task is not None:
            method = client.random.choice((Queue.done, Queue.give_back))
            await client.call("orders", method.__name__, [task.item], orders.submit(method, task.token))


async def lock(client: Client) -> None:
    """Acquire a lock that expires at once or late. One that may expire is an unanswered release."""
    locks = client.session.part(client.shop.locks)
    for number in range(CALLS // 2):
        seconds = client.random.choice((0.001, 3600.0))
        token = await client.call(
            "a", "acquire", [client.name], locks.submit(Locks.acquire, "a", client.name, seconds)
        )
        if token and seconds < 1:
            at = client.operations[-1].called
            client.operations.append(
                Operation(
                    client=f"{client.name}/{number}", key="a", called=at, op="release", args=[client.name]
                )
            )
        if client.random.random() < 0.7:
            await client.call("a", "release", [client.name], locks.submit(Locks.release, "a", client.name))


@asynccontextmanager
async def members() -> AsyncIterator[list[tuple[Shop, oarlock.Replica[Shop]]]]:
    async with Members.at(None) as members:
        yield [(replica.machine, replica) for replica in await members.start_three(Shop)]


async def history(
    act: Callable[[Client], Awaitable[None]], number_of_clients: int = CLIENTS
) -> list[Operation]:
    """Return what the clients of two members saw while the leadership moved and the third member stopped."""
    async with members() as found:
        await until_started(replica for _, replica in found)
        clients = []
        for number in range(number_of_clients):
            shop, replica = found[number % 2]
            clients.append(Client("vwxyz"[number], shop, await replica.session(), number))

        async def busy() -> bool:
            return sum(len(client.operations) for client in clients) >= number_of_clients * 3

        async with asyncio.TaskGroup() as tasks:
            for client in clients:
                tasks.create_task(act(client))
            await eventually(busy)
            for _, replica in found:
                if replica.is_leader:
                    await replica.transfer_leadership()
                    break
            await found[2][1].close()
        return [operation for client in clients for operation in client.operations]


@pytest.mark.slow
async def test_a_part_can_be_read_on_every_member() -> None:
    async with members() as found:
        shop, replica = found[0]
        assert await replica.part(shop.visits).submit(Counter.add, "ann", 5) == 5
        assert replica.part(shop.visits).peek(Counter.get, "ann") == 5
        for shop, replica in found:
            assert await replica.part(shop.visits).query(Counter.get, "ann") == 5
            assert await replica.within(PATIENCE).part(shop.visits).query(Counter.size) == 1


@pytest.mark.slow
async def test_counters_are_linearizable() -> None:
    operations = await history(count)
    assert len(operations) == CLIENTS * CALLS
    assert check(operations, Numbers()).passed
    operations[-1] = msgspec.structs.replace(operations[-1], result=-999)
    assert not check(operations, Numbers()).passed


@pytest.mark.slow
async def test_queues_are_linearizable() -> None:
    result = check(await history(deliver, QUEUE_CLIENTS), Deliveries())
    assert result.passed, result.explain()


@pytest.mark.slow
async def test_locks_are_linearizable() -> None:
    result = check(await history(lock), LOCK)
    assert result.passed, result.explain()
