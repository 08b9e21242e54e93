"""Results that are long, or do not fit into a message."""

import asyncio
import gc
import sys
import tracemalloc
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import msgspec
import pytest

import oarlock
from oarlock.batteries import Dict
from oarlock.library import results
from oarlock.library.methods import Methods
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.values.calls import Call, encode_query, spec_of
from oarlock.machine.values.results import Results
from oarlock.wire.framing import FRAME_BYTES_MAX
from tests.harness.members import Members
from tests.library.remote.office import Office, until_waiting
from tests.polling import PATIENCE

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
    def anything(self) -> Any:
        return self.numbers

    @oarlock.query
    def pairs(self) -> list[tuple[str, float]]:
        return []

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


@pytest.mark.slow
async def test_the_error_says_that_the_command_was_applied(members: Members) -> None:
    await members.start(kind=Exporter)
    client = members.connect(kind=Exporter)
    with pytest.raises(oarlock.OarlockError, match="the command was applied") as raised:
        await client.submit(Exporter.export)
    assert type(raised.value) is oarlock.ResultTooLarge
    assert await client.submit(Exporter.spend, "exports", 1) == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    "read",
    [
        lambda client: client.query(Archive.report),
        lambda client: anext(client.watch(Archive.report)),
        lambda client: client.watch(Archive.report).wait_while(Report([]), PATIENCE),
        lambda client: client.query(Archive.lines, LONG, 4096),
    ],
)
async def test_a_result_that_is_too_large_is_encoded_only_up_to_the_limit(
    members: Members, read: Callable[..., Any]
) -> None:
    member = await members.start(kind=Archive)
    await member.submit(Archive.fill, 512, 0)
    client = members.connect(kind=Archive)
    tracemalloc.start()
    try:
        with pytest.raises(oarlock.UsageError) as raised:
            await read(client)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 2 * FRAME_BYTES_MAX
    raised.match("the limit is 67,108,864 bytes, so read the data in parts")


@pytest.mark.slow
async def test_a_watch_fails_when_its_result_becomes_too_large(members: Members) -> None:
    member = await members.start(kind=Archive)
    remote, local = members.connect(kind=Archive).watch(Archive.report), member.watch(Archive.report)
    assert await anext(remote) == await anext(local) == Report([])
    failing, working = asyncio.create_task(anext(remote)), asyncio.create_task(anext(local))
    await until_waiting(members, 2)
    await member.submit(Archive.fill, 65, 0)
    with pytest.raises(oarlock.UsageError, match="too large"):
        await failing
    assert len((await working).pages) == len((await member.query(Archive.report)).pages) == 65


@pytest.mark.slow
async def test_a_result_just_below_the_limit_is_encoded_once(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    await members.start(kind=Archive)
    client, size, sizes = members.connect(kind=Archive), FRAME_BYTES_MAX - 50, []
    encode = Results.encode_within
    monkeypatch.delattr(Results, "encode")
    monkeypatch.setattr(
        Results,
        "encode_within",
        lambda spec, value, limit: sizes.append(len(value)) or encode(spec, value, limit),
    )
    assert len(await client.query(Archive.blob, size)) == size
    assert sizes == [size]


@pytest.mark.slow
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
    has_tuples = type(next(iter(value))) is tuple  # Under `Any`, they would need tags.
    whole, spec = msgspec.msgpack.encode(value), spec_of(Archive.pairs if has_tuples else Archive.anything)

    async def encoded(limit: int | None) -> Any:
        return await results.draft_of(value, spec, Call("table"), limit, in_slices=True).encode()

    assert await encoded(None) == await encoded(len(whole)) == whole
    assert isinstance(await encoded(len(whole) - 1), results.TooLarge)


def between_slices(monkeypatch: pytest.MonkeyPatch, action: Callable[[], Any]) -> None:
    """Await an action once, after the next long result has been read and before it is encoded."""
    encode = results.LongResult.encode

    async def interrupted(result: results.LongResult) -> Any:
        monkeypatch.setattr(results.LongResult, "encode", encode)
        await action()
        return await encode(result)

    monkeypatch.setattr(results.LongResult, "encode", interrupted)


@pytest.mark.slow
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


@pytest.mark.slow
async def test_a_long_result_with_a_mutable_item_is_read_again_in_one_step(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = await members.start(kind=Archive)
    await member.submit(Archive.fill, 0, LONG)
    await member.submit(Archive.put, LONG, [1])
    between_slices(monkeypatch, lambda: member.submit(Archive.put, 0, 7))
    table = await members.connect(kind=Archive).query(Archive.table)
    assert (table[0], table[LONG]) == (7, [1])


@pytest.mark.slow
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
    await until_waiting(members, 1)
    between_slices(monkeypatch, lambda: member.submit(Archive.put, 0, 2))
    await member.submit(Archive.put, 0, 1)  # The member encodes an equal result, and the command above runs.
    assert (await asyncio.wait_for(waiting, PATIENCE / 2))[0] == 2


@pytest.mark.slow
async def test_watchers_hold_no_copy_of_a_long_result_while_they_wait_for_their_turn(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = await members.start(kind=Archive)
    await member.submit(Archive.fill, 0, LONG)
    watch, copies = members.connect(kind=Archive).watch(Archive.table), []

    async def count_copies() -> None:
        copies.append(sum(type(each) is results.LongResult for each in gc.get_objects()))

    gc.collect()
    between_slices(monkeypatch, count_copies)
    await watch.wait_while({}, PATIENCE)
    assert copies == [1]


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


def person(number: int) -> dict[str, Any]:
    return {"name": "Ada", "age": number, "tags": ["a", "b"], "position": {"x": 1.0, "y": None}}


class People(oarlock.StateMachine):
    @oarlock.query
    def nested(self, count: int) -> tuple[int, dict[str, Any]]:
        return count, {"all": [person(0)] * count, "by number": dict.fromkeys(range(count), person(1))}


@pytest.mark.slow
def test_encoding_takes_no_python_calls_for_each_item() -> None:
    methods = Methods(MachineAdapter(people := People()))

    def calls_for(count: int) -> int:
        call = encode_query(people, People.nested, (count,), {})
        run, events = methods.prepare_query(call, FRAME_BYTES_MAX).run, []
        sys.setprofile(lambda _frame, event, _argument: events.append(event))
        try:
            encoded = run()
        finally:
            sys.setprofile(None)
        assert encoded == msgspec.msgpack.encode(people.nested(count))
        return events.count("call")

    assert calls_for(20_000) < 50


@dataclass(frozen=True)
class Sealed(Exception):
    pages: int


class Sealing(Archive):
    @oarlock.query
    def unless_sealed(self) -> dict[int, Any]:
        if self.pages:
            raise Sealed(self.pages)
        return self.numbers


@pytest.mark.slow
async def test_a_long_query_that_runs_again_can_raise_a_frozen_exception(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = await members.start(kind=Sealing)
    await member.submit(Sealing.fill, 0, LONG)

    async def give_up(_: results.LongResult) -> None:
        await member.submit(Sealing.fill, 1, 0)

    monkeypatch.setattr(results.LongResult, "encode", give_up)
    with pytest.raises(Sealed):
        await members.connect(kind=Sealing).query(Sealing.unless_sealed)
