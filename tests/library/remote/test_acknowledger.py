"""The limits that all clients share become free without further traffic."""

import asyncio
import gc
import threading

import pytest

import oarlock
from oarlock import sync
from oarlock.library.remote import acknowledger
from oarlock.library.remote.acknowledger import LARGE_BYTES, Acknowledger
from oarlock.library.serving import connection, listener
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.built_in.extensions import LOCKS
from oarlock.machine.built_in.lock_table import LockTable
from oarlock.machine.built_in.sessions import (
    ACKNOWLEDGMENT,
    ALL_OUTCOMES_BYTES_MAX,
    SESSIONS_MAX,
    Refused,
    encode_open,
)
from oarlock.machine.execution.on_leader.executor import Batch, RunningCommand
from oarlock.machine.values.calls import decode_call, encode_call, encode_in_session
from tests.polling import PATIENCE, eventually, until


def kept_for(machine: object) -> int:
    """Return the size of all cached results, in whichever process the member runs."""
    adapters = (each for each in gc.get_objects() if type(each) is MachineAdapter)
    return sum(each.sessions.size for each in adapters if each.machine is machine)


class Shop(oarlock.StateMachine):
    orders: int = 0

    @oarlock.command
    def export(self, size: int) -> bytes:
        return bytes(size)

    @oarlock.query
    def kept(self) -> int:
        return kept_for(self)


class SqliteShop(oarlock.SqliteMachine):
    schema = "CREATE TABLE orders (id INTEGER PRIMARY KEY)"

    @oarlock.command
    def export(self, size: int) -> bytes:
        return bytes(size)


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch):
    monkeypatch.setattr(acknowledger, "_SOON_SECONDS", 0.01)
    monkeypatch.setattr(acknowledger, "_LATER_SECONDS", 0.02)


def test_sessions_that_acknowledge_nothing_cannot_reach_the_shared_limit():
    assert SESSIONS_MAX * LARGE_BYTES < ALL_OUTCOMES_BYTES_MAX


@pytest.mark.setups
async def test_a_member_or_a_worker_acknowledges_the_results_of_its_own_session(members):
    member = await members.start(kind=Shop)
    await member.submit(Shop.export, LARGE_BYTES)

    async def is_free() -> bool:
        return await member.query(Shop.kept) < LARGE_BYTES

    await eventually(is_free)


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Shop, SqliteShop])
@pytest.mark.parametrize("blocks", [False, True], ids=["asyncio", "blocking"])
async def test_an_idle_client_acknowledges_a_large_result(members, monkeypatch, kind, blocks):
    sessions = (await members.start(kind=kind))._adapter.sessions
    client = sync.connect(kind, members.urls["a"], request_timeout=PATIENCE)

    def export(size: int):
        if blocks:
            return asyncio.to_thread(client.submit, kind.export, size)
        return client._client.submit(kind.export, size)

    try:
        for _ in range(2):
            assert await export(LARGE_BYTES) == bytes(LARGE_BYTES)
            await until(lambda: sessions.size < LARGE_BYTES)
        monkeypatch.setattr(connection, "FRAME_BYTES_MAX", LARGE_BYTES)
        with pytest.raises(oarlock.ResultTooLarge):
            await export(2 * LARGE_BYTES)
        await until(lambda: sessions.size < LARGE_BYTES)
        assert await export(1) == bytes(1)
        assert len(sessions) == 1
    finally:
        await asyncio.to_thread(client.close)


async def test_a_burst_of_small_results_is_acknowledged_but_not_a_session_that_the_user_has_opened(members):
    sessions = (await members.start(kind=Shop))._adapter.sessions
    client = members.connect(kind=Shop)
    async with await client.session() as session:
        await session.submit(Shop.export, LARGE_BYTES)
        await asyncio.gather(*(client.submit(Shop.export, LARGE_BYTES // 4) for _ in range(20)))
        await until(lambda: sessions.size < 1.1 * LARGE_BYTES)
        assert sessions.outcome(session.id, 1).size > LARGE_BYTES


async def test_a_result_is_acknowledged_after_the_end_of_a_command_that_it_has_overtaken(
    members, monkeypatch
):
    sessions = (await members.start(kind=Shop))._adapter.sessions
    client = members.connect(kind=Shop)
    await client.submit(Shop.export, 1)
    session, is_held, may_end = client._access._link.session, asyncio.Event(), threading.Event()
    send, loop = session._send, asyncio.get_running_loop()

    async def answer_late(*arguments):
        monkeypatch.setattr(session, "_send", send)
        result = await send(*arguments)
        loop.call_soon_threadsafe(is_held.set)
        await until(may_end.is_set)
        return result

    monkeypatch.setattr(session, "_send", answer_late)
    earlier = asyncio.create_task(client.submit(Shop.export, 1))
    await is_held.wait()
    await client.submit(Shop.export, LARGE_BYTES)
    await asyncio.sleep(10 * acknowledger._SOON_SECONDS)  # An acknowledgment would free nothing yet.
    may_end.set()
    await earlier
    await until(lambda: sessions.size < LARGE_BYTES)


@pytest.mark.parametrize(
    ("errors", "attempts"),
    [([], 1), ([Refused("full")], 1), ([oarlock.Busy("later"), oarlock.RequestTimeout(1.0, True)], 3)],
)
async def test_an_acknowledgment_is_repeated_until_the_members_have_dropped_the_results(errors, attempts):
    outcomes = []

    async def acknowledge() -> None:
        outcomes.append(error := errors.pop() if errors else None)
        if error is not None:
            raise error

    session = Acknowledger(asyncio.get_running_loop(), acknowledge)
    for _ in range(1000):
        session.note_result(1000, is_only=True)
    assert not session._is_due
    session.note_error(asyncio.CancelledError())
    await until(lambda: not session._is_due)
    assert len(outcomes) == attempts


@pytest.mark.slow
async def test_expired_sessions_do_not_keep_the_last_host_from_opening_one(members, monkeypatch):
    monkeypatch.setattr(listener, "SESSIONS_PER_HOST_MAX", 1)
    await members.start()
    client = members.connect()
    await client._access.send(encode_open(1), PATIENCE)

    async def opens() -> bool:
        try:
            await client.session()
        except oarlock.Busy:
            return False
        return True

    await eventually(opens)


def test_an_acknowledgment_is_no_caller_whom_a_slow_command_keeps_waiting():
    executor = MachineAdapter(SqliteShop()).executor
    slow = encode_call(SqliteShop.export, (1,), {}, session=1, serial=1, lowest=1)
    executor.current = RunningCommand(Batch([]), 0, decode_call(slow), slow, 0)
    release = encode_call(LockTable.release, ("report", ""), {}, prefix=LOCKS)
    assert not executor.delays_others([slow, encode_in_session(ACKNOWLEDGMENT, 1, 2, 2)])
    assert executor.delays_others([slow, encode_in_session(release, 1, 2, 2)])
