"""Structures by name: their calls, limits and snapshots, and the fixture for applications."""

import asyncio
import enum
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from itertools import islice
from queue import SimpleQueue
from random import Random
from typing import ClassVar
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest

import oarlock
from oarlock import sync
from oarlock.batteries import Full, List
from oarlock.library.named.client.values import Values
from oarlock.library.named.state import kinds, registry
from oarlock.library.named.state.kinds import ITEM_BYTES
from oarlock.library.named.state.queue_kind import TIMESTAMP
from oarlock.library.named.state.structures import Structures
from oarlock.machine import Command
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.built_in.extensions import LEVEL
from oarlock.machine.encoding.incremental import freeze
from oarlock.machine.values.calls import encode_call, spec_of
from oarlock.sync.in_memory import InMemoryMember
from tests.library.remote.office import record_evaluations, until_waiting
from tests.library.remote.test_parts import Shop
from tests.machine.built_in.expiry_histories import named_value
from tests.polling import PATIENCE

HOUR = timedelta(hours=1)
cluster = sync.connect(request_timeout=PATIENCE)  # as an application does, at import time


@dataclass
class Mail:
    to: str


@dataclass
class NewMail:
    to: str
    copies: dict[str, int] = field(default_factory=dict)


class Order(pydantic.BaseModel):
    count: pydantic.PositiveInt


def test_a_structure_exists_from_its_first_write_until_it_is_deleted(oarlock_member):
    flags, hits, seen = cluster.dict("flags", bool), cluster.counter("hits"), cluster.set("seen")
    assert (flags.get("a", False), flags.pop("a"), hits.get("a"), cluster.structures()) == (
        False,
        None,
        0,
        [],
    )
    flags.update({"a": True, "b": False})
    assert (flags.setdefault("a", False), flags.stale(HOUR).items()) == (True, [("a", True), ("b", False)])
    assert (hits.add("a", 2), hits.add("b"), hits.most_common(1)) == (2, 1, [("a", 2)])
    assert (seen.add("a"), seen.add("a"), seen.contains("a"), seen.copy()) == (True, False, True, {"a"})
    assert [(each.kind, each.size) for each in cluster.structures()] == [
        ("dict", 2),
        ("counter", 2),
        ("set", 1),
    ]
    with pytest.raises(oarlock.CommandFailed, match="'flags' is a dict, not a counter"):
        cluster.counter("flags").add("a")
    with pytest.raises(oarlock.UsageError, match="'flags' holds bool"):
        flags.set("a", "yes")
    with pytest.raises(oarlock.UsageError, match="is no Mail"):
        cluster.dict("flags", Mail).get("a")
    watch = flags.watch("a")
    assert next(watch) is True
    assert (cluster.delete("flags"), cluster.delete("flags"), watch.next(PATIENCE)) == (True, False, None)


def test_the_fixture_advances_the_clock_and_revokes_locks(oarlock_member):
    hits, mail = cluster.counter("hits"), cluster.queue("mail", Mail)
    assert hits.add("a", ttl=HOUR) == hits.add("b", ttl=3 * HOUR) == 1
    mail.put(Mail("ann"), delay=HOUR)
    assert (mail.waiting(), hits.stale(60).get("a")) == (0, 1)
    oarlock_member.advance(2 * HOUR)
    assert hits.stale(60).get("a") == 0
    assert (hits.copy(), mail.waiting()) == ({"b": 1}, 1)
    assert 3600 <= cluster.structures()[1].oldest < 7200
    with pytest.raises(oarlock.LockLost, match="revoked"), cluster.lock("door", ttl=HOUR):
        oarlock_member.revoke("door")
    with pytest.raises(oarlock.LockLost), cluster.lock("door", ttl=HOUR, timeout=0):
        oarlock_member.advance(HOUR)
    assert hits.size() == 0


def test_a_worker_gets_models_and_survives_an_item_of_another_type(oarlock_member):
    orders, seen = cluster.queue("orders", Order), []
    cluster.queue("orders").put({"count": -1})
    orders.put(Order(count=2))
    orders.put(Order(count=1), priority=-1)
    orders.take(timeout=0, attempts=1).run(lambda job: seen.append((job.item.count, job.token)))
    assert (seen, cluster.queue("orders").dead_letters()) == ([(1, 1), (2, 3)], [{"count": -1}])
    assert cluster.structures()[0].dead_letters == 1
    cluster.delete("orders")
    orders.put(Order(count=3))
    with orders.take() as job:
        assert job.token == 4


def test_replace_compares_values_and_an_older_type_erases_no_field(oarlock_member):
    new, old = cluster.dict("mail", NewMail), cluster.dict("mail", Mail)
    new.set("a", NewMail("ann"))
    old.set("a", old.get("a"))  # the new field has its default
    assert new.replace("a", NewMail("ann"), NewMail("bob", {"x": 1}))
    assert not new.replace("a", None, NewMail("cid"))
    for write in (lambda: old.replace("a", Mail("bob"), Mail("cid")), lambda: old.set("a", Mail("cid"))):
        with pytest.raises(oarlock.WrongVersion, match=r"retired=\['copies'\]"):
            write()
    cluster.dict("mail", Mail, retired=["copies"]).set("a", Mail("dan"))
    assert new.get("a") == NewMail("dan")


def test_an_older_type_moves_a_value_whole_or_not_at_all(oarlock_member):
    whole, old = NewMail("ann", {"x": 1}), cluster.dict("mail", Mail)
    cluster.dict("mail", NewMail).set("a", whole)
    old.set("b", old.pop("a"))
    cluster.queue("out", Mail).put(mail := old.get("b"))
    assert cluster.dict("mail", NewMail).copy() == {"b": whole}
    with cluster.queue("out", NewMail).take(timeout=0) as job:
        assert job.item == whole
    mail.to = "bob"
    for write in (
        lambda: old.set("c", mail),
        lambda: old.setdefault("c", mail),
        lambda: old.set("b", replace(mail)),
        lambda: cluster.dict("lists", list[Mail]).update({"c": [mail]}),
        lambda: cluster.queue("out", Mail).put(mail),
    ):
        with pytest.raises(oarlock.WrongVersion, match=r"retired=\['copies'\]"):
            write()
    cluster.queue("out", Mail, retired=["copies"]).put(mail)


def test_an_older_worker_does_not_pass_on_a_part_of_an_item(oarlock_member):
    cluster.queue("in", NewMail).put(NewMail("ann", {"x": 1}))
    with pytest.raises(oarlock.WrongVersion), cluster.queue("in", Mail).take(timeout=0) as job:
        cluster.queue("out", Mail).put(replace(job.item, to="bob"))
    assert cluster.queue("in").size() == 1


def test_a_value_keeps_its_zone_and_a_renumbered_enum_is_not_misread(oarlock_member):
    times = cluster.dict("times", datetime)
    assert (
        times.setdefault("a", datetime(2030, 1, 1, tzinfo=ZoneInfo("Asia/Tokyo"))).tzinfo.key == "Asia/Tokyo"
    )
    old, new = enum.Enum("State", "NEW PAID"), enum.Enum("State", "NEW CANCELLED PAID")
    cluster.dict("states", old).update({"a": old.NEW, "b": old.PAID})
    assert cluster.dict("states", new).get("a") is new.NEW
    assert cluster.dict("states", new).get("b") is new.PAID
    assert not cluster.dict("states", new).replace("a", new.PAID, None)
    assert not cluster.dict("states", new).replace("b", new.CANCELLED, None)
    assert cluster.dict("states", new).replace("b", new.PAID, new.PAID)
    cluster.dict("states", old).set("b", old.PAID)
    with pytest.raises(oarlock.UsageError, match="PAID, which would be read as CANCELLED"):
        cluster.dict("states", enum.Enum("State", "NEW CANCELLED SETTLED")).get("b")


def test_at_a_limit_only_writes_fail(oarlock_member, monkeypatch):
    monkeypatch.setattr(registry, "NAMES_MAX", 2)
    mail, flags = cluster.queue("mail", str), cluster.dict("flags", bool)
    mail.put("x" * 1000)
    flags.set("a", True)
    with pytest.raises(oarlock.CommandFailed, match="2 structures, which is the limit"):
        cluster.counter("hits").add("a")
    cluster.submit(Structures.limit, 1000)
    with pytest.raises(oarlock.CommandFailed, match="their limit is 1,000") as failed:
        mail.put("y")
    assert isinstance(failed.value.__cause__, Full)
    assert flags.get("a") is flags.replace("a", True, None) is True
    with cluster.lock("door"), mail.take():
        pass
    mail.put("y")


async def test_a_command_wakes_only_the_callers_of_its_name_and_key(members, monkeypatch):
    await members.start(kind=Structures)
    client = members.connect(kind=Structures)
    flags, mail = client.dict("flags", int), client.queue("mail", Mail)
    await flags.set("b", 0)

    async def take(queue):
        async with queue.take() as job:
            return job.item

    watches = flags.watch("a"), flags.watch("b"), flags.watch_all(), client.dict("other", int).watch("a")
    await asyncio.gather(*map(anext, watches))
    calls = *map(anext, watches), take(mail), take(client.queue("sms", Mail))
    a, b, everything, other, worker, idle = map(asyncio.ensure_future, calls)
    await until_waiting(members, 6)
    with monkeypatch.context() as patch:
        evaluated = record_evaluations(members, patch)
        await flags.set("a", 1)
        assert (await a, await everything, len(evaluated)) == (1, {"b": 0, "a": 1}, 2)
    await flags.set("b", 0, ttl=0.01)
    await mail.put(Mail("ann"))
    assert (await b, await worker, other.cancel(), idle.cancel()) == (None, Mail("ann"), True, True)
    await asyncio.wait([other, idle])


async def test_a_watch_of_several_keys_is_only_evaluated_for_those(members, monkeypatch):
    await members.start(kind=Structures)
    flags = members.connect(kind=Structures).dict("flags", int)
    await flags.set("a", 1)
    watch = flags.watch_many(["a", "b", "a"])
    assert await anext(watch) == {"a": 1}
    changed = asyncio.ensure_future(anext(watch))
    await until_waiting(members, 1)
    with monkeypatch.context() as patch:
        evaluated = record_evaluations(members, patch)
        await flags.set("other", 1)
        await flags.set("b", 2)
        assert (await changed, len(evaluated)) == ({"a": 1, "b": 2}, 1)
    await flags.clear()
    assert await anext(watch) == {}


def random_call(random):
    key, value, ttl = random.choice("abcd") * 2, named_value(random), random.choice((None, 0.5, 3.0))
    token = random.randrange(1, 12)
    method, *arguments = random.choice(
        [
            *(("dict_set", key, value, ttl), ("dict_setdefault", key, value, ttl), ("dict_pop", key)),
            *(("dict_update", {key: value, "x": b""}), ("dict_replace", key, None, value), ("dict_limit", 3)),
            ("dict_replace", key, value, random.choice((None, named_value(random)))),
            *(
                ("counter_add", key, random.choice((1, -1)), ttl),
                ("set_update", [key, key]),
                ("set_discard", key),
            ),
            *(("queue_put", value, 0, ttl or 0.0), ("queue_get", 2.0, 2), ("queue_done", token)) * 3,
            *(
                ("queue_give_back", token, ttl),
                ("queue_bury", token),
                ("queue_retry_dead",),
                ("queue_clear_dead",),
            ),
            (random.choice(("dict_clear", "queue_clear", "delete", "dict_clear")),),
        ]
    )
    name = random.choice("cdqs") if method == "delete" else method[0]
    return encode_call(getattr(Structures, method), (name, *arguments), {})


def expected_size(machine, name, level):
    """Return the size of a structure from its contents, as the manual defines it."""
    found = machine._structures[name]
    if found.kind in ("counter", "set"):
        return sum(ITEM_BYTES + len(key) for key in found.battery)
    if found.kind == "dict":
        items = [(len(key), value) for key, value in machine.dict_copy(name).items()]
    else:
        stored = found.schemas.complete_all(entry.item for entry in found.battery.snapshot().entries)
        items = [(TIMESTAMP.size, each[TIMESTAMP.size :]) for each in stored]
    schemas = [msgspec.msgpack.decode(value)[1] for _, value in items if value[:1] == b"\x93"]
    schemas += [b"" for _, value in items if value[-1:] == b"\xc1"]
    assert sorted(found.schemas.table.values()) == sorted({*schemas})
    whole = sum(ITEM_BYTES + prefix + len(value) for prefix, value in items)
    return whole if level < 3 else whole + sum(map(len, {*schemas})) - sum(len(each) - 21 for each in schemas)


@pytest.mark.sampled(1)
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_sizes_are_exact_and_a_snapshot_is_unaffected_by_later_commands(seed):
    random, adapter = Random(seed), MachineAdapter(Structures())
    adapter.extensions.cleanup.step = seed % 2 or 1000  # With a step of 1, keys are hidden before they go.
    for first in range(1, 600, 30):
        adapter.extensions.enable(level := 2 if first < 200 else LEVEL)
        capture, twin = adapter.capture(), MachineAdapter(Structures())
        commands = [
            Command(index, 1, random_call(random), True, 100 * index) for index in range(first, first + 30)
        ]
        results = adapter.apply(commands, first + 29)
        assert all(isinstance(each.__cause__, Full) for each in results if isinstance(each, Exception))
        twin.install(twin.prepare(capture.chunks()), first - 1)
        capture.close()
        assert repr(twin.apply(commands, first + 29)) == repr(results)
        assert twin.machine.snapshot() == adapter.machine.snapshot()
        sizes = {each.name: each.bytes for each in adapter.machine.structures()}
        assert sizes == {name: expected_size(adapter.machine, name, level) for name in sizes}
        assert adapter.machine._bytes == sum(sizes.values())
        assert all(each.deadlines.earliest > adapter.time for each in adapter.machine._structures.values())


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_overlapping_snapshots_are_unaffected_by_commands_between_their_rows(seed):
    random, adapter, readers = Random(seed), MachineAdapter(Structures()), []
    for index in range(1, 600):
        adapter.extensions.enable(2 if index < 300 else LEVEL)
        if random.random() < 0.2:
            expected, (frozen, reading) = adapter.machine.snapshot().rows, freeze(adapter.machine)
            assert frozen.size == len(expected)
            readers.append((iter(frozen.items), expected, reading))
        adapter.apply([Command(index, 1, random_call(random), True, 100 * index)], index)
        for rows, expected, reading in readers:
            if reading and random.random() < 0.5:
                assert list(islice(rows, 1)) == expected[:1]
                expected.pop(0) if expected else reading.clear()


def test_a_capture_freezes_only_the_structures_that_change(monkeypatch):
    adapter, frozen, rows = MachineAdapter(Structures()), [], kinds.Structure.rows
    monkeypatch.setattr(kinds.Structure, "rows", lambda *all_: frozen.append(all_[1]) or rows(*all_))
    calls = [encode_call(Structures.set_add, (name, "x"), {}) for name in "abcbb"]
    commands = [Command(index, 1, call, True, 0) for index, call in enumerate(calls, 1)]
    adapter.apply(commands[:3], 3)
    with closing(adapter.capture()):
        adapter.apply(commands[3:], 5)
    assert frozen == ["b"]


@pytest.mark.parametrize("oarlock_machine", [Shop])
def test_a_bound_method_addresses_its_part(oarlock_member):
    client = oarlock_member.client
    shop = client.machine
    client.submit(shop.stock.set, "oar", 1)
    client.submit(shop.branch.stock.set, "oar", 2)
    with client.session() as session:
        session.submit(shop.branch.stock.set, "sail", 3)
    assert client.query(shop.stock.copy) == {"oar": 1}
    assert next(client.watch(shop.branch.stock.copy)) == {"oar": 2, "sail": 3}
    with pytest.raises(oarlock.UsageError, match="not a part"):
        client.submit(Shop().stock.set, "oar", 4)


@pytest.mark.processes
@pytest.mark.filterwarnings("ignore")
def test_the_blocking_client_works_in_jupyter(oarlock_member, tmp_path, monkeypatch):
    from jupyter_client.manager import run_kernel

    monkeypatch.setenv("IPYTHONDIR", str(tmp_path))
    cell = "import oarlock.sync; oarlock.sync.connect(request_timeout=60).counter('n').add('a')"
    with run_kernel() as kernel:
        reply = kernel.execute_interactive(cell, timeout=PATIENCE)["content"]
    assert (reply["status"], cluster.counter("n").get("a")) == ("ok", 1)


def test_replace_does_not_delete_a_value_that_differs_in_an_unknown_field(oarlock_member):
    cluster.dict("unread", NewMail).set("a", NewMail("ann", {"x": 1}))
    with pytest.raises(oarlock.WrongVersion):
        cluster.dict("unread", Mail).replace("a", Mail("ann"), None)


@dataclass
class NumberedMail:
    to: str
    id: uuid.UUID = field(default_factory=uuid.uuid4)


def test_replace_refuses_a_comparison_that_can_never_succeed(oarlock_member):
    cluster.dict("numbered", Mail).set("a", Mail("ann"))
    new = cluster.dict("numbered", NumberedMail)
    with pytest.raises(oarlock.UsageError, match="constant default"):
        new.replace("a", new.get("a"), NumberedMail("bob"))


def test_a_worker_that_outlives_its_test_takes_nothing_from_another_cluster(oarlock_member):
    jobs, taken, proceed = cluster.queue("outlived", str), SimpleQueue(), threading.Event()
    jobs.put("real")

    def handle(job):
        taken.put(job.item)
        proceed.wait(PATIENCE)

    with ThreadPoolExecutor() as pool:
        with closing(InMemoryMember(Structures)):
            jobs.put("test")
            pool.submit(jobs.take(timeout=0).run, handle)
            assert taken.get(timeout=PATIENCE) == "test"
        proceed.set()
    assert taken.empty()


class TimeLimit(Exception):
    pass


@dataclass
class Interruptible:
    signals: ClassVar[list[Exception]] = []

    def __post_init__(self):
        if self.signals:
            raise self.signals.pop()


def test_an_exception_from_a_signal_handler_is_not_mistaken_for_an_unreadable_value():
    spec, values = spec_of(List.pop, List[Interruptible]()), Values(Interruptible)
    stored = values.encode(Interruptible(), "name")
    for decode in (lambda: spec.results.decode(b"\x80"), lambda: values.decode(stored, "name")):
        Interruptible.signals.append(TimeLimit())
        with pytest.raises(TimeLimit):
            decode()
