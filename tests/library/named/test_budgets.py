"""Limits in bytes, on one named structure and on all of them, and the rehearsals behind them."""

from contextlib import closing, suppress
from random import Random

import msgspec
import pytest

import oarlock
from oarlock import sync
from oarlock.batteries import Full
from oarlock.library.named.state import ordered_keys
from oarlock.library.named.state.kinds import ITEM_BYTES, Keyed
from oarlock.library.named.state.steps import LoggedStep
from oarlock.library.named.state.structures import Structures
from oarlock.machine import Command
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.clock import CommandClock
from oarlock.machine.values.calls import decode_call, encode_call
from tests.machine.built_in.expiry_histories import named_value
from tests.polling import PATIENCE

cluster = sync.connect(request_timeout=PATIENCE)
mail, flags, hits = cluster.queue("mail", str), cluster.dict("flags", bool), cluster.counter("hits")
texts, seen = cluster.dict("texts", str), cluster.set("seen")


def refusal(write):
    with pytest.raises(oarlock.CommandFailed) as failed:
        write()
    assert isinstance(failed.value.__cause__, Full)
    return str(failed.value)


def test_at_the_limit_each_job_runs_once_and_a_flag_can_be_switched(oarlock_member):
    hits.add("sent")
    flags.set("orders", True)
    cluster.submit(Structures.limit, 4000)
    queued, sent = 0, []
    with suppress(oarlock.CommandFailed):
        while True:
            mail.put("mail")
            queued += 1
    mail.take(timeout=0, retry_delay=0).run(lambda job: (sent.append(job.item), hits.add("sent")))
    assert (len(sent), hits.get("sent"), mail.size()) == (queued, queued + 1, 0)
    cluster.submit(Structures.limit, 0)
    flags.set("orders", False)
    assert flags.get("orders") is False


@pytest.mark.parametrize("limit", ["total", "budget", "maxsize"])
def test_beyond_a_limit_exactly_the_writes_that_grow_are_refused(oarlock_member, limit):
    texts.update({"a": "long", "b": "long"})
    hits.add("a")
    seen.add("a")
    mail.put("first")
    for each in (texts, hits, seen, mail):
        if limit == "total":
            cluster.submit(Structures.limit, 0)
        else:
            (each.budget if limit == "budget" else each.limit)(0)
    texts.set("a", "same", ttl=600)
    texts.update({"a": "s", "b": "longer"})
    assert (texts.setdefault("a", "ignored"), texts.add("a", "ignored")) == ("s", False)
    assert (texts.replace("a", "other", "ignored"), texts.replace("a", "s", "")) == (False, True)
    assert (hits.add("a", 10**15), hits.add("new", 0), hits.expire("a", 600)) == (10**15 + 1, 0, True)
    seen.update(["a"])
    for write in (
        lambda: texts.add("c", ""),
        lambda: hits.add("b"),
        lambda: seen.add("b"),
        lambda: mail.put(""),
        *([] if limit == "maxsize" else [lambda: texts.set("a", "x")]),
    ):
        refusal(write)
    with pytest.raises(KeyError), mail.take(timeout=0, attempts=1):
        raise KeyError
    assert mail.retry_dead() == 1
    with mail.take(timeout=0):
        pass
    assert (texts.pop("b"), cluster.delete("hits"), mail.size()) == ("longer", True, 0)


def test_a_full_structure_does_not_stop_the_others(oarlock_member):
    mail.budget(2000)
    for _ in range(2):
        mail.put("x" * 500)
    assert "'mail' has 1,4" in refusal(lambda: mail.put("x" * 500))
    texts.set("a", "x" * 5000)
    assert [(each.name, each.budget) for each in cluster.structures()] == [("mail", 2000), ("texts", None)]
    mail.clear()
    assert "budget of 2,000" in refusal(lambda: mail.put("x" * 5000))
    mail.budget(None)
    mail.put("x" * 5000)
    for wrong in (lambda: mail.budget(-1), lambda: cluster.set("mail").budget(1)):
        with pytest.raises(oarlock.CommandFailed):
            wrong()


def test_a_transaction_counts_by_its_net_growth(oarlock_member):
    other = cluster.dict("other", str)
    texts.set("a", "value")
    cluster.submit(Structures.limit, 0)

    def move(source, target, key, value):
        with cluster.transaction() as tx:
            tx.on(target).set(key, value)
            tx.on(source).pop("a")

    refusal(lambda: move(texts, other, "a", "values"))
    move(texts, other, "a", "value")
    texts.budget(0)
    assert "'texts'" in refusal(lambda: move(other, texts, "a", "value"))
    other.budget(0)
    move(other, other, "b", "value")
    assert (texts.copy(), other.copy()) == ({}, {"b": "value"})


def test_keys_are_counted_in_bytes(oarlock_member):
    key = "\N{ROWBOAT}" * 100
    hits.add(key, ttl=600)
    seen.add(key)
    assert [each.bytes for each in cluster.structures()] == [ITEM_BYTES + 400] * 2
    oarlock_member.advance(600)
    seen.discard(key)
    assert [each.bytes for each in cluster.structures()] == [0, 0]


def test_a_timeout_names_one_outcome_even_if_its_reason_is_another_timeout():
    for unknown, other in ((False, "it may still be applied"), (True, "nothing was done")):
        reason = str(oarlock.RequestTimeout(1, not unknown, "the disk is full"))
        assert other in reason
        assert other not in (text := str(oarlock.RequestTimeout(2, unknown, reason)))
        assert text.endswith("the disk is full")


# ---- On the state machine


def adapter_at(level, step=1000):
    adapter = MachineAdapter(Structures())
    adapter.extensions.enable(level)
    adapter.extensions.cleanup.step = step
    return adapter


def apply(adapter, call, time):
    index = adapter.applied_index + 1
    return adapter.apply([Command(index, 1, call, True, time)], index)[0]


def call_of(method, *arguments):
    return encode_call(getattr(Structures, method), arguments, {})


def restored(adapter):
    twin = MachineAdapter(Structures())
    with closing(adapter.capture()) as capture:
        twin.install(twin.prepare(capture.chunks()), adapter.applied_index)
    return twin


def test_below_level_3_sizes_and_refusals_are_those_of_0_3_and_then_the_keys_are_counted_again():
    adapter = adapter_at(2)
    for call in (("counter_add", "c", "é", 1, 1.0), ("dict_set", "d", "éé", b"x"), ("dict_limit", "d", 0)):
        apply(adapter, call_of(*call), 0)
    assert isinstance(apply(adapter, call_of("dict_update", "d", {"éé": b"x"}), 0).__cause__, Full)
    apply(adapter, call_of("limit", 0), 0)
    assert isinstance(apply(adapter, call_of("counter_add", "c", "é"), 0).__cause__, Full)
    for each in (restored(adapter), adapter):
        assert [info.bytes for info in each.machine.structures()] == [ITEM_BYTES + 1, ITEM_BYTES + 3]
        before = each.machine.snapshot()
        with closing(each.capture()) as capture:
            each.extensions.enable(3)
            earlier = MachineAdapter(Structures())
            earlier.install(earlier.prepare(capture.chunks()), 1)
        assert earlier.machine.snapshot() == before
        assert [info.bytes for info in each.machine.structures()] == [ITEM_BYTES + 2, ITEM_BYTES + 5]
        assert apply(each, call_of("counter_add", "c", "é"), 0) == 2
        apply(each, call_of("dict_pop", "d", "éé"), 2000)
        assert each.machine._bytes == 0


def random_step(random, token):
    key, value, ttl = random.choice("abcdé") * 2, named_value(random), random.choice((None, None, 0.3, 2.0))
    method, *arguments = random.choice(
        [
            *((f"dict_{each}", key, value, ttl) for each in ("set", "add", "set_keeping_ttl", "setdefault")),
            *((f"dict_{each}", key) for each in ("pop", "pop", "get")),
            ("dict_update", {key: value, "x": named_value(random)}),
            ("dict_replace_keeping_ttl", key, random.choice((None, value)), named_value(random)),
            *(("dict_expire", key, ttl), ("dict_size",), ("counter_expire", key, ttl), ("counter_pop", key)),
            *[("counter_add", key, random.choice((1, -1, 1, -1, 2**62)), ttl)] * 2,
            *(("set_update", [key, key, "x"]), ("set_add", key), ("set_discard", key), ("set_discard", "x")),
            *(("queue_put", value, 0, ttl or 0.0), ("queue_add", value, key), ("queue_size",)),
            *[("queue_done", token)] * 2,
        ]
    )
    return method, method[0] if random.random() < 0.98 else "d", *arguments


def random_limit(random):
    name, kind = random.choice((("d", "dict"), ("c", "counter"), ("s", "set"), ("q", "queue")))
    return random.choice(
        [
            ("budget", name, kind, random.choice((None, None, 700, 1500))),
            (f"{kind}_limit", name, random.choice((2, 4, 100))),
            ("limit", random.choice((2000, 10**6, 10**6))),
            ("delete", name),
            (f"{kind}_clear", name),
        ]
    )


def one_by_one(adapter, steps, time):
    """Run steps as separate calls on a copy without limits in bytes. Return it, and None if one fails."""
    twin, results = restored(adapter), []
    twin.machine._bytes_max = 10**9
    for each in twin.machine._structures.values():
        each.budget = None
    for method, *arguments in steps:
        with CommandClock(time, twin.extensions):
            try:
                results.append(msgspec.msgpack.encode(getattr(twin.machine, method)(*arguments)))
            except oarlock.OarlockError, OverflowError:
                return twin.machine, None
    return twin.machine, results


def sizes(machine):
    return {each.name: each.bytes for each in machine.structures()}


def is_over_a_limit(machine, after):
    before = sizes(machine)
    budgets = {each.name: each.budget for each in machine.structures() if each.budget is not None}
    if any(after[name] > max(before[name], budget) for name, budget in budgets.items()):
        return True
    return sum(after.values()) > machine._bytes >= machine._bytes_max


@pytest.mark.lengthy
@pytest.mark.parametrize("seed", range(2))
def test_a_transaction_does_what_its_steps_do_one_by_one_or_nothing(seed, monkeypatch):
    monkeypatch.setattr(ordered_keys, "_RUN_MAX", 4)
    random, adapter, outcomes = Random(seed), adapter_at(3, seed % 2 * 1000), set()
    machine, token = adapter.machine, 0
    for time in range(0, 15_000, 100):
        apply(
            adapter, call_of(*random_limit(random)) if random.random() < 0.2 else call_of("delete", "-"), time
        )
        if taken := apply(adapter, call_of("queue_take", "q", 0.5, None, "worker"), time):
            token = getattr(taken, "token", token)
        steps = [random_step(random, token) for _ in range(random.choice((1, 2, 4, 8)))]
        twin, results = one_by_one(adapter, steps, time)
        fails = results is None or is_over_a_limit(machine, sizes(twin))
        logged = [LoggedStep(msgspec.msgpack.encode((method, rest))) for method, *rest in steps]
        is_plain = len(steps) == 1 and steps[0][0] not in ("dict_get", "dict_size", "queue_size")
        call = logged[0].call if is_plain else call_of("transaction", logged)
        before, size = machine.snapshot(), machine._bytes
        with CommandClock(time, adapter.extensions):
            assert machine.__oarlock_growth__(decode_call(call)) == (twin._bytes - size if results else 0)
        with closing(adapter.capture()) as capture:
            outcome = apply(adapter, call, time)
            earlier = MachineAdapter(Structures())
            earlier.install(earlier.prepare(capture.chunks()), 1)
        assert earlier.machine.snapshot() == before
        assert isinstance(outcome, Exception) == fails, (steps, outcome)
        outcomes.add((fails, results is None))
        if fails:
            assert (machine.snapshot(), machine._bytes) == (before, size)
            continue
        assert ([msgspec.msgpack.encode(outcome)] if is_plain else outcome.results) == results
        assert (sizes(machine), machine._bytes) == (sizes(twin), twin._bytes)
        for name, each in machine._structures.items():
            other = twin._structures[name]
            assert each.battery.snapshot() == other.battery.snapshot()
            assert list(each.deadlines.freeze().items()) == list(other.deadlines.freeze().items())
            if isinstance(each, Keyed):
                assert list(each.page("", "")[0]) == sorted(each.battery)
    assert len(outcomes) == 3
