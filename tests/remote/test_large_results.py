"""Results that are long, or do not fit into a message."""

from __future__ import annotations

import asyncio
import tracemalloc
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

import oarlock
from oarlock.batteries import Dict
from oarlock.library import results
from oarlock.library.remote.failures import Failure
from oarlock.machine.calls import MethodSignature
from oarlock.wire.framing import FRAME_BYTES_MAX
from tests.polling import PATIENCE
from tests.remote.office import Members, Office

MIB = bytes(1 << 20)
LONG = 2 * results.SLICE + 5


@dataclass
class Report:
    pages: list[bytes]


class Archive(oarlock.StateMachine):
    def __init__(self) -> None:
        self.pages = 0
        self.numbers: dict[int, Any] = {}

    @oarlock.command
    def fill(self, pages: int, numbers: int) -> None:
        self.pages, self.numbers = pages, dict.fromkeys(range(numbers), 0)

    @oarlock.command
    def put(self, key: int, value: Any) -> None:
        self.numbers[key] = value

    @oarlock.query
    def report(self) -> Report:
        return Report([MIB] * self.pages)

    @oarlock.query
    def table(self) -> dict[int, Any]:
        return self.numbers

    @oarlock.query
    def lines(self, count: int, size: int) -> list[bytes]:
        return [bytes(size)] * count

    @oarlock.query
    def blob(self, size: int) -> bytes:
        return bytes(size)


class Exporter(Office):
    @oarlock.command
    def export(self) -> bytes:
        self.hits.add("exports")
        return bytes(70 << 20)


async def test_the_error_says_that_the_command_was_applied(members: Members) -> None:
    await members.start(kind=Exporter)
    client = members.connect(kind=Exporter)
    with pytest.raises(oarlock.OarlockError, match="the command was applied") as raised:
        await client.submit(Exporter.export)
    assert type(raised.value) is oarlock.ResultTooLarge
    assert await client.submit(Exporter.spend, "exports", 1) == 0


def test_a_client_of_0_2_gets_no_error_that_invites_a_retry() -> None:
    failure = replace(Failure.of(oarlock.ResultTooLarge("applied")), subclass="")  # it ignores this field
    assert type(failure.exception()) is oarlock.OarlockError


@pytest.mark.parametrize(
    "read",
    [
        lambda client: client.query(Archive.report),
        lambda client: anext(client.watch(Archive.report)),
        lambda client: client.watch(Archive.report).wait_while(Report([]), PATIENCE),
        lambda client: client.query(Archive.lines, LONG, 2048),
    ],
)
async def test_a_result_that_is_too_large_is_not_encoded(members: Members, read: Callable[..., Any]) -> None:
    member = await members.start(kind=Archive)
    await member.submit(Archive.fill, 256, 0)
    client = members.connect(kind=Archive)
    tracemalloc.start()
    try:
        with pytest.raises(oarlock.UsageError) as raised:
            await read(client)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 16 << 20
    raised.match("has at least 268,...,... bytes.* the limit is 67,108,864, so read the data in parts")


async def test_a_watch_fails_when_its_result_becomes_too_large(members: Members) -> None:
    member = await members.start(kind=Archive)
    remote, local = members.connect(kind=Archive).watch(Archive.report), member.watch(Archive.report)
    assert await anext(remote) == await anext(local) == Report([])
    failing, working = asyncio.create_task(anext(remote)), asyncio.create_task(anext(local))
    await members.until_waiting(2)
    await member.submit(Archive.fill, 65, 0)
    with pytest.raises(oarlock.UsageError, match="too large"):
        await failing
    assert len((await working).pages) == len((await member.query(Archive.report)).pages) == 65


async def test_a_result_just_below_the_limit_is_encoded_once(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    await members.start(kind=Archive)
    client, size, sizes = members.connect(kind=Archive), FRAME_BYTES_MAX - 50, []
    encode = MethodSignature.encode_result
    monkeypatch.setattr(
        MethodSignature, "encode_result", lambda spec, value: sizes.append(len(value)) or encode(spec, value)
    )
    assert len(await client.query(Archive.blob, size)) == size
    assert sizes == [size]


@pytest.mark.parametrize(
    "collection",
    [
        lambda: list(range(results.SLICE)),
        lambda: {f"k{number}" for number in range(results.SLICE + 15)},
        lambda: {f"k{number}": b"v" if number % 3 else None for number in range(LONG)},
        lambda: [(f"é{number}", number / 2) for number in range(results.SLICE + 16)],
    ],
)
async def test_slices_give_the_same_bytes_as_one_encoding(collection: Callable[[], Any]) -> None:
    value = collection()
    draft = results.draft_of(value, msgspec.msgpack.encode, FRAME_BYTES_MAX, in_slices=True)
    assert await draft.encode() == msgspec.msgpack.encode(value)


def between_slices(monkeypatch: pytest.MonkeyPatch, action: Callable[[], Any]) -> None:
    """Await an action once, after the next long result has been read and before it is encoded."""
    encode = results.LongResult.encode

    async def interrupted(result: results.LongResult) -> Any:
        monkeypatch.setattr(results.LongResult, "encode", encode)
        await action()
        return await encode(result)

    monkeypatch.setattr(results.LongResult, "encode", interrupted)


async def test_a_command_runs_while_a_long_result_is_encoded_and_does_not_change_it(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = await members.start(kind=Archive)
    await member.submit(Archive.fill, 0, LONG)
    client = members.connect(kind=Archive)
    between_slices(monkeypatch, lambda: member.submit(Archive.put, LONG - 1, 7))
    assert await client.query(Archive.table) == dict.fromkeys(range(LONG), 0)
    tables = await asyncio.gather(*(client.query(Archive.table) for _ in range(3)))
    assert [table[LONG - 1] for table in tables] == [7, 7, 7]


async def test_a_long_result_with_a_mutable_item_is_read_again_in_one_step(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = await members.start(kind=Archive)
    await member.submit(Archive.fill, 0, LONG)
    await member.submit(Archive.put, LONG, [1])
    between_slices(monkeypatch, lambda: member.submit(Archive.put, 0, 7))
    table = await members.connect(kind=Archive).query(Archive.table)
    assert (table[0], table[LONG]) == (7, [1])


async def test_a_watch_of_a_long_result_misses_no_change_between_slices(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = await members.start(kind=Archive)
    await member.submit(Archive.fill, 0, LONG)
    watch = members.connect(kind=Archive).watch(Archive.table)
    await anext(watch)
    between_slices(monkeypatch, lambda: member.submit(Archive.put, 0, 1))  # before the caller is parked
    assert (await asyncio.wait_for(anext(watch), PATIENCE / 2))[0] == 1

    waiting = asyncio.create_task(anext(watch))
    await members.until_waiting(1)
    between_slices(monkeypatch, lambda: member.submit(Archive.put, 0, 2))
    await member.submit(Archive.put, 0, 1)  # The member encodes an equal result, and the command above runs.
    assert (await asyncio.wait_for(waiting, PATIENCE / 2))[0] == 2


async def test_a_long_local_result_is_a_copy_and_is_checked(members: Members) -> None:
    member = await members.start()
    settings = member.part(member.machine.settings)
    await settings.submit(Dict.update, items := {str(number): number for number in range(2000)})
    (await settings.query(Dict.copy)).clear()
    assert await settings.query(Dict.items) == list(items.items())
    member.machine.settings._items["0"] = "no number"
    for query in (Dict.copy, Dict.items):
        with pytest.raises(oarlock.UsageError, match="Expected `int`"):
            await settings.query(query)
