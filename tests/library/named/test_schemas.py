"""A named structure stores each schema once, and nobody outside the member can tell except by its size."""

import enum
from contextlib import suppress
from dataclasses import dataclass, make_dataclass

import pytest
from hypothesis import given
from hypothesis import strategies as st

import oarlock
from oarlock import sync
from oarlock.batteries import Full
from oarlock.library.named.client.values import Values
from oarlock.library.named.state import schemas
from oarlock.library.named.state.structures import Structures
from oarlock.machine.adapter import MachineAdapter
from tests.machine.built_in.test_short_steps import KEYS, Member
from tests.polling import PATIENCE

cluster = sync.connect(request_timeout=PATIENCE)
Airport = enum.Enum("Airport", [f"AIRPORT_{number}" for number in range(200)])


@dataclass
class Flight:
    to: Airport


FLIGHT = Flight(Airport.AIRPORT_7)
VALUE = Values(Flight).encode(FLIGHT, "flights")


def snapshot_of(member):
    capture = member.adapter.capture()
    data = b"".join(capture.chunks())
    capture.close()
    return data


def sizes(member):
    return [each.bytes for each in member.machine.structures()]


@pytest.mark.slow
def test_an_item_does_not_count_its_schema(oarlock_member):
    flights, boarding = cluster.dict("flights", Flight), cluster.queue("boarding", Flight)
    for number in range(50):
        flights.set(str(number), FLIGHT)
        boarding.put(FLIGHT)
    assert all(len(VALUE) < each.bytes < len(VALUE) + 50 * 250 for each in cluster.structures())
    assert flights.replace("0", FLIGHT, other := Flight(Airport.AIRPORT_8))
    assert (flights.pop("0"), flights.setdefault("1", other), flights.get("2")) == (other, FLIGHT, FLIGHT)
    assert list(flights.copy().values()) == [FLIGHT] * 49
    with suppress(ZeroDivisionError), boarding.take(attempts=1) as job:
        raise ZeroDivisionError
    assert (job.item, boarding.dead_letters()) == (FLIGHT, [FLIGHT])


def test_existing_items_shrink_when_the_level_rises_and_not_before():
    member = Member(Structures())
    member.apply(("limit", 100 * len(VALUE)), *(("dict_set", "flights", key, VALUE) for key in KEYS[:90]))
    member.apply(("dict_update", "flights", dict.fromkeys(KEYS[90:1000], VALUE)))
    assert sizes(member) == [sum(200 + len(key) + len(VALUE) for key in KEYS[:1000])]
    assert snapshot_of(member).count(b"AIRPORT_199") == 1000
    with pytest.raises(Full):
        member.machine.dict_set("flights", "more", VALUE)
    member.call("oarlock/enable", 3)
    assert sizes(member) < [1000 * 250]
    member.apply(("dict_set", "flights", "more", VALUE))
    snapshot = snapshot_of(member)
    assert snapshot.count(b"AIRPORT_199") == 1
    twin = MachineAdapter(Structures())
    twin.install(twin.prepare([snapshot]), 1)
    assert twin.machine.structures() == member.machine.structures()
    assert twin.machine.dict_copy("flights") == dict.fromkeys([*KEYS[:1000], "more"], VALUE)


@pytest.mark.slow
def test_a_schema_is_freed_in_one_short_step_when_its_items_go_together():
    member = Member(Structures())
    keys = KEYS[:4000]
    member.apply(("oarlock/enable", 3), *(("dict_set", "flights", key, VALUE, 5.0) for key in keys))
    member.apply(*[("queue_put", "jobs", VALUE), ("queue_get", "jobs")] * len(keys))
    member.apply(*(("queue_bury", "jobs", token) for token in range(1, len(keys) + 1)))
    member.milliseconds = 5000
    member.call("queue_clear_dead", "jobs")
    assert sizes(member) == [0, 0]
    assert b"AIRPORT" not in snapshot_of(member)


def test_schemas_count_against_the_limit(oarlock_member):
    cluster.submit(Structures.limit, 10 * len(VALUE))
    for number in range(10):
        kind = make_dataclass(f"Flight{number}", [("to", Airport)])
        cluster.queue("flights", kind).put(kind(FLIGHT.to))
    with pytest.raises(oarlock.CommandFailed, match="their limit is"):
        cluster.queue("flights", Flight).put(FLIGHT)


def test_a_result_is_refused_before_its_schemas_fill_the_memory(oarlock_member, monkeypatch):
    monkeypatch.setattr(schemas, "FRAME_BYTES_MAX", 10 * len(VALUE))
    (flights := cluster.dict("flights", Flight)).update(dict.fromkeys(KEYS[:20], FLIGHT))
    with pytest.raises(oarlock.UsageError, match="read the data in parts"):
        flights.copy()


PIECES = [b"\xc1", b"\xc4\x09\x91\x81\xa4kind", b"\xc6\xff\xff\xff\xff\x91\x81\xa4kind", b"\xa4kind", VALUE]


@pytest.mark.slow
@given(st.lists(st.sampled_from(PIECES) | st.binary(max_size=30)).map(b"".join))
def test_any_bytes_come_back_exactly_even_if_they_look_stripped(value):
    found = {}
    for each in (value, schemas.strip(value, found)):
        assert schemas.completed(schemas.strip(each, found), found) == each
