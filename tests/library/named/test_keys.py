"""The basics of keys in named structures: adding, TTLs, several keys at once, and pages."""

import math
import sys
from dataclasses import dataclass
from random import Random

import pytest

import oarlock
from oarlock import sync
from oarlock.library.named.state import kinds, ordered_keys
from oarlock.library.named.state.ordered_keys import OrderedKeys
from oarlock.library.named.state.structures import KEYS_MAX, Structures
from oarlock.machine import Command
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.values.calls import encode_call
from tests.polling import PATIENCE
from tests.test_docs import ROOT

cluster = sync.connect(request_timeout=PATIENCE)
texts, hits, seen = cluster.dict("texts", str), cluster.counter("hits"), cluster.set("seen")


@dataclass
class Mail:
    to: str


def about(seconds):
    return pytest.approx(seconds, abs=PATIENCE)


def test_add_tells_a_duplicate_even_if_its_value_is_equal(oarlock_member):
    assert (texts.add("a", "x", ttl=1000), texts.add("a", "x"), texts.add("a", "y")) == (True, False, False)
    assert (texts.get("a"), texts.ttl("a")) == ("x", about(1000))
    oarlock_member.advance(1000)
    assert texts.add("a", "z")
    with pytest.raises(oarlock.CommandFailed, match="TTL must be"):
        texts.add("a", "z", ttl=0)


def test_the_guide_for_users_of_redis_maps_nx_to_add_and_mentions_the_clock():
    pages = [page.read_text() for page in (ROOT / "docs").rglob("*.md")]
    [row] = [line for page in pages for line in page.splitlines() if "nx=True" in line]
    [page] = [page for page in pages if row in page]
    assert ".add(" in row
    assert "setdefault" not in row
    assert "clock stops" in page


@pytest.mark.parametrize(("handle", "value"), [(texts, "x"), (hits, 1)], ids=["dict", "counter"])
def test_a_ttl_is_read_changed_and_removed(oarlock_member, handle, value):
    assert (handle.ttl("a"), handle.expire("a", 10), cluster.structures()) == (None, False, [])
    handle.add("a", value)
    assert (handle.ttl("a"), handle.expire("a", 1000), handle.ttl("a")) == (math.inf, True, about(1000))
    oarlock_member.advance(500)
    assert (handle.ttl("a"), handle.expire("a", None), handle.ttl("a")) == (about(500), True, math.inf)
    oarlock_member.advance(1000)
    assert (handle.expire("a", 5000), handle.expire("a", 200)) == (True, True)
    oarlock_member.advance(200)
    assert (handle.ttl("a"), handle.expire("a", 10), cluster.structures()[0].bytes) == (None, False, 0)


def test_a_ttl_runs_down_in_an_idle_cluster(oarlock_member):
    texts.set("a", "x", ttl=1000)
    oarlock_member._replica._access.frontend.runtime.raft.clock._known_at -= 500  # with no log entry
    assert texts.ttl("a") == about(500)


def test_a_write_keeps_the_ttl_only_if_it_is_asked_to(oarlock_member):
    texts.set("a", "x", ttl=1000, keep_ttl=True)
    oarlock_member.advance(500)
    texts.set("a", "longer", ttl=1000, keep_ttl=True)
    assert texts.replace("a", "longer", "much longer", keep_ttl=True)
    assert not texts.replace("a", "other", "x", keep_ttl=True)
    texts.set("b", "x", ttl=1000)
    texts.set("b", "y")
    assert (texts.ttl("a"), texts.ttl("b"), texts.get("a")) == (about(500), math.inf, "much longer")
    assert texts.replace("b", "y", None, keep_ttl=True)
    oarlock_member.advance(500)
    assert (texts.copy(), cluster.structures()[0].bytes) == ({}, 0)


def test_several_keys_are_read_at_once(oarlock_member):
    mail = cluster.dict("mail", Mail)
    assert (mail.get_many(["a"]), hits.get_many(["a"])) == ({}, {"a": 0})
    mail.update({"a": Mail("ann"), "b": Mail("bob"), "c": Mail("cid")})
    hits.add("b", 2)
    assert mail.get_many(iter("cxa")) == {"c": Mail("cid"), "a": Mail("ann")}
    assert hits.get_many(("a", "b")) == {"a": 0, "b": 2}
    for wrong, text in (("ab", "several keys"), (map(str, range(KEYS_MAX + 1)), "at most 10,000")):
        with pytest.raises(oarlock.UsageError, match=text):
            mail.get_many(wrong)


def test_a_scan_has_each_lasting_key_once_whatever_changes_meanwhile(oarlock_member, monkeypatch):
    monkeypatch.setattr(kinds, "PAGE_KEYS", 3)
    keys = ["", "é", *(f"{kind}:{number}" for kind in "ba" for number in range(10))]
    mail = cluster.dict("mail", Mail)
    mail.update({key: Mail(key) for key in keys})
    seen.update(keys)
    hits.add("a", 2)
    assert list(mail.scan()) == [(key, Mail(key)) for key in sorted(keys)]
    assert (list(seen.scan("a:")), list(seen.scan("c"))) == ([f"a:{number}" for number in range(10)], [])
    assert (list(hits.scan()), list(texts.scan())) == ([("a", 2)], [])
    found = []
    for key in seen.scan():
        found.append(key)
        seen.discard(key)
        seen.add(f"!{key}")
    assert found == sorted(keys)


@pytest.mark.slow
async def test_a_scan_of_large_values_has_small_pages(members):
    await members.start(kind=Structures)
    client = members.connect(kind=Structures)
    blobs, value = client.dict("blobs", bytes), bytes(600_000)
    for key in "abcde":
        await blobs.set(key, value)
    page, following = await client.query(Structures.dict_page, "blobs", "", "")
    assert (list(page), following) == (["a", "b"], "c")
    assert [each async for each in blobs.scan()] == [(key, value) for key in "abcde"]


@pytest.mark.slow
def test_ordered_keys_are_a_sorted_set(monkeypatch):
    monkeypatch.setattr(ordered_keys, "_RUN_MAX", 16)
    random = Random(1)
    model = {str(random.randrange(300)) for _ in range(100)}
    keys = OrderedKeys(model)
    for step in range(6000):
        key, grows = str(random.randrange(300)), step // 1500 % 2
        if grows and key not in model:
            model.add(key), keys.add(key)
        elif not grows and key in model:
            model.remove(key), keys.remove(key)
        assert list(keys.starting_at(key)) == sorted(each for each in model if each >= key)


def lines_run_by(function):
    count = 0

    def trace(frame, event, argument):
        nonlocal count
        count += 1
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        function()
    finally:
        sys.settrace(before)
    return count


@pytest.mark.slow
def test_a_page_does_the_same_work_in_a_large_structure_even_after_a_mass_expiry():
    def work(count):
        adapter = MachineAdapter(Structures())
        adapter.extensions.enable(3)
        adapter.extensions.cleanup.step, adapter.extensions.cleanup.note_key = 0, lambda: None
        calls = [encode_call(Structures.counter_add, ("c", f"{key:06}", 1, 1.0), {}) for key in range(count)]
        adapter.apply([Command(index, 1, call, True, 0) for index, call in enumerate(calls, 1)], count)
        first, machine = f"{count - 1500:06}", adapter.machine
        full = lines_run_by(lambda: machine.counter_page("c", first, ""))
        adapter.apply([Command(count + 1, 1, calls[-1], True, 5000)], count + 1)
        assert machine.counter_page("c", "", "") == ({}, "001000")
        return full, lines_run_by(lambda: machine.counter_page("c", "", ""))

    assert work(8000) == pytest.approx(work(2000), rel=0.01)
