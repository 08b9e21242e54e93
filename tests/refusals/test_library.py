"""Each refusal of the library leaves nothing behind, on three members and in their callers."""

import asyncio
import traceback
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from typing import Any

import msgspec
import pytest

import oarlock
import oarlock.sync
from oarlock import Busy, CommandFailed, RequestTimeout, UsageError
from oarlock.batteries import Dict, Locks, Parts, Queue
from oarlock.batteries import locks as lock_battery
from oarlock.library.named.state import consumer_commands, registry
from oarlock.library.named.state.steps import STEPS_MAX, LoggedStep
from oarlock.library.named.state.structures import Structures
from oarlock.library.remote.messages import REQUEST_BYTES_MAX, VERSION, Connect, frame
from oarlock.library.remote.protocol import conversation
from oarlock.library.serving import connection, listener, service, waits
from oarlock.machine.built_in import lock_table, sessions
from oarlock.machine.built_in.extensions import LOCKS
from oarlock.machine.built_in.lock_table import LockTable
from oarlock.machine.values.calls import DEPTH_MAX, encode_call
from oarlock.monitoring import listener as monitoring
from oarlock.raft import membership
from oarlock.server.processes import HOST
from tests.harness.members import Members
from tests.library.remote.conftest import members as members
from tests.library.remote.office import until_waiting
from tests.polling import PATIENCE
from tests.refusals.level import LARGE, Provoke, Table, answer_to, large, refused, stays_level, together

TABLE = Table()
DAYS = 2 * 24 * 60 * 60


class Depot(Parts):
    def __init__(self) -> None:
        self.files = Dict[str, bytes]()
        self.jobs = Queue[bytes]()
        self.locks = Locks()

    @oarlock.command
    def accept(self, data: Any) -> None:
        pass

    @oarlock.command
    def reject(self, data: bytes) -> None:
        try:
            int(data[:1])
        except ValueError as error:
            raise LookupError("no such parcel") from error

    @oarlock.command
    def misdeclared(self, data: bytes) -> list[int]:
        return [data, object()]

    @oarlock.command
    def export(self, size: int) -> bytes:
        return bytes(size)

    @oarlock.query
    def find(self, data: bytes) -> int:
        raise LookupError("no such parcel")

    @oarlock.query
    def count(self, data: bytes) -> int:
        return len(self.files)

    @oarlock.query
    def check(self, data: bytes) -> int:
        if self.files:
            raise UsageError("the depot is not empty")
        return 0


@dataclass
class Cluster:
    """Three members, and a remote client of a follower."""

    members: Members
    patch: pytest.MonkeyPatch
    cleanups: AsyncExitStack

    async def start(self, kind: Any = Depot, **options: Any) -> None:
        # A full garbage collection can take seconds, and some cases would refuse the client's return.
        self.patch.setattr(conversation, "SILENCE_SECONDS", PATIENCE)
        await self.members.start("abc", kind, **options)
        self.leader, _, self.follower = sorted(
            self.members.running.values(), key=lambda one: not one.is_leader
        )
        name = next(name for name, each in self.members.running.items() if each is self.follower)
        self.url = self.members.urls[name]
        self.remote = self.members.connect(name, kind)
        await self.remote.wait_for_leader()

    @property
    def runtimes(self) -> list[Any]:
        return [each._access.started() for each in self.members.running.values()]

    def limit(self, **limits: int) -> None:
        for each in self.runtimes:
            each.limits = msgspec.structs.replace(each.limits, **limits)

    def everywhere(self, request: Callable[[Any], Awaitable[object]], kind: Any, text: str) -> Provoke:
        async def provoke() -> None:
            for caller in (self.leader, self.follower, self.remote):
                await refused(request(caller), kind, text)

        return provoke


def once(caller: Any, method: Callable[..., Any], *arguments: Any) -> Awaitable[bytes]:
    """Send a command without the retries that a client makes after `Busy`."""
    prefix = LOCKS if method is LockTable.acquire else ""
    return caller._access.send(encode_call(method, arguments, {}, prefix=prefix), PATIENCE)


async def in_session(caller: Any, method: Callable[..., Any], *arguments: Any) -> None:
    async with await caller.session() as session:
        await session.submit(method, *arguments)


# ---- Limits


@TABLE.case("size of a command")
async def command_size(cluster: Cluster) -> Provoke:
    await cluster.start()
    return cluster.everywhere(lambda c: c.submit(Depot.accept, 5 * large()), UsageError, "the limit is")


@TABLE.case("nesting of a command's arguments")
async def nesting(cluster: Cluster) -> Provoke:
    def nested() -> Any:
        value: Any = large()
        for _ in range(DEPTH_MAX + 2):
            value = [value]
        return value

    await cluster.start()
    return cluster.everywhere(lambda c: c.submit(Depot.accept, nested()), UsageError, "levels deep")


@TABLE.case("pending commands per member")
async def pending_commands(cluster: Cluster) -> Provoke:
    await cluster.start(limits=oarlock.RuntimeLimits(proposal_bytes_max=LARGE // 2))
    return cluster.everywhere(lambda c: once(c, Depot.accept, large()), Busy, "already pending")


@TABLE.case("pending queries per member")
async def pending_queries(cluster: Cluster) -> Provoke:
    await cluster.start()
    for each in cluster.runtimes:
        cluster.patch.setattr(each._reads, "_count_max", 0)
    cluster.patch.setattr(listener.RemoteService, "broadcast", lambda *_: None)  # The client would leave.
    return cluster.everywhere(lambda c: c.query(Depot.count, large()), Busy, "already pending")


@TABLE.case("entries that are committed but not yet applied")
async def apply_lag(cluster: Cluster) -> Provoke:
    await cluster.start()
    cluster.limit(apply_lag_max=-1)
    return cluster.everywhere(lambda c: once(c, Depot.accept, large()), Busy, "has yet to apply")


@TABLE.case("sessions of one state machine")
async def session_count(cluster: Cluster) -> Provoke:
    await cluster.start()
    cluster.patch.setattr(sessions, "SESSIONS_MAX", 0)
    return cluster.everywhere(lambda c: c.session(), Busy, "there are 0 sessions")


@TABLE.case("in-flight commands per session")
async def commands_in_flight(cluster: Cluster) -> Provoke:
    await cluster.start()
    cluster.patch.setattr(sessions, "OUTSTANDING_MAX", 0)
    return cluster.everywhere(
        lambda c: in_session(c, Depot.accept, large()), oarlock.SessionExpired, "were rejected"
    )


@TABLE.case("unacknowledged results")
async def unacknowledged_results(cluster: Cluster) -> Provoke:
    await cluster.start()
    cluster.patch.setattr(sessions, "OUTCOME_BYTES_MAX", 0)
    return cluster.everywhere(lambda c: in_session(c, Depot.accept, large()), Busy, "too many results")


@TABLE.case("session timeout")
async def session_timeout(cluster: Cluster) -> Provoke:
    await cluster.start()
    return cluster.everywhere(lambda c: c.session(DAYS), UsageError, "24 hours")


@TABLE.case("built-in locks in use", "permits or waiters of one lock")
async def built_in_locks(cluster: Cluster) -> Provoke:
    def acquire(name: str, permits: int, text: str) -> Provoke:
        return cluster.everywhere(
            lambda c: once(c, LockTable.acquire, name, "bob", 600.0, True, permits), CommandFailed, text
        )

    await cluster.start()
    cluster.patch.setattr(lock_table, "LOCKS_MAX", 1)
    cluster.patch.setattr(lock_table, "OWNERS_MAX", 1)
    for owner in ("holder", "waiter"):
        await once(cluster.leader, LockTable.acquire, "held", owner, 600.0, True, 1)
    return together(
        acquire("x" * LARGE, 1, "a name of"),
        acquire("held", 2, "permits"),
        acquire("held", 1, "owners are waiting"),
        acquire("other", 1, "locks are in use"),
    )


@TABLE.case("connections, sessions and waits of remote clients")
async def remote_clients(cluster: Cluster) -> Provoke:
    async def provoke() -> None:
        await refused(cluster.remote.session(), Busy, "0 open sessions")
        for module in (connection, waits):
            with cluster.patch.context() as patch:
                patch.setattr(module, "WAITS_MAX" if module is connection else "WAITERS_MAX", 0)
                watch = cluster.remote.watch(Depot.count, large())
                await refused(watch.wait_while(0, PATIENCE), Busy, "limit for watches")
        greeting = frame(0, Connect(VERSION, VERSION))
        assert b"too many connections" in await answer_to(cluster.url, greeting)
        assert not await answer_to(cluster.url, frame(0, Connect(VERSION, VERSION, "x" * LARGE)))

    await cluster.start()
    cluster.patch.setattr(listener, "SESSIONS_PER_CONNECTION_MAX", 0)
    cluster.patch.setattr(listener, "CONNECTIONS_MAX", 1)
    return provoke


@TABLE.case("named structures")
async def named_structures(cluster: Cluster) -> Provoke:
    def put(name: str, text: str) -> Provoke:
        return cluster.everywhere(
            lambda c: c.submit(Structures.queue_put, name, large()), CommandFailed, text
        )

    async def provoke() -> None:
        await put("second", "there are 1 structures")()
        await cluster.leader.submit(Structures.limit, 1)
        await put("first", "their limit is 1")()
        await cluster.leader.submit(Structures.limit, LARGE)

    await cluster.start(Structures)
    cluster.patch.setattr(registry, "NAMES_MAX", 1)
    await cluster.leader.submit(Structures.queue_put, "first", b"x")
    return provoke


@TABLE.case("one named structure", "jobs", "consumers")
async def budgets_jobs_and_consumers(cluster: Cluster) -> Provoke:
    def command(text: str, method: Callable[..., Any], *arguments: Any) -> Provoke:
        return cluster.everywhere(lambda c: c.submit(method, *arguments), CommandFailed, text)

    await cluster.start(Structures)
    cluster.patch.setattr(consumer_commands, "CONSUMERS_MAX", 0)
    await cluster.leader.submit(Structures.budget, "small", "queue", 1)
    return together(
        command("budget", Structures.queue_add, "small", large()),
        command("1,024 bytes", Structures.queue_add, "jobs", large(), "k" * 2000),
        command("there are 0 consumers", Structures.consumer_open, large().decode(), 30.0),
    )


@TABLE.case("keys that `get_many` reads", "one transaction")
async def keys_and_steps(cluster: Cluster) -> Provoke:
    keys, steps = [f"{number:050}" for number in range(10_001)], [LoggedStep(bytes(200))] * (STEPS_MAX + 1)
    await cluster.start(Structures)
    return together(
        cluster.everywhere(lambda c: c.query(Structures.dict_get_many, "a", keys), UsageError, "use `scan`"),
        cluster.everywhere(lambda c: c.submit(Structures.transaction, steps), CommandFailed, "2,000 steps"),
    )


@TABLE.case("named structures on one disk")
async def disk_space(cluster: Cluster) -> Provoke:
    await cluster.start(Structures)
    for each in cluster.members.running.values():
        limit = each._access.frontend.disk_limit
        cluster.patch.setattr(limit, "_update", lambda: None)
        limit.limit = 1
    return lambda: refused(
        cluster.remote.submit(Structures.queue_add, "jobs", large()), oarlock.OutOfSpace, "free disk space"
    )


@TABLE.case("connections to the monitoring port")
async def monitoring_connections(cluster: Cluster) -> Provoke:
    async def provoke() -> None:
        assert not await answer_to(url, b"GET /health HTTP/1.1\r\nHost: a\r\n\r\n" + large())

    url = f"http://{HOST}:{cluster.members.ports.take()}"
    cluster.patch.setattr(monitoring, "_CONNECTIONS_MAX", 0)
    await cluster.members.start("a", Depot, monitor=url)
    return provoke


@TABLE.case("one request to a member in another process")
async def request_size(cluster: Cluster) -> Provoke:
    await cluster.start()
    return lambda: refused(
        cluster.remote.query(Depot.count, bytes(REQUEST_BYTES_MAX)), UsageError, "split it"
    )


@TABLE.case("one result from a member in another process")
async def result_size(cluster: Cluster) -> Provoke:
    async def provoke() -> None:
        files = cluster.remote.part(cluster.remote.machine.files)
        await refused(files.query(Dict.copy), UsageError, "too large")
        await refused(anext(files.watch(Dict.items)), UsageError, "too large")
        await refused(in_session(cluster.remote, Depot.export, 2 * LARGE), oarlock.ResultTooLarge, "applied")

    await cluster.start()
    for module in (connection, service, waits):
        cluster.patch.setattr(module, "FRAME_BYTES_MAX", LARGE)
    await cluster.leader.submit(cluster.leader.machine.files.update, {"a": large(), "b": large()})
    return provoke


@TABLE.case("items of one battery")
async def battery_items(cluster: Cluster) -> Provoke:
    await cluster.start()
    await cluster.leader.submit(cluster.leader.machine.jobs.limit, 0)
    return cluster.everywhere(lambda c: c.submit(c.machine.jobs.put, large()), CommandFailed, "^Full")


@TABLE.case()
async def battery_items_during_a_check(cluster: Cluster) -> Provoke:
    """While a consistency check waits for an index, the entries are applied on another path."""
    provoke = await battery_items(cluster)
    for each in cluster.runtimes:
        each._machine.at(10**9, lambda: None)
    return provoke


@TABLE.case("waiters per lock of `Locks`", "TTL of a lock or a task")
async def lock_batteries(cluster: Cluster) -> Provoke:
    def acquire(seconds: float, text: str) -> Provoke:
        return cluster.everywhere(
            lambda c: c.submit(c.machine.locks.acquire, "held", "x" * LARGE, seconds, 60), CommandFailed, text
        )

    await cluster.start()
    cluster.patch.setattr(lock_battery, "WAITERS_MAX", 0)
    await cluster.leader.submit(cluster.leader.machine.locks.acquire, "held", "holder", 600)
    return together(acquire(60, "^Full"), acquire(DAYS, "at most a day"))


@TABLE.case("members")
async def member_count(cluster: Cluster) -> Provoke:
    async def provoke() -> None:
        for caller in (cluster.leader, cluster.follower):
            await refused(caller.add_member("d", url), oarlock.ChangeRefused, "at most 3 members")

    await cluster.start()
    url = f"http://{HOST}:{cluster.members.ports.take()}"
    cluster.patch.setattr(membership, "MEMBERS_MAX", 3)
    return provoke


# ---- Other failures


@TABLE.case()
async def failing_command(cluster: Cluster) -> Provoke:
    await cluster.start()
    return together(
        cluster.everywhere(lambda c: c.submit(Depot.reject, large()), CommandFailed, "no such parcel"),
        cluster.everywhere(lambda c: in_session(c, Depot.reject, large()), CommandFailed, "no such parcel"),
        cluster.everywhere(lambda c: c.submit(Depot.misdeclared, large()), UsageError, "cannot be returned"),
    )


@TABLE.case()
async def failing_query(cluster: Cluster) -> Provoke:
    await cluster.start()
    return together(
        cluster.everywhere(lambda c: c.query(Depot.find, large()), LookupError, "no such parcel"),
        cluster.everywhere(lambda c: anext(c.watch(Depot.find, large())), LookupError, "no such parcel"),
    )


@TABLE.case()
async def failing_watch(cluster: Cluster) -> Provoke:
    async def fail_while_waiting(caller: Any) -> None:
        watch = caller.watch(Depot.check, large())
        waiting = asyncio.create_task(refused(watch.wait_while(0, PATIENCE), UsageError, "not empty"))
        await until_waiting(cluster.members, 1)
        await caller.submit(caller.machine.files.set, "a", b"")
        await waiting
        await caller.submit(caller.machine.files.clear)
        await asyncio.gather(*(each.query(Depot.count, b"") for each in cluster.members.running.values()))

    async def provoke() -> None:
        for caller in (cluster.follower, cluster.remote):
            await fail_while_waiting(caller)

    await cluster.start()
    return provoke


@TABLE.case()
async def blocking_client(cluster: Cluster) -> Provoke:
    def call() -> None:
        with suppress(CommandFailed):
            client.submit(Depot.reject, large())
            raise AssertionError("the command was not refused")

    await cluster.start()
    client = oarlock.sync.connect(Depot, cluster.url, request_timeout=PATIENCE)
    cluster.cleanups.push_async_callback(asyncio.to_thread, client.close)
    return lambda: asyncio.to_thread(call)


@TABLE.case()
async def timeouts_and_cancellations(cluster: Cluster) -> Provoke:
    async def cancelled(request: Awaitable[object]) -> None:
        async with asyncio.timeout(0.01):
            await request

    async def provoke() -> None:
        for caller in (cluster.follower.within(0.02), cluster.remote.within(0.02)):
            await refused(caller.submit(Depot.accept, large()), RequestTimeout, "no answer")
            await refused(caller.query(Depot.count, large()), RequestTimeout, "no answer")
            for request in (caller.submit(Depot.accept, large()), caller.query(Depot.count, large())):
                with suppress(TimeoutError, RequestTimeout):
                    await cancelled(request)

    await cluster.start()
    await cluster.remote.submit(Depot.accept, b"")
    for name in [name for name, each in cluster.members.running.items() if each is not cluster.follower]:
        await cluster.members.stop(name)
    return provoke


@pytest.mark.sampled(9)
@pytest.mark.slow
@pytest.mark.parametrize("prepare", TABLE.cases)
async def test_a_refusal_leaves_nothing_behind(
    prepare: Callable[[Cluster], Awaitable[Provoke]], members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with AsyncExitStack() as cleanups:
        cluster = Cluster(members, monkeypatch, cleanups)
        await stays_level(await prepare(cluster), cluster.runtimes)


async def test_a_caller_in_the_process_still_sees_where_its_command_failed(members: Members) -> None:
    member = await members.start(kind=Depot)
    with pytest.raises(CommandFailed) as raised:
        await member.submit(Depot.reject, b"x")
    assert traceback.extract_tb(raised.value.__cause__.__traceback__)[-1].name == "reject"
