"""Caches and helpers, when a snapshot is verified or loaded."""

import functools
import itertools
import logging
import queue
import sqlite3
import textwrap
import threading
from collections import defaultdict
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any

import pytest

import oarlock
from oarlock import StateMachine, command, query
from oarlock.batteries import Dict, Parts
from oarlock.library.consistency.replay_check import state_sums
from oarlock.machine import CaptureFailed
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.snapshots.copies import copy_of
from oarlock.machine.values.calls import encode_call
from tests.machine.snapshots.test_snapshot import apply, copied


def member(machine: Any, level: int = 3) -> Any:
    adapter = MachineAdapter(machine)
    adapter.extensions.enable(level)
    return adapter


def call(adapter: Any, name: str, *arguments: Any) -> Any:
    [result] = apply(adapter, encode_call(getattr(type(adapter.machine), name), arguments, {}))
    return result


class Repository:
    def __init__(self, rows: list[str]) -> None:
        self.rows = rows

    def __call__(self, row: str) -> None:
        self.rows.append(row)


class Connected(Repository):
    def __init__(self, rows: list[str]) -> None:
        self.rows, self.changed = rows, threading.Event()


@dataclass
class Book:
    pages: dict[str, list[str]] = field(default_factory=lambda: {"main": []})


class Orders(StateMachine, caches=["add"]):
    book: Book
    same: Book

    def __init__(self, helper: Callable[[list[str]], Any] = Repository) -> None:
        self.book = self.same = Book()
        self.add = helper(self.book.pages["main"])

    @command
    def order(self, item: str) -> list[str]:
        self.add(item)
        return self.same.pages["main"]

    @command
    def clear(self) -> None:
        self.book.pages["main"] = []


class WrittenOrders(Orders):
    def snapshot(self) -> Book:
        return self.book

    def restore(self, book: Book) -> None:
        self.book = self.same = book


@pytest.mark.slow
@pytest.mark.parametrize("level", [2, 3])
@pytest.mark.parametrize("cls", [Orders, WrittenOrders])
@pytest.mark.parametrize(
    "helper",
    [
        Repository,
        Connected,
        lambda rows: lambda row: rows.append(row),
        lambda rows: functools.partial(list.append, rows),
    ],
)
def test_a_cache_that_refers_to_the_state_refers_to_the_loaded_one(helper: Any, cls: Any, level: int) -> None:
    first, fresh, used = (member(cls(helper), level) for _ in range(3))
    call(first, "order", "oar")
    call(used, "order", "lost")
    copied(first, fresh)
    assert call(fresh, "order", "boat") == ["oar", "boat"]
    copied(fresh, used)
    assert call(used, "order", "sail") == ["oar", "boat", "sail"]
    assert call(first, "order", "mast") == ["oar", "mast"]
    used.reset()
    assert call(used, "order", "new") == ["new"]


def test_a_cache_may_be_a_method_of_the_state_from_level_3() -> None:
    def make() -> Orders:
        return Orders(lambda rows: rows.append)

    assert not member(make(), level=2).snapshots_enabled
    call(source := member(make()), "order", "oar")
    copied(source, target := member(make()))
    assert call(target, "order", "boat") == ["oar", "boat"]


def test_no_snapshot_is_derived_once_the_state_has_left_a_cache_behind() -> None:
    adapter = member(Orders())
    call(adapter, "clear")
    with pytest.raises(CaptureFailed, match=r"attribute add, .* book\.pages\.main, which was replaced"):
        adapter.capture()


class Numbers:
    def __init__(self, counter: Any) -> None:
        self.counter = counter


def test_counters_factories_and_tables_of_methods_lead_to_the_loaded_state() -> None:
    class Desk(StateMachine, caches=["numbers", "handlers"]):
        ids: itertools.count
        issued: int = 0
        tickets: defaultdict[str, int]

        def __init__(self) -> None:
            self.ids, self.tickets = itertools.count(1), defaultdict(self._issue)
            self.numbers, self.handlers = Numbers(self.ids), {"ticket": self._ticket}

        def _issue(self) -> int:
            self.issued += 1
            return next(self.numbers.counter)

        def _ticket(self, who: str) -> int:
            return self.tickets[who]

        @command
        def handle(self, who: str) -> tuple[int, int]:
            return self.handlers["ticket"](who), self.issued

    one, other = member(Desk()), member(Desk())
    for number, who in enumerate("abcd", 1):
        assert call(one, "handle", who) == (number, number)
        copied(one, other)
        one, other = other, one


@dataclass
class Job:
    runs: int = 0


class Index:
    def __init__(self) -> None:
        self.jobs: list[Job] = []


class Bus:
    def __init__(self) -> None:
        self.subscribers: list[Callable[[str], None]] = []

    def publish(self, event: str) -> None:
        for each in self.subscribers:
            each(event)


class Scheduler(StateMachine, caches=["due", "bus", "database"]):
    def __init__(self, database: sqlite3.Connection) -> None:
        self.jobs: list[Job] = []
        self.due, self.bus, self.database = Index(), Bus(), database
        self.take = lambda jobs: setattr(self, "jobs", jobs)

    @command
    def add(self) -> list[int]:
        self.jobs.append(job := Job())
        self.due.jobs.append(job)
        for each in self.due.jobs:
            each.runs += 1
        return [each.runs for each in self.jobs]

    def snapshot(self) -> list[Job]:
        return self.jobs

    def restore(self, jobs: list[Job]) -> None:
        self.take(jobs)
        self.due.jobs[:] = jobs
        self.bus.publish("restored")
        with self.database:
            self.database.execute("insert into restores values (1)")


def test_a_trial_restore_touches_no_cache_subscriber_or_connection() -> None:
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute("create table restores (n)")
        scheduler, events = Scheduler(database), list[str]()
        scheduler.bus.subscribers.append(events.append)
        call(adapter := member(scheduler), "add")
        with closing(adapter.capture(whole=True)) as capture:
            chunks = [*capture.chunks()]
        assert call(adapter, "add") == [2, 1]
        assert (events, database.execute("select * from restores").fetchall()) == ([], [])
        adapter.install(adapter.prepare(chunks), 9)
        assert call(adapter, "add") == [2, 1]
        assert (events, database.execute("select * from restores").fetchall()) == (["restored"], [(1,)])


class Memo:
    def __init__(self) -> None:
        self.values: dict[str, int] = {}
        self.lock = threading.Lock()


@dataclass
class Meter:
    calls: int = 0
    verbose: bool = False


class Sums(StateMachine, caches=["memo", "total", "cached", "meter", "options", "bus"]):
    items: list[int]

    def __init__(self) -> None:
        self.items, self.memo, self.total = [], Memo(), Decimal(0)
        self.cached = functools.cache(self._sum)
        self.meter, self.options, self.bus = Meter(), Meter(), Bus()

    def _sum(self) -> int:
        return sum(self.items)

    @command
    def add(self, item: int) -> None:
        self.items.append(item)
        self.memo.values.clear()
        self.cached.cache_clear()
        self.total = Decimal(0)
        self.meter.calls += 1
        self.bus.publish("added" if item else "nothing")

    @query
    def sums(self) -> list[Any]:
        self.total = self.total or Decimal(self._sum())
        return [
            self.memo.values.setdefault("sum", self._sum()),
            self.total,
            self.cached(),
            self.options.verbose,
        ]


class WrittenSums(Sums):
    def snapshot(self) -> list[int]:
        return self.items

    def restore(self, items: list[int]) -> None:
        self.items = items


def test_an_installed_snapshot_resets_what_queries_remember_and_keeps_the_rest() -> None:
    source, target, events = member(Sums()), member(sums := Sums()), list[str]()
    memo, sums.options.verbose = sums.memo, True
    sums.bus.subscribers.append(events.append)
    call(target, "add", 1)
    assert sums.sums() == [1, 1, 1, True]
    call(source, "add", 5)
    copied(source, target)
    assert sums.sums() == [5, 5, 5, True]
    call(target, "add", 1)
    assert (sums.memo is memo, sums.meter.calls, events) == (True, 2, ["added"] * 2)
    assert not target.backend.surprises


def test_the_caches_of_a_nested_state_machine_are_reset() -> None:
    class Owner(StateMachine):
        version: int = 0

        def __init__(self) -> None:
            self.inner = WrittenSums()

        @command
        def add(self, item: int) -> None:
            self.inner.add(item)

    source, target = member(Owner()), member(owner := Owner())
    call(target, "add", 1)
    assert owner.inner.sums()[0] == 1
    call(source, "add", 5)
    copied(source, target)
    assert owner.inner.sums()[:3] == [5, 5, 5]


class Names(StateMachine, caches=["seen"]):
    names: list[str]

    def __init__(self) -> None:
        self.names, self.seen = [], Memo()
        self.seen.changed = threading.Event()

    @command
    def add(self, name: str) -> bool:
        is_new = name not in self.seen.values
        self.seen.values[name] = 1
        self.names += [name] * is_new
        return is_new


def test_a_cache_that_is_kept_although_it_may_be_stale_is_named() -> None:
    call(target := member(Names()), "add", "ann")
    copied(member(Names()), target)
    assert "the cache seen is kept" in str(target.backend.surprises)


def test_a_hook_rebuilds_the_caches_after_those_of_the_parts() -> None:
    class Rebuilt(Names):
        @oarlock.after_restore
        def rebuild(self) -> None:
            self.seen.values = dict.fromkeys(self.names, 1)

    source, target = member(Rebuilt()), member(Rebuilt())
    call(source, "add", "ann")
    call(target, "add", "bob")
    copied(source, target)
    assert [call(target, "add", name) for name in ("ann", "bob")] == [False, True]
    assert not target.backend.surprises

    class Counted(Dict[str, int], caches=["total"]):
        total = 0

        @oarlock.after_restore
        def count(self) -> None:
            self.total = sum(self.copy().values())

    class Shop(Parts):
        def __init__(self) -> None:
            self.stock = Counted()

        @oarlock.after_restore
        def note(self) -> None:
            totals.append(self.stock.total)

    source, totals = member(Shop()), list[int]()
    source.machine.stock["oar"] = 3
    copied(source, member(Shop()))
    assert totals == [3]


def test_a_hook_that_changes_the_state_keeps_the_log() -> None:
    class Wrong(Names):
        @oarlock.after_restore
        def rebuild(self) -> None:
            self.names.append("restored")

    with pytest.raises(CaptureFailed, match="attribute names"):
        member(Wrong()).capture()


def test_an_object_in_a_battery_and_in_an_attribute_is_named() -> None:
    class Board(StateMachine):
        open: list[Job]

        def __init__(self) -> None:
            self.jobs, self.open = Dict[int, Job](), []

        @command
        def add(self, is_open: bool) -> None:
            job = self.jobs[len(self.jobs)] = Job()
            self.open += [job] * is_open

    call(at_once := member(Board()), "add", True)
    assert "in a battery and in the attribute open" in str(at_once.backend.surprises)
    later = member(Board())
    for is_open in (False, False):
        call(later, "add", is_open)
    assert not later.backend.surprises
    call(later, "add", True)
    later.capture_state().close()
    assert "in a battery and in the attribute open" in str(later.backend.surprises)


def test_a_client_that_is_no_cache_is_not_copied_and_does_not_keep_caches_stale() -> None:
    class Announcing(WrittenSums):
        def __init__(self) -> None:
            super().__init__()
            self.client = Bus()
            self.client.lock = threading.Lock()
            self.client.subscribers.append(lambda event: events.append(event))
            self.ids = (number for number in range(9))

        def restore(self, items: list[int]) -> None:
            self.items = items
            self.client.publish("restored")

    events = list[str]()
    source, target = member(Announcing()), member(sums := Announcing())
    source.capture().close()
    assert events == []
    call(source, "add", 5)
    call(target, "add", 1)
    assert sums.sums()[0] == 1
    copied(source, target)
    assert (sums.sums()[0], events) == (5, ["restored"])


class Outgoing(StateMachine, caches=["outbox"]):
    def __init__(self, on_restore: Callable[[Any], object]) -> None:
        self.sent, self.outbox = 0, queue.Queue[int]()
        self.on_restore = on_restore

    @command
    def send(self) -> None:
        self.sent += 1
        self.outbox.put(self.sent)

    def snapshot(self) -> int:
        return self.sent

    def restore(self, sent: int) -> None:
        self.on_restore(self)
        self.sent = sent


def with_body(body: str) -> Any:
    scope: dict[str, Any] = {"queue": queue}
    exec("def on_restore(self):\n" + textwrap.indent(body, " "), scope)
    return scope["on_restore"]


@pytest.mark.parametrize(
    "body",
    [
        "while self.outbox.qsize(): self.outbox.get_nowait()",
        "while self.outbox.qsize() > 0: self.outbox.get()",
        "while not self.outbox.empty(): self.outbox.get()",
        "try:\n while True: self.outbox.get_nowait()\nexcept queue.Empty: pass",
        "'%d of %d' % (len(self.outbox.queue), self.outbox.maxsize + 1)",
        "if self.outbox.full(): raise OverflowError",
        "self.again = [self.outbox]",
    ],
)
def test_a_restore_that_consults_a_connection_is_verified(body: str) -> None:
    outgoing = Outgoing(with_body(body))
    outgoing.again = [outgoing.outbox]
    call(adapter := member(outgoing), "send")
    with closing(adapter.capture(whole=True)) as capture:
        assert capture.verified
    assert outgoing.outbox.qsize() == 1


@pytest.mark.parametrize(
    ("body", "error"),
    [
        ("self.outbox.put(0)\nint('a:b')", "ValueError: invalid literal"),
        ("while True:\n try: self.outbox.get()\n except Exception: pass", "waits for a result"),
    ],
)
def test_a_trial_restore_that_fails_or_cannot_end_keeps_the_log(body: str, error: str) -> None:
    with pytest.raises(CaptureFailed, match=error):
        member(Outgoing(with_body(body))).capture()


def test_a_hook_that_fails_after_it_has_used_a_connection_keeps_the_log() -> None:
    class Failing(Names):
        @oarlock.after_restore
        def rebuild(self) -> None:
            self.seen.changed.set()
            raise KeyError("ann")

    with pytest.raises(CaptureFailed, match="KeyError: 'ann'"):
        member(Failing()).capture()


@pytest.mark.parametrize(
    ("wrap", "unwrap"),
    [
        (lambda add: add, lambda held: held),
        (lambda add: {"a": [(add,)]}, lambda held: held["a"][0][0]),
        (lambda add: {add}, lambda held: next(iter(held))),
        (functools.partial, lambda held: held),
    ],
)
def test_a_copied_function_does_not_lead_back_to_the_original(wrap: Any, unwrap: Any) -> None:
    rows = list[int]()
    copy = copy_of([rows, wrap(lambda row: rows.append(row)), wrap(rows.append)], [])
    unwrap(copy[1])(1)
    unwrap(copy[2])(2)
    assert (rows, copy[0]) == ([], [1, 2])


def test_an_index_that_a_hook_rebuilds_may_refer_to_items_that_move() -> None:
    class Jobs(StateMachine, caches=["by_place"]):
        jobs: list[Job]

        def __init__(self) -> None:
            self.jobs = [Job()]
            self.index()

        @oarlock.after_restore
        def index(self) -> None:
            self.by_place = dict(enumerate(self.jobs))

        @command
        def add(self) -> list[int]:
            self.jobs.insert(0, Job(7))
            self.index()
            self.by_place[1].runs += 1
            return [each.runs for each in self.jobs]

    call(source := member(Jobs()), "add")
    copied(source, target := member(Jobs()))
    assert call(target, "add") == [7, 8, 1]


class Row:
    copies = 0

    def __deepcopy__(self, memo: Any) -> Row:
        Row.copies += 1
        return Row()


class Catalogue(StateMachine, caches=["rows", "left"]):
    sold: int = 0

    def __init__(self) -> None:
        self.rows = {number: Row() for number in range(6000)}
        self.left = [*range(11_000)]

    @command
    def sell(self, number: int) -> int:
        self.sold += number in self.rows
        return self.left.pop()


@pytest.mark.slow
def test_a_large_cache_is_only_copied_for_code_that_could_change_it() -> None:
    class Refilled(Catalogue):
        @oarlock.after_restore
        def refill(self) -> None:
            del self.left[11_000 - self.sold :]
            self.left[0] -= 1

    for cls, last in ((Catalogue, 10_999), (Refilled, 10_998)):
        source, target = member(cls()), member(cls())
        for each in (source, target, target):
            call(each, "sell", 1)
        copied(source, target)
        assert (call(target, "sell", 1), source.machine.left[0], Row.copies) == (last, 0, 0)


def test_a_subclass_of_a_battery_has_settings_and_caches() -> None:
    class Stock(Dict[str, int], caches=["total", "outbox"]):
        def __init__(self, limit: int = 1) -> None:
            super().__init__()
            self.limit, self.log = limit, logging.getLogger(__name__)
            self.total, self.outbox = 0, queue.Queue[str]()

        @oarlock.after_restore
        def count(self) -> None:
            self.total = sum(self.copy().values())

        @command
        def deliver(self, item: str) -> int:
            self[item] = self.limit
            self.total += self.limit
            self.outbox.put(item)
            return self.total

    source, target = member(Stock(1)), member(stock := Stock(10))
    call(source, "deliver", "oar")
    call(target, "deliver", "lost")
    with closing(source.capture(whole=True)) as capture:
        target.install(target.prepare(capture.chunks()), 9)
    assert (call(target, "deliver", "sail"), stock.outbox.qsize()) == (11, 2)


def test_a_cached_property_that_a_query_fills_in_a_record_is_not_state() -> None:
    @dataclass
    class Order:
        prices: list[int]

        @functools.cached_property
        def total(self) -> int:
            return sum(self.prices)

    class Shop(StateMachine):
        orders: list[Order]

        def __init__(self) -> None:
            self.orders = []

        @command
        def place(self, price: int) -> None:
            self.orders.append(Order([price]))

    call(adapter := member(Shop()), "place", 3)
    checksums = state_sums(adapter)
    assert adapter.machine.orders[0].total == 3
    assert state_sums(adapter) == checksums
