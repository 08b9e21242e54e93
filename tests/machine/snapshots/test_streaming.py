"""A large snapshot is decoded in slices, to the same state as in one piece."""

import enum
import tracemalloc
import weakref
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass, field
from datetime import datetime
from random import Random
from typing import Any
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest

from oarlock import IncompatibleCode, StateMachine, StorageError, command
from oarlock.batteries import Dict, List, Parts, Queue, Set
from oarlock.host.garbage import free_some
from oarlock.library.named.state.structures import Structures
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.built_in.extensions import encode_enable
from oarlock.machine.built_in.sorting import sorted_in_steps
from oarlock.machine.ports import Chunks
from oarlock.machine.snapshots import cursor, reader
from oarlock.machine.snapshots.cursor import Cursor
from oarlock.machine.values.calls import encode_call
from tests.machine.snapshots.test_snapshot import apply

WHEN = datetime(2030, 10, 27, 2, 30, tzinfo=ZoneInfo("Europe/Oslo"), fold=1)


@pytest.fixture
def whole_loads(monkeypatch: pytest.MonkeyPatch) -> list[object]:
    """Make almost every value large, and list the snapshots that are decoded in one piece nevertheless."""
    monkeypatch.setattr(cursor, "SLICE_BYTES", 100)
    monkeypatch.setattr(reader, "WHOLE_BYTES_MAX", 0)
    loads: list[object] = []
    decode = reader.StateReader._decode_whole
    monkeypatch.setattr(reader.StateReader, "_decode_whole", lambda *given: loads.append(1) or decode(*given))
    return loads


def started(machine: Any) -> MachineAdapter:
    adapter = MachineAdapter(machine)
    apply(adapter, encode_enable(3))
    return adapter


def run(adapter: MachineAdapter, method: Any, *arguments: Any, time: int = 0) -> Any:
    [result] = apply(adapter, encode_call(method, arguments, {}), time=time)
    assert not isinstance(result, Exception)
    return result


def snapshot_of(adapter: MachineAdapter) -> bytes:
    capture = adapter.capture()
    data = b"".join(capture.chunks())
    capture.close()
    return data


def chunks_of(data: bytes, size: int = 37) -> Chunks:
    return Chunks(lambda: (data[start : start + size] for start in range(0, len(data), size)))


def loaded(machine: Any, data: bytes) -> MachineAdapter:
    adapter = MachineAdapter(machine)
    adapter.install(adapter.prepare(chunks_of(data)), 100)
    return adapter


class Note(pydantic.BaseModel):
    text: str
    rank: int = 0


@dataclass
class Order:
    number: int
    when: datetime = WHEN
    lines: list[str] = field(default_factory=list)


@dataclass
class RushOrder(Order):
    fee: int = 5


@dataclass
class Archive:
    title: str
    orders: list[Order]


class Shop(StateMachine):
    orders: dict[int, Order]
    by_customer: defaultdict[str, list[Order]]
    notes: list[Note]
    archive: Archive | None
    recent: deque[int]
    used: OrderedDict[str, int]
    counts: Counter[str]
    seen: set[tuple[int, str]]
    pair: tuple[str, list[int]]
    loose: Any

    def __init__(self) -> None:
        self.orders, self.by_customer, self.notes, self.archive = {}, defaultdict(list), [], None
        self.recent, self.used, self.counts = deque(maxlen=150), OrderedDict(), Counter()
        self.seen, self.pair, self.loose = set(), ("", []), None
        self.stock = Dict[str, Order]()

    @command
    def fill(self) -> None:
        for number in range(40):
            order = self.orders[number] = (Order if number % 3 else RushOrder)(
                number, lines=["line"] * number
            )
            self.by_customer[f"customer {number % 2}"].append(order)
            self.notes.append(Note(text="x") if number % 2 else Note(text="y" * 200, rank=0))
            self.used[f"key {number}"] = self.counts[f"key {number}"] = number
            self.seen.add((number, "seen"))
            self.stock.set(f"item {number}", Order(number), 60 if number % 2 else None)
        self.archive = Archive("old", [*self.orders.values()][:10])
        self.recent.extend(range(200))
        self.used.move_to_end("key 0")
        self.pair, self.loose = ("pair", [*range(200)]), {"rows": [[*range(120)], {"deep": "z" * 300}]}

    @command
    def count_stock(self) -> int:
        return len(self.stock)


@pytest.mark.slow
def test_containers_records_and_their_details_arrive_in_slices(whole_loads: list[object]) -> None:
    run(source := started(before := Shop()), Shop.fill)
    target = loaded(after := Shop(), snapshot_of(source))
    assert not whole_loads
    for name in Shop.__annotations__.keys() - {"seen"}:
        assert repr(getattr(after, name)) == repr(getattr(before, name))
    assert (after.seen, repr(after.stock.copy())) == (before.seen, repr(before.stock.copy()))
    assert after.archive is not None
    assert after.orders[38] is after.by_customer["customer 0"][-1]
    assert after.orders[3] is after.archive.orders[3]
    assert [each.model_fields_set for each in after.notes] == [each.model_fields_set for each in before.notes]
    assert run(target, Shop.count_stock, time=59_000) == 40
    assert run(target, Shop.count_stock, time=61_000) == 20


class Depot(Parts):
    def __init__(self) -> None:
        self.tasks, self.rows, self.tags = Queue[Order](), List[list[list[int]]](), Set[str]()

    @command
    def fill(self) -> None:
        for number in range(30):
            self.tasks.put(Order(number))
            self.rows.append([row := [number], row])
            self.tags.add(f"tag {number}")


@pytest.mark.slow
def test_batteries_are_restored_beside_the_state_which_changes_only_at_once(
    whole_loads: list[object],
) -> None:
    run(source := started(Depot()), Depot.fill)
    target = MachineAdapter(depot := Depot())
    tags = depot.tags
    prepared = target.prepare(chunks_of(data := snapshot_of(source)))
    assert (sorted(prepared.batteries), len(tags)) == ([("rows",), ("tags",), ("tasks",)], 0)
    target.install(prepared, source.applied_index)
    assert (whole_loads, len(tags), snapshot_of(target)) == ([], 30, data)
    assert depot.rows[7][0] is depot.rows[7][1]
    assert depot.rows[8] == [[8], [8]]


def shop_with(item: type) -> Any:
    class Store(StateMachine):
        def __init__(self) -> None:
            self.items: list[Any] = []

        @command
        def fill(self) -> None:
            self.items = [item(number) for number in range(50)]

    Store.__annotations__ = {"items": list[item]}  # type: ignore[valid-type]
    return Store()


def snapshot_with(item: type) -> bytes:
    run(source := started(store := shop_with(item)), type(store).fill)
    return snapshot_of(source)


def item_class(*fields: Any) -> type:
    return msgspec.defstruct("Item", [("number", int), *fields])


def test_a_class_with_a_new_field_loads_in_slices(whole_loads: list[object]) -> None:
    store = shop_with(newer := item_class(("colour", str, "red")))
    loaded(store, snapshot_with(item_class()))
    assert (store.items, whole_loads) == ([newer(number) for number in range(50)], [])


def test_a_field_that_would_be_lost_is_refused_as_in_one_piece(whole_loads: list[object]) -> None:
    data = snapshot_with(item_class())
    with pytest.raises(IncompatibleCode, match="has the field or part 'number'"):
        loaded(shop_with(msgspec.defstruct("Item", [("other", int, 0)])), data)


def test_a_snapshot_that_needs_a_translation_loads_in_one_piece(whole_loads: list[object]) -> None:
    older, newer = (enum.Enum("Colour", names) for names in ("RED BLUE", "BLUE RED"))  # type: ignore[misc]
    data = snapshot_with(item_class(("colour", older, older.RED)))
    loaded(store := shop_with(item_class(("colour", newer, newer.BLUE))), data)
    assert ({each.colour for each in store.items}, len(whole_loads)) == ({newer.RED}, 1)


def test_a_snapshot_that_fails_halfway_leaves_the_state_as_it_was(whole_loads: list[object]) -> None:
    run(source := started(Structures()), Structures.dict_update, "new", {str(n): b"x" for n in range(99)})
    run(target := started(machine := Structures()), Structures.dict_set, "old", "key", b"value")
    data, readings = snapshot_of(source), []

    def chunks() -> Any:
        readings.append(None)
        yield data[:400]
        if len(readings) > 2:
            raise StorageError("the disk failed")
        yield data[400:]

    with pytest.raises(StorageError, match="the disk failed"):
        target.prepare(Chunks(chunks))
    assert (list(machine._structures), whole_loads) == (["old"], [])
    with pytest.raises(IncompatibleCode, match="truncated"):
        target.prepare([data[:-50]])


@pytest.mark.slow
def test_named_structures_load_with_little_more_memory_than_they_take() -> None:
    source, random = started(Structures()), Random(1)
    run(source, Structures.dict_update, "d", {str(number): random.randbytes(2000) for number in range(5000)})
    chunks, target = chunks_of(data := snapshot_of(source), 1 << 16), MachineAdapter(Structures())
    tracemalloc.start()
    try:
        target.install(target.prepare(chunks), source.applied_index)
        kept, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 1.2 * kept
    assert snapshot_of(target) == data


@pytest.mark.parametrize("size", [1, 7, 1000])
def test_a_cursor_finds_the_end_of_each_value_wherever_the_chunks_end(
    whole_loads: list[object], size: int
) -> None:
    values = [1, "x" * 500, {"rows": [[*range(300)], b"y" * 101]}, [], None]
    at = Cursor(chunks_of(b"".join(map(msgspec.msgpack.encode, values)), size))
    assert [msgspec.msgpack.decode(at.take()) for _ in values] == values
    with pytest.raises(msgspec.DecodeError, match="truncated"):
        at.skip()


@pytest.mark.parametrize("items", [[], [*range(40_000)], Random(1).choices(range(30_000), k=40_000)], ids=len)
def test_sorting_in_steps_sorts(items: list[int]) -> None:
    assert sorted_in_steps(items) == sorted(items)


def test_unloaded_structures_are_freed_once_no_capture_reads_them(whole_loads: list[object]) -> None:
    run(source := started(Structures()), Structures.dict_update, "d", {str(n): b"x" for n in range(99)})
    target = loaded(machine := Structures(), data := snapshot_of(source))
    battery, capture = weakref.ref(machine._structures["d"].battery), target.capture()
    assert machine.unload() == []
    assert b"".join(capture.chunks()) == data
    capture.close()
    garbage = machine.unload()
    while garbage:
        free_some(garbage)
    assert battery() is None
