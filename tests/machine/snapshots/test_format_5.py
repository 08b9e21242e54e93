"""Stored snapshots of format 5 open whole. `format_5` has the commands that led to them."""

import msgspec

from oarlock.library.named.client.values import Values
from oarlock.library.named.state.queue_kind import TIMESTAMP
from oarlock.library.named.state.structures import Structures
from oarlock.machine import Command
from oarlock.machine.adapter import MachineAdapter
from tests.machine.snapshots.format_5 import ADD, EVENT, JOURNAL, NAMED, Event, Journal, call


def opened(path, machine):
    adapter = MachineAdapter(machine)
    assert msgspec.msgpack.decode(path.read_bytes(), type=list[msgspec.Raw])[0] == msgspec.Raw(b"\x05")
    adapter.install(adapter.prepare([path.read_bytes()]), 100)
    assert (adapter.extensions.level, adapter.extensions.epoch.number) == (3, 1000)
    return adapter


def apply(adapter, data, seconds=1):
    index = adapter.applied_index + 1
    return adapter.apply([Command(index, 1, data, True, 1000 * seconds)], index)[0]


def test_a_snapshot_of_a_class_opens_with_its_details_session_lock_and_ttl():
    adapter = opened(JOURNAL, journal := Journal())
    assert apply(adapter, ADD) == 1
    assert repr((journal.events, journal.recent.copy())) == repr(([EVENT], {"first": Event(EVENT.when)}))
    assert journal.latest is journal.events[0]
    assert [(each.name, each.owner) for each in adapter.extensions.locks.held(10)] == [("door", "ann")]
    assert (apply(adapter, ADD, seconds=61), journal.recent.copy()) == (1, {})


def test_a_snapshot_of_named_structures_opens_with_its_schemas():
    adapter, events = opened(NAMED, machine := Structures()), Values(Event)
    assert NAMED.read_bytes().count(b"subclasses") == 2  # The dictionary and the queue have one schema.
    items = machine.dict_copy("events")
    assert (Values(int).decode(items.pop("number"), ""), items.pop("opaque")) == (5, b"\xc1")
    assert (machine.counter_copy("hits"), machine.set_copy("seen")) == ({"ann": 2}, {"ånn"})
    jobs = apply(adapter, call("queue_get", "jobs")).item, *machine.queue_dead_letters("jobs")
    values = *items.values(), *(each[TIMESTAMP.size :] for each in jobs)
    assert [repr(events.decode(each, "")) for each in values] == [repr(EVENT)] * 4
    for token in (1002, 1003):
        assert apply(adapter, call("queue_done", "jobs", token)) is True
    assert apply(adapter, call("queue_clear_dead", "jobs"), seconds=61) == 1
    for key in machine.dict_keys("events"):
        assert key != "b"
        apply(adapter, call("dict_pop", "events", key), seconds=61)
    assert [each.bytes for each in machine.structures()] == [0, 203, 0, 204]
    assert [each.budget for each in machine.structures()] == [None, None, None, 300]
