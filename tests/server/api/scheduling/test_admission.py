"""Costly writes wait for each other, and small writes never wait."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from oarlock.errors import RequestTimeout
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Channel, RpcError, StatusCode
from oarlock.server.api.errors import TIMED_OUT
from oarlock.server.api.scheduling import admission
from oarlock.server.kv import TXN
from oarlock.server.kv.apply import write_cost
from oarlock.server.kv.requests import Transaction
from tests.polling import eventually
from tests.server.api.single import SingleMember

KV = "/etcdserverpb.KV/"
TOO_LARGE = StatusCode.INVALID_ARGUMENT, "etcdserver: request is too large"
TOO_MANY = StatusCode.RESOURCE_EXHAUSTED, "etcdserver: too many requests"
ALL = {"key": b"\0", "range_end": b"\0"}
DELETE_ALL = rpc_pb2.DeleteRangeRequest(**ALL)
DELETE_ALL_AND_TELL = rpc_pb2.DeleteRangeRequest(**ALL, prev_kv=True)


def counting(times: int) -> rpc_pb2.TxnRequest:
    """A write that visits 100 keys `times` times."""
    request = rpc_pb2.TxnRequest()
    request.success.add().request_put.key = b"%d" % times
    for _ in range(times):
        request.success.add().request_range.CopyFrom(rpc_pb2.RangeRequest(**ALL, count_only=True))
    return request


DECODED = Transaction.of(counting(9))


class Held:
    """A member with 100 keys, whose replica holds proposals back until a test releases them."""

    def __init__(self, member: SingleMember) -> None:
        self.member = member
        self.waiting: list[tuple[Any, ...]] = []
        self.apply = member.replica.propose
        self.total = 0

    def hold(self) -> None:
        self.member.replica.propose = self._propose  # type: ignore[method-assign]

    def _propose(self, *proposal: Any) -> None:
        self.total += 1
        self.waiting.append(proposal)

    def go_on(self) -> None:
        self.apply(*self.waiting.pop(0))

    async def proposed(self, total: int) -> None:
        async def all_there() -> bool:
            return self.total == total

        await eventually(all_there)


@pytest.fixture
async def held(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Held]:
    """A write may visit 1,000 keys, 10 of them without being counted, and 100 on the event loop."""
    monkeypatch.setattr(write_cost, "KEYS_MAX", 1000)
    monkeypatch.setattr(admission, "IN_FLIGHT_MAX", 1.0)
    monkeypatch.setattr(admission, "SMALL", 0.01)
    monkeypatch.setattr(admission, "ON_LOOP", 0.1)
    monkeypatch.setattr(admission, "WAITING_BYTES_MAX", 3 * admission.WAITING_BYTES_MIN)
    async with SingleMember(tmp_path) as member:
        made = Held(member)
        channel = await connected(member)
        for number in range(100):
            await channel.unary(f"{KV}Put", rpc_pb2.PutRequest(key=b"k%03d" % number).SerializeToString())
        await channel.close()
        made.hold()
        yield made


async def connected(member: SingleMember) -> Channel:
    channel = Channel("127.0.0.1", member.port)
    await channel.connect()
    return channel


def ask(channel: Channel, method: str, request: Any) -> asyncio.Task[bytes]:
    return asyncio.create_task(channel.unary(KV + method, request.SerializeToString()))


async def test_costly_writes_wait_for_each_other_and_small_ones_never_wait(held: Held) -> None:
    greedy, modest = await connected(held.member), await connected(held.member)
    first = [ask(greedy, "Txn", counting(9)) for _ in range(2)]
    await held.proposed(2)
    more = [ask(greedy, "Txn", counting(9)) for _ in range(3)]
    for _ in range(2):
        with pytest.raises(RpcError) as caught:
            await ask(greedy, "Txn", counting(9))
        assert (caught.value.code, caught.value.message) == TOO_MANY
    small = ask(modest, "Txn", counting(0))
    await held.proposed(3)
    other = ask(modest, "Txn", counting(8))
    with pytest.raises(RpcError):
        await more[2]
    held.go_on()
    await first[0]
    await held.proposed(4)
    held.go_on()
    await first[1]
    held.go_on()
    await small
    await held.proposed(5)
    held.go_on()
    held.go_on()
    await asyncio.wait((other, *more[:2]), return_when=asyncio.FIRST_COMPLETED)
    await other
    assert not more[1].done()
    await held.proposed(6)
    held.go_on()
    await asyncio.gather(*more[:2])
    await greedy.close()
    await modest.close()


async def test_writes_that_are_too_much_work_are_refused_except_deletions(held: Held) -> None:
    channel = await connected(held.member)
    write_cost.KEYS_MAX = 90
    for method, request in (("Txn", counting(1)), ("DeleteRange", DELETE_ALL_AND_TELL)):
        with pytest.raises(RpcError) as caught:
            await ask(channel, method, request)
        assert (caught.value.code, caught.value.message) == TOO_LARGE
    deletion = ask(channel, "DeleteRange", DELETE_ALL)
    await held.proposed(1)
    again = ask(channel, "DeleteRange", DELETE_ALL)
    held.go_on()
    assert rpc_pb2.DeleteRangeResponse.FromString(await deletion).deleted == 100
    await held.proposed(2)
    held.go_on()
    assert rpc_pb2.DeleteRangeResponse.FromString(await again).deleted == 0
    await channel.close()


class Asked:
    """The part of a call that the test needs."""

    peer = "unix:"

    def __init__(self) -> None:
        self.cancelled = False
        self.writable = True
        self.failures: list[tuple[StatusCode, str]] = []

    def fail(self, code: StatusCode, message: str) -> None:
        self.failures.append((code, message))


async def test_writes_of_disconnected_clients_are_dropped(held: Held) -> None:
    door = admission.AdmissionControl(held.member.store, held.member.replica, 7)
    calls: list[Any] = [Asked() for _ in range(4)]
    for call in calls:
        door.propose(call, DECODED, TXN + counting(9).SerializeToString(), lambda *_: None, None)
    await held.proposed(2)
    calls[2].cancelled = True
    held.go_on()
    held.go_on()
    await held.proposed(3)
    held.go_on()
    await asyncio.sleep(0)
    assert held.total == 3


async def test_a_write_is_dropped_if_its_client_disconnects_while_it_is_estimated(held: Held) -> None:
    door = admission.AdmissionControl(held.member.store, held.member.replica, 7)
    calls: list[Any] = [Asked() for _ in range(2)]
    for call in calls:
        door.propose(call, DECODED, TXN + counting(9).SerializeToString(), lambda *_: None, None)
    calls[0].cancelled = True
    await held.proposed(1)
    held.go_on()
    await asyncio.sleep(0)
    assert held.total == 1


async def test_a_write_that_waits_longer_than_its_timeout_fails(
    held: Held, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without a quorum, each write in progress uses up its whole timeout, and thousands may wait."""
    door = admission.AdmissionControl(held.member.store, held.member.replica, 7)
    calls: list[Any] = [Asked() for _ in range(4)]
    for call in calls:
        door.propose(call, DECODED, TXN + counting(9).SerializeToString(), lambda *_: None, None)
    await held.proposed(2)
    loop = asyncio.get_running_loop()
    later = loop.time() + 8
    with monkeypatch.context() as patched:
        patched.setattr(loop, "time", lambda: later)
        for _, on_done, *_ in held.waiting:
            on_done(None, RequestTimeout(7, outcome_unknown=True))
        await asyncio.sleep(0)
    assert [call.failures for call in calls] == [[], [], [TIMED_OUT], [TIMED_OUT]]
    assert held.total == 2


async def test_waiting_writes_are_held_in_memory_only_once(held: Held) -> None:
    """Decoded, a request of many small operations takes twenty times its bytes."""
    door = admission.AdmissionControl(held.member.store, held.member.replica, 7)
    for _ in range(4):
        call: Any = Asked()
        door.propose(call, DECODED, TXN + counting(9).SerializeToString(), lambda *_: None, DECODED)
    await held.proposed(2)
    decoded = [request is not None for _, _, request, _ in held.waiting]
    held.go_on()
    held.go_on()
    await held.proposed(4)
    decoded += [request is not None for _, _, request, _ in held.waiting]
    assert decoded == [True, True, False, False]
