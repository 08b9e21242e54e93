"""A capture in slices has the outcome of a capture in one piece, which is how Oarlock 0.4 makes all."""

import tracemalloc
from collections import Counter, OrderedDict, defaultdict, deque
from contextlib import closing
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from typing import Annotated, Any, NamedTuple, TypedDict
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest

from oarlock import StateMachine, after_restore, command
from oarlock.batteries import Dict, Parts, Queue
from oarlock.library.consistency.replay_check import state_sums
from oarlock.machine import CaptureFailed
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.encoding import unordered_checksum
from oarlock.machine.encoding.graph import Comparison
from oarlock.machine.snapshots import sliced_state, writer
from oarlock.machine.snapshots.census import Slicing, weight
from oarlock.machine.snapshots.state_capture import CapturedPart
from oarlock.machine.snapshots.writer import StateWriter

SMALL, NEVER = Slicing(large=0, slice=40), Slicing(large=10**9)
N = 70


@dataclass
class Article:
    name: str
    tags: list[str] = field(default_factory=list)


@dataclass
class Book(Article):
    pages: int = 0


@dataclass(frozen=True)
class Key:
    number: int


@dataclass(frozen=True, eq=False)
class Token:
    number: int


class Model(pydantic.BaseModel):
    name: str
    count: int = 0


class Catalog(pydantic.BaseModel):
    title: str = ""
    models: dict[int, Model]


class CheckedCatalog(pydantic.BaseModel):
    models: Annotated[list[Model], pydantic.Field(max_length=1000)]


@dataclass
class Tenant:
    name: str
    articles: dict[int, Article] = field(default_factory=dict)
    log: list[int] = field(default_factory=list)


@dataclass
class Totalled:
    amounts: list[int]

    def __post_init__(self) -> None:
        self.total = sum(self.amounts)


class Renamed(msgspec.Struct, rename="upper"):
    models: list[Model]


class Pair(NamedTuple):
    left: list[Model]
    right: list[Model]


class Typed(TypedDict):
    name: str
    models: list[Model]


def articles(count: int = N) -> dict[int, Article]:
    return {number: Article(f"article {number}", ["new"]) for number in range(count)}


def models() -> list[Model]:
    return [Model(name="a", count=number) if number % 3 else Model(name="b") for number in range(N)]


def dates(zone: Any) -> list[datetime]:
    return [datetime(2030, 1, 1, tzinfo=UTC if number < 60 else zone) for number in range(N)]


def holder(annotation: Any, initial: Any = None) -> type[Any]:
    class Holder(StateMachine):
        __annotations__ = {"before": list[Article], "value": annotation, "after": list[Article]}

        def __init__(self) -> None:
            self.before, self.value, self.after = [], initial and initial(), []

        @command
        def put(self, before: int) -> None:
            self.before, self.value, self.after = [], None, []

    return Holder


def filled(annotation: Any, value: Any, level: int = 3) -> MachineAdapter:
    adapter = member(holder(annotation | None)(), level)
    adapter.machine.value = value
    return adapter


def member(machine: Any, level: int = 3) -> Any:
    adapter = MachineAdapter(machine)
    adapter.extensions.enable(level)
    return adapter


def snapshot(adapter: Any, slicing: Slicing) -> bytes:
    adapter.backend.writer.slicing = slicing
    with closing(adapter.capture()) as capture:
        return b"".join(capture.chunks())


def sums(adapter: Any, slicing: Slicing) -> dict[str, int]:
    adapter.backend.writer.slicing = slicing
    return state_sums(adapter)


def restored(adapter: Any, data: bytes) -> Any:
    """Return a state machine that has loaded a snapshot, after checking that it is a true copy."""
    other = member(type(adapter.machine)())
    other.install(other.prepare([data]), 1)
    comparison = Comparison(of_state=True)
    assert (comparison.differences(adapter.machine, other.machine), comparison.unset_differs) == ([], False)
    return other.machine


@pytest.fixture(autouse=True)
def in_one_piece(monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """Let small states have the checksums of large ones, and collect the states that are not sliced."""
    monkeypatch.setattr(writer, "WALKED_BYTES_MAX", 0)
    for module in (unordered_checksum, sliced_state):
        monkeypatch.setattr(module, "SLICE_BYTES", 100)
    states, encode = [], StateWriter._encode_whole
    monkeypatch.setattr(
        StateWriter, "_encode_whole", lambda *given: states.append(given[1]) or encode(*given)
    )
    return states


SLICED = {
    "dictionary": (dict[int, Article], articles),
    "list": (list[Article], lambda: [*articles().values()]),
    "tuple": (tuple[int, ...], lambda: tuple(range(N))),
    "deque": (deque[Model], lambda: deque(models(), 500)),
    "counter": (Counter[int], lambda: Counter(range(N))),
    "ordered": (OrderedDict[int, Article], lambda: OrderedDict(articles())),
    "groups": (defaultdict[int, list[Model]], lambda: defaultdict(list, {1: models(), 2: [], 3: models()})),
    "models": (dict[int, Model], lambda: dict(enumerate(models()))),
    "subclasses": (list[Article], lambda: [*articles().values(), Book("b", pages=3)]),
    "objects as keys": (dict[Key, int], lambda: {Key(number): number for number in range(N)}),
    "two levels": (
        dict[str, dict[int, Article]],
        lambda: {"a": articles(), "b": articles(2), "c": articles()},
    ),
    "records": (
        list[Tenant],
        lambda: [Tenant("a", articles(), [*range(N)]), Tenant("b"), Tenant("c", articles())],
    ),
    "in a model": (Catalog, lambda: Catalog(models=dict(enumerate(models())))),
    "renamed": (Renamed, lambda: Renamed(models())),
    "named tuple": (Pair, lambda: Pair(models(), models())),
    "typed dict": (list[Typed], lambda: [{"name": "a", "models": models()}]),
    "untyped": (dict[str, Any], lambda: {"a": [*range(N)], "b": {"c": [[number] for number in range(N)]}}),
    "offsets": (list[datetime], lambda: dates(timezone(timedelta(hours=2)))),
    "zones": (list[datetime], lambda: dates(ZoneInfo("Europe/Paris"))),
    "decimals": (dict[int, Decimal], lambda: {number: Decimal(number) / 4 for number in range(N)}),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", SLICED)
def test_slices_have_the_bytes_and_the_checksums_of_one_piece(name: str, in_one_piece: list[Any]) -> None:
    annotation, make = SLICED[name]
    adapter = filled(annotation, make())
    data, checksums = snapshot(adapter, SMALL), sums(adapter, SMALL)
    assert not in_one_piece
    assert sum(1 for _ in adapter.capture_state_steps()) > 4
    assert (data, checksums) == (snapshot(adapter, NEVER), sums(adapter, NEVER))
    restored(adapter, data)


def test_a_union_that_only_tags_tell_apart_leaves_the_checksums_in_slices(in_one_piece: list[Any]) -> None:
    adapter = filled(tuple[list[Model], Decimal, Key | Token | None], (models(), Decimal(1), None))
    checksums = sums(adapter, SMALL)
    assert not in_one_piece
    assert checksums == sums(adapter, NEVER)


def test_a_set_in_slices_differs_only_in_its_order(in_one_piece: list[Any]) -> None:
    adapter = filled(set[Key], {Key(number) for number in range(N)})
    data, checksums = snapshot(adapter, SMALL), sums(adapter, SMALL)
    assert not in_one_piece
    assert (sorted(data), checksums) == (sorted(snapshot(adapter, NEVER)), sums(adapter, NEVER))
    restored(adapter, data)


def test_objects_stay_shared_among_slices_and_attributes(in_one_piece: list[Any]) -> None:
    first, second = articles(), articles()
    second[N - 1], second[5].tags = first[0], first[N - 1].tags
    adapter = filled(list[dict[int, Article]], [first, second])
    adapter.machine.before, adapter.machine.after = [first[30]], [second[40]]
    copy = restored(adapter, snapshot(adapter, SMALL))
    assert not in_one_piece
    first, second = copy.value
    assert second[N - 1] is first[0]
    assert second[5].tags is first[N - 1].tags
    assert copy.before[0] is first[30]
    assert copy.after[0] is second[40]


def test_an_immutable_record_stays_shared_if_its_identity_matters(in_one_piece: list[Any]) -> None:
    tokens = [Token(number) for number in range(N)]
    adapter = filled(list[Token], [*tokens, tokens[0]])
    copy = restored(adapter, snapshot(adapter, SMALL))
    assert (in_one_piece, copy.value[0]) == ([], copy.value[-1])


def test_a_list_in_a_shared_tuple_stays_shared(in_one_piece: list[Any]) -> None:
    rows = [([number],) for number in range(N)]
    adapter = filled(list[tuple[list[int]]], [*rows, rows[0]])
    copy = restored(adapter, snapshot(adapter, SMALL))
    assert not in_one_piece
    assert copy.value[0][0] is copy.value[-1][0]


def with_a_lost_attribute() -> dict[int, Article]:
    found = articles()
    found[N - 2].owner = Key(1)
    return found


def with_an_object_in_two_sets() -> list[set[Token]]:
    tokens = [Token(number) for number in range(N)]
    return [{token} for token in (*tokens, tokens[0])]


REFUSED = {
    "lost attribute": (dict[int, Article], with_a_lost_attribute),
    "wrong type": (list[int], lambda: [*range(N), "text"]),
    "not storable": (list[Any], lambda: [*range(N), object()]),
    "changed class": (list[Any], lambda: [*range(N), (1, 2)]),
    "split between slices": (list[set[Token]], with_an_object_in_two_sets),
    "too long as a whole": (Annotated[list[int], msgspec.Meta(max_length=N - 1)], lambda: [*range(N)]),
}


@pytest.mark.parametrize("name", REFUSED)
def test_slices_refuse_what_one_piece_refuses(name: str) -> None:
    annotation, make = REFUSED[name]
    adapter, errors = filled(annotation, make()), []
    for slicing in (SMALL, NEVER):
        with pytest.raises(CaptureFailed) as failure:
            snapshot(adapter, slicing)
        errors.append(str(failure.value))
    assert errors[0] == errors[1]


@pytest.mark.parametrize(
    ("annotation", "make"),
    [
        (Totalled, lambda: Totalled([*range(N)])),
        (CheckedCatalog, lambda: CheckedCatalog(models=models())),
        (list[dict[int, Article]], lambda: [articles()] * 2),
    ],
)
def test_what_must_be_seen_as_a_whole_is_stored_as_in_one_piece(annotation: Any, make: Any) -> None:
    adapter = filled(annotation, make())
    data = snapshot(adapter, SMALL)
    assert data == snapshot(adapter, NEVER)
    restored(adapter, data)


class Shop(StateMachine):
    groups: defaultdict[int, list[int]]

    def __init__(self) -> None:
        self.groups = defaultdict(lambda: [0])
        self.stock = Dict[int, Article]()
        self.orders = Queue[str]()
        self.default = Article("default")

    @command
    def add(self, group: int) -> None:
        self.groups[group].append(1)


def test_batteries_beside_a_large_attribute_are_sliced_too(in_one_piece: list[Any]) -> None:
    adapter = member(shop := Shop())
    for number, article in articles().items():
        shop.add(number)
        shop.stock.set(number, article)
    shop.orders.put("one")
    data, checksums = snapshot(adapter, SMALL), sums(adapter, SMALL)
    assert not in_one_piece
    assert (data, checksums) == (snapshot(adapter, NEVER), sums(adapter, NEVER))
    assert restored(adapter, data).groups[-1] == [0]


def test_an_object_that_an_item_shares_with_a_constant_is_found() -> None:
    adapter = member(shop := Shop())
    shop.groups.update({number: [number] for number in range(N)} | {N: shop.default.tags})
    with pytest.raises(CaptureFailed, match="a shared object would become two"):
        snapshot(adapter, SMALL)


class Forgetful(StateMachine):
    numbers: list[int]

    def __init__(self) -> None:
        self.numbers = []

    @command
    def add(self, number: int) -> None:
        self.numbers.append(number)

    @after_restore
    def trim(self) -> None:
        del self.numbers[N - 1 :]


def test_a_hook_sees_the_whole_state() -> None:
    adapter = member(Forgetful())
    adapter.machine.numbers += range(N)
    with pytest.raises(CaptureFailed, match="the number of items would change"):
        snapshot(adapter, SMALL)


class Ledger(StateMachine):
    def __init__(self) -> None:
        self.articles, self.total = {}, 0

    def snapshot(self) -> tuple[dict[int, Article], int]:
        return self.articles, self.total

    def restore(self, state: tuple[dict[int, Article], int]) -> None:
        self.articles, self.total = state


class Office(Parts):
    def __init__(self) -> None:
        self.stock = Dict[int, int]()
        self.ledger = Ledger()


def test_the_checksums_of_a_class_with_its_own_snapshot_are_sliced(in_one_piece: list[Any]) -> None:
    adapter = member(Office())
    adapter.machine.ledger.articles = articles()
    checksums = sums(adapter, SMALL)
    assert not in_one_piece
    assert checksums == sums(adapter, NEVER)


def test_abandoned_steps_release_the_batteries() -> None:
    adapter = member(office := Office())
    office.ledger.articles, adapter.backend.writer.slicing = articles(), SMALL
    with closing(adapter.capture_state_steps()) as steps:
        next(steps)
        assert any(office.stock._readers)
    assert not any(office.stock._readers)


def test_a_query_may_add_to_a_defaultdict_between_steps(in_one_piece: list[Any]) -> None:
    adapter = member(shop := Shop())
    shop.groups.update({number: [number] for number in range(N)})
    adapter.backend.writer.slicing = SMALL
    for number, _ in enumerate(adapter.capture_steps()):
        assert shop.groups[-1 - number] == [0]
    assert not in_one_piece


def test_slices_are_released_as_they_are_read() -> None:
    adapter = filled(dict[int, Article], articles())
    adapter.backend.writer.slicing = SMALL
    capture = adapter.capture()
    [state] = [each.state for each in capture._pieces if isinstance(each, CapturedPart)]
    before = state.size()
    assert sum(map(len, capture.chunks())) > before > 100 * state.size()


def test_a_cycle_does_not_make_a_small_state_large() -> None:
    ring: list[Any] = [1]
    ring.append(ring)
    assert weight([ring], 1000) < 10


@pytest.mark.slow
def test_slices_need_a_fraction_of_the_memory_of_one_piece() -> None:
    adapter, peaks = filled(dict[int, Article], articles(8000)), []
    for slicing in (NEVER, Slicing(large=0, slice=1000)):
        tracemalloc.start()
        snapshot(adapter, slicing)
        peaks.append(tracemalloc.get_traced_memory()[1])
        tracemalloc.stop()
    assert peaks[1] < peaks[0] / 5


@pytest.mark.parametrize("kind", [list, dict])
def test_a_query_that_reorders_a_container_between_slices_loses_no_item(
    kind: type, in_one_piece: Any
) -> None:
    items: Any = [*range(N)] if kind is list else dict.fromkeys(range(N), 0)
    adapter = filled(list[int] if kind is list else dict[int, int], items)
    adapter.backend.writer.slicing, steps = SMALL, adapter.capture_steps()
    with pytest.raises(StopIteration) as done:  # noqa: PT012
        while True:
            next(steps)
            if kind is list:
                items.reverse()
            else:
                items[first] = items.pop(first := next(iter(items)))
    other = member(type(adapter.machine)())
    with closing(done.value.value) as capture:
        other.install(other.prepare([b"".join(capture.chunks())]), 1)
    assert (sorted(other.machine.value), in_one_piece) == ([*range(N)], [])
