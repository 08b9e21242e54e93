"""Arguments that are far too large are refused before they are checked, and such a result is explained."""

import tracemalloc
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import pydantic
import pytest

import oarlock
from oarlock.library.remote.json_calls import call_with_json
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.ports import Command
from oarlock.machine.values.calls import MethodSignature, encode_call
from oarlock.machine.values.gate import Boundary, Gate
from oarlock.machine.values.sizes import check_arguments
from tests.library.remote.conftest import members as members
from tests.polling import PATIENCE

LIMIT = 4096
TOO_LARGE = f"have more than {2 * LIMIT} bytes; the limit is {LIMIT}"


@dataclass
class Line:
    amount: int


class Endless(Line):
    def __getattribute__(self, name: str) -> object:
        raise MemoryError


class Ledger(oarlock.StateMachine):
    @oarlock.command
    def book(self, lines: list[Line]) -> int:
        return len(lines)

    @oarlock.command
    def export(self) -> Line:
        return Endless(0)

    @oarlock.query
    def count(self, lines: list[Line]) -> int:
        return len(lines)


async def test_a_member_refuses_the_size_before_it_finds_the_mismatch(members):
    member = await members.start(kind=Ledger, limits=oarlock.RuntimeLimits(batch_bytes_max=LIMIT))
    async with await member.session() as session:
        for caller in (member, session) * 2:  # A method's first call takes another way than later ones.
            with pytest.raises(oarlock.UsageError, match=TOO_LARGE):
                await caller.submit(Ledger.book, lines=[Line("no number")] * LIMIT)
            with pytest.raises(oarlock.UsageError, match="does not match"):
                await caller.submit(Ledger.book, [Line("no number")])
            assert await caller.submit(Ledger.book, [Line(1)] * 400) == 400


class Page(pydantic.BaseModel):
    text: str
    first: Page | None = pydantic.Field(None, exclude=True)

    @cached_property
    def book(self) -> list[Page]:
        return [self]


class Shelf(pydantic.BaseModel):
    title: str = ""
    rows: list[list[int]] = []


@pytest.mark.parametrize(
    "fields",
    [
        pytest.param({"title": "x" * 3 * LIMIT}, id="one long text"),
        pytest.param({"rows": [[0] * 3 * LIMIT]}, id="one long list"),
        pytest.param({"rows": [[0] * LIMIT for _ in range(10)]}, id="a column of lists"),
    ],
)
def test_an_exact_argument_is_measured_unless_it_is_small(fields):
    @oarlock.command
    def swap(self, first: Shelf, second: Shelf) -> None: ...

    spec, large = MethodSignature(swap), Shelf(**fields)
    for args in ((large, Shelf()), (Shelf(), large)):
        with pytest.raises(oarlock.UsageError, match=TOO_LARGE):
            spec.encode("", args, {}, LIMIT)
        assert spec.encode("", args, {}, 100 * LIMIT) == spec.encode("", args, {})


def test_a_long_text_beside_a_small_model_is_measured():
    @oarlock.command
    def put(self, text: str, shelf: Shelf) -> None: ...

    with pytest.raises(oarlock.UsageError, match=TOO_LARGE):
        MethodSignature(put).encode("", ("x" * 3 * LIMIT, Shelf()), {}, LIMIT)


def test_untyped_data_that_repeats_a_text_is_refused_with_little_memory():
    @oarlock.command
    def write(self, lines: Any) -> None: ...

    spec, lines = MethodSignature(write), ["x" * 1000] * 1000
    assert spec.encode("", (lines[:1],), {}, LIMIT)
    with little_memory(), pytest.raises(oarlock.UsageError, match=TOO_LARGE):
        spec.encode("", (lines,), {}, LIMIT)


@pytest.mark.parametrize("rows", [1, 10])
def test_the_proof_of_an_argument_with_many_items_ends_early(rows):
    gate = Gate(list[list[Line]], Boundary.ARGUMENT, "")
    lines = [[Line(number) for number in range(60_000 // rows)] for _ in range(rows)]
    assert gate.pass_exact([[Line(1)]], bytes_max=LIMIT)
    with little_memory():
        assert gate.pass_exact(lines, bytes_max=1 << 30) is None
    assert gate.pass_exact(lines)


@dataclass
class Chapter:
    text: str
    following: Chapter | None = None


@contextmanager
def little_memory():
    tracemalloc.start()
    try:
        yield
        assert tracemalloc.get_traced_memory()[1] < 100 * LIMIT
    finally:
        tracemalloc.stop()


def test_a_model_is_measured_without_what_leads_back_to_it():
    page = Page(text="x" * LIMIT)
    page.first = page.book[0]
    with little_memory():
        check_arguments("print", (page,), LIMIT)
    with pytest.raises(oarlock.UsageError, match=TOO_LARGE):
        check_arguments("print", ([page] * 3,), LIMIT)


def test_a_record_that_contains_itself_is_not_written_again_and_again():
    @oarlock.command
    def write(self, chapter: Chapter) -> None: ...

    spec, chapter = MethodSignature(write), Chapter("x" * 1000)
    assert spec.encode("", (Chapter("", chapter),), {}, LIMIT)
    chapter.following = chapter
    with little_memory(), pytest.raises(oarlock.UsageError, match="contains itself"):
        spec.encode("", (chapter,), {}, LIMIT)


class Text(pydantic.BaseModel):
    text: str


class Note(Text):
    about: Any = None


@pytest.mark.parametrize("annotation", [Note, Text])
def test_a_model_whose_untyped_field_leads_back_to_it_is_refused_with_little_memory(annotation):
    def write(self, note): ...

    write.__annotations__ = {"note": annotation}
    spec, note = MethodSignature(oarlock.command(write)), Note(text="x" * 1000)
    assert spec.encode("", (Note(text="", about={"text": note.text}),), {}, LIMIT)
    note.about = note
    with little_memory(), pytest.raises(oarlock.UsageError, match="Circular reference"):
        spec.encode("", (note,), {}, LIMIT)


def test_plain_data_that_contains_itself_is_refused_with_little_memory():
    @oarlock.command
    def write(self, lines: Any) -> None: ...

    spec, lines = MethodSignature(write), ["x" * 1000]
    assert spec.encode("", (lines,), {}, LIMIT)
    lines.append(lines)
    with little_memory(), pytest.raises(oarlock.UsageError, match="contains itself"):
        spec.encode("", (lines,), {}, LIMIT)


async def test_json_is_measured_before_it_is_converted_but_not_for_a_query(members):
    await members.start(kind=Ledger, limits=oarlock.RuntimeLimits(batch_bytes_max=LIMIT))
    client = members.connect("a", Ledger)
    await client.wait_for_leader()
    lines = b"[" + b",".join([b'{"amount": 1}'] * LIMIT) + b"]"
    with pytest.raises(oarlock.UsageError, match=TOO_LARGE):
        await call_with_json(client._access, "book", [lines[:-1]], {}, PATIENCE)
    assert await call_with_json(client._access, "count", [lines], {}, PATIENCE) == str(LIMIT)


def test_a_member_without_the_memory_for_a_result_says_how_to_get_past_the_command():
    with pytest.raises(MemoryError) as raised:
        MachineAdapter(Ledger()).apply([Command(1, 0, encode_call(Ledger.export, (), {}))], 1)
    [note] = raised.value.__notes__
    assert "or for its result" in note
    assert 'skip=["1:' in note
