"""Transactions on named structures, as a program uses them."""

# ruff: noqa: PT012 (a transaction raises at the end of its block)

import asyncio
import math
import pickle
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, replace
from decimal import Decimal

import pytest

import oarlock
from oarlock import ConditionFailed, sync
from oarlock.batteries import Full
from oarlock.library.named.state import registry, steps
from oarlock.library.named.state.steps import LoggedStep
from oarlock.library.named.state.structures import Structures
from oarlock.machine.values.calls import encode_call
from oarlock.raft.types import EntryKind
from tests.library.remote.office import record_evaluations, until_waiting
from tests.polling import PATIENCE

cluster = sync.connect(request_timeout=PATIENCE)
accounts, hits, seen = cluster.dict("accounts", int), cluster.counter("hits"), cluster.set("seen")
mail = cluster.queue("mail", str)


@dataclass
class User:
    name: str


@dataclass
class NewUser:
    name: str
    plan: str = "free"


@dataclass
class Admin(User):
    level: int = 1


def machine_of(member):
    return member._replica.machine


def entries(member):
    """Count the commands in the log. The member changes its configuration at a time of its own."""
    log = member._replica._access.frontend.runtime.raft.log
    return sum(log.entry(index).kind is EntryKind.COMMAND for index in range(1, log.last_index + 1))


@pytest.mark.slow
def test_the_steps_run_in_order_and_each_has_a_result(oarlock_member):
    accounts.set("ann", 10)
    with cluster.transaction() as tx:
        money = tx.on(accounts)
        found = [
            *(money.require("ann", 10), money.set("ann", 7, ttl=60), money.get("ann"), money.ttl("ann")),
            *(money.add("ann", 1), money.add("bob", 3), money.update({"cid": 1}), money.pop("cid")),
            *(money.get("cid", -1), money.expire("ann", None), money.ttl("ann"), money.size()),
            *(tx.on(hits).add("a", 2), tx.on(hits).require("a", 2), tx.on(hits).pop("a")),
            *(tx.on(seen).add("a"), tx.on(seen).require("a"), tx.on(seen).discard("b"), tx.on(seen).size()),
        ]
        tx.on(mail).put("hello")
        assert accounts.get("ann") == 10
        with pytest.raises(oarlock.UsageError, match="no result until"):
            _ = found[0].result
    assert [each.result for each in found] == [
        *(None, None, 7, 60.0, False, True, None, 1, -1, True, math.inf, 2),
        *(2, None, 2, True, None, False, 1),
    ]
    assert (accounts.copy(), hits.copy(), seen.copy(), mail.waiting()) == ({"ann": 7, "bob": 3}, {}, {"a"}, 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("require", "text"),
    [
        (lambda tx: tx.on(accounts).require("ann", 9), "'ann' in 'accounts' has the expected value"),
        (lambda tx: tx.on(accounts).require("ann", None), "'ann' in 'accounts' has the expected value"),
        (lambda tx: tx.on(accounts).require("bob", 10), "'bob' in 'accounts' has the expected value"),
        (lambda tx: tx.on(accounts).require_absent("ann"), "'ann' in 'accounts' is absent"),
        (lambda tx: tx.on(hits).require("a", 0), "'a' in 'hits' has the count 0"),
        (lambda tx: tx.on(seen).require("a"), "'a' in 'seen' is present"),
        (lambda tx: tx.require(cluster.lock("door")), "the lock 'door' is held"),
    ],
)
def test_a_failed_condition_is_named_and_nothing_is_applied(oarlock_member, require, text):
    accounts.set("ann", 10)
    before = machine_of(oarlock_member).snapshot()
    with pytest.raises(ConditionFailed, match=text) as failed, cluster.transaction() as tx:
        added = tx.on(hits).add("a")
        tx.on(accounts).require_absent("cid")
        condition = require(tx)
        tx.on(hits).add("a", 2**63 - 1)  # The condition comes first, so this does not count.
    assert failed.value.condition is condition
    assert text in str(pickle.loads(pickle.dumps(failed.value)))
    assert machine_of(oarlock_member).snapshot() == before
    with pytest.raises(oarlock.UsageError, match="no result"):
        _ = added.result


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fail", "cause"),
    [
        (lambda tx: tx.on(hits).add("a", 2**63 - 1), OverflowError),
        (lambda tx: tx.on(cluster.set("accounts")).add("a"), oarlock.UsageError),
        (lambda tx: tx.on(cluster.dict("hits")).get("a"), oarlock.UsageError),  # which it has just created
        (lambda tx: tx.on(accounts).update({"x": 1, "y": 2}), Full),
        (lambda tx: tx.on(seen).add("x" * 1000), Full),
        (lambda tx: tx.on(cluster.set("one too many")).add("a"), Full),
        (lambda tx: tx.on(accounts).set("bob", 1, ttl=-1), oarlock.UsageError),
        (lambda tx: tx.on(mail).put("late", delay=math.inf), oarlock.UsageError),
    ],
)
def test_a_step_that_fails_leaves_no_trace_of_the_others(oarlock_member, monkeypatch, fail, cause):
    monkeypatch.setattr(registry, "NAMES_MAX", 4)
    accounts.set("ann", 10, ttl=600)
    accounts.set("bob", 10)
    accounts.limit(2)
    seen.budget(1000)
    before = machine_of(oarlock_member).snapshot()
    with pytest.raises(oarlock.CommandFailed) as failed, cluster.transaction() as tx:
        tx.on(accounts).pop("ann")
        tx.on(hits).add("a")
        tx.on(mail).put("hello")
        fail(tx)
    assert type(failed.value.__cause__) is cause
    assert machine_of(oarlock_member).snapshot() == before


def test_a_block_that_raises_sends_nothing_and_steps_need_a_block(oarlock_member):
    with pytest.raises(KeyError), cluster.transaction() as tx:
        tx.on(hits).add("a")
        raise KeyError
    for late in (tx, cluster.transaction()):
        with pytest.raises(oarlock.UsageError, match="inside the block"):
            late.on(hits).add("a")
    with pytest.raises(oarlock.UsageError, match="used before"), tx:
        pass
    with cluster.transaction() as tx, sync.connect(oarlock_member.url) as other:
        for wrong, text in (
            (lambda: tx.on(other.counter("hits")), "another client"),
            (lambda: tx.require(other.lock("door")), "another client"),
            (lambda: tx.on("hits"), "takes a structure"),
            (lambda: tx.acknowledge(cluster.lock("door")), "not a job"),
            (lambda: tx.on(accounts).set("ann", "ten"), "holds int"),
            (lambda: tx.on(hits).add(5), "does not match"),
        ):
            with pytest.raises(oarlock.UsageError, match=text):
                wrong()
    assert cluster.structures() == []


@pytest.mark.slow
def test_the_limits_are_refused_before_anything_is_applied(oarlock_member, monkeypatch):
    with cluster.transaction() as tx:
        for _ in range(steps.STEPS_MAX):
            tx.on(hits).add("a")
        with pytest.raises(oarlock.UsageError, match="at most 2,000 steps"):
            tx.on(hits).add("a")
    assert hits.get("a") == steps.STEPS_MAX
    blobs = cluster.dict("blobs", bytes)
    blobs.set("a", bytes(1 << 20))
    with pytest.raises(oarlock.CommandFailed, match="can read at most"), cluster.transaction() as tx:
        tx.on(hits).pop("a")
        for _ in range(17):
            tx.on(blobs).get("a")
    with pytest.raises(oarlock.UsageError, match="bytes"), cluster.transaction() as tx:
        tx.on(hits).pop("a")
        tx.on(blobs).update({key: bytes(1 << 20) for key in "abc"})
    assert hits.get("a") == steps.STEPS_MAX


@pytest.mark.slow
@pytest.mark.parametrize(
    "call",
    [
        b"",
        b"\x92\xa7set_add" + b"\x91" * 100_000 + b"\xc0",
        b"\x92\xa7set_add\x92\x01\x02",
        b"\x92\xa9__class__\x90",
        encode_call(Structures.limit, (0,), {}),
        encode_call(Structures.transaction, ([],), {}),
    ],
    ids=["empty", "deep", "wrong types", "no method", "no step", "nested"],
)
def test_a_malformed_step_fails_its_transaction_and_not_the_member(oarlock_member, call):
    valid = LoggedStep(encode_call(Structures.counter_add, ("hits", "a"), {}))
    with pytest.raises(oarlock.CommandFailed, match="UsageError"):
        cluster.submit(Structures.transaction, [valid, LoggedStep(call)])
    with pytest.raises(oarlock.UsageError, match="is a command"):
        cluster.query(Structures.read_transaction, [valid])
    assert cluster.structures() == []
    cluster.submit(Structures.transaction, [valid])
    assert hits.copy() == {"a": 1}


def test_a_transaction_is_one_entry_and_one_that_only_reads_is_none(oarlock_member):
    accounts.update({"ann": 10, "bob": 0})
    before = entries(oarlock_member)
    with cluster.transaction() as tx:
        tx.on(accounts).require("ann", 10)
        bob = tx.on(accounts).get("bob")
    assert (bob.result, entries(oarlock_member)) == (0, before)
    with cluster.transaction() as tx:
        tx.on(accounts).set("ann", 0)
        tx.on(hits).add("moved", 10)
    assert entries(oarlock_member) == before + 1


@pytest.mark.slow
def test_concurrent_transfers_keep_the_total_in_every_read(oarlock_member):
    savings = cluster.dict("savings", int)
    accounts.set("ann", 100)
    savings.set("ann", 0)

    def move():
        while True:
            with cluster.transaction() as tx:
                left, right = tx.on(accounts).get("ann"), tx.on(savings).get("ann")
            assert left.result + right.result == 100
            with suppress(ConditionFailed):
                with cluster.transaction() as tx:
                    tx.on(accounts).require("ann", left.result)
                    tx.on(accounts).set("ann", left.result - 1)
                    tx.on(savings).set("ann", right.result + 1)
                return

    with ThreadPoolExecutor(4) as pool:
        for each in [pool.submit(move) for _ in range(40)]:
            each.result()
    assert (accounts.get("ann"), savings.get("ann")) == (60, 40)


def test_a_lock_counts_until_it_is_revoked_or_has_expired(oarlock_member):
    def write(lock):
        with cluster.transaction() as tx:
            tx.require(lock)
            tx.on(hits).add("runs")

    for lose in (lambda: oarlock_member.revoke("beat"), lambda: oarlock_member.advance(3600)):
        with pytest.raises(ConditionFailed, match="'beat' is held"), cluster.lock("beat", ttl=3600) as lock:
            write(lock)
            lose()
            write(lock)
    with cluster.semaphore("slots", 2) as permit:
        write(permit)
    with pytest.raises(ConditionFailed):
        write(permit)
    assert hits.get("runs") == 3


def test_a_job_ends_with_the_effects_of_its_transaction_or_not_at_all(oarlock_member):
    def handle(job):
        with cluster.transaction() as tx:
            tx.require(job)
            tx.acknowledge(job)
            tx.on(accounts).set(job.item, job.attempt)
            tx.on(seen).add("x" * (2000 if job.attempt == 1 else 1))
        handled.append(job.attempt)

    handled = []
    seen.budget(1000)
    mail.put("a")
    mail.take(timeout=0, retry_delay=0).run(handle)
    assert (handled, accounts.copy(), mail.size()) == ([2], {"a": 2}, 0)
    mail.put("b")
    with cluster.consumer(mail, ttl=600) as first, cluster.consumer(mail, ttl=3000) as second:
        [late] = first.take(PATIENCE)
        oarlock_member.advance(600)
        [current] = second.take(PATIENCE)
        with pytest.raises(ConditionFailed, match=f"the job {late.token} is held"):
            handle(late)
        handle(current)
        with pytest.raises(ConditionFailed):
            handle(current)
    assert (handled, accounts.get("b"), mail.size()) == ([2, 2], 2, 0)


def test_in_a_full_cluster_a_job_can_be_replaced_with_the_next(oarlock_member):
    mail.put("first")
    mail.budget(0)
    cluster.submit(Structures.limit, 0)
    with mail.take() as job, cluster.transaction() as tx:
        tx.on(mail).put("next")
        tx.acknowledge(job)
    assert [each.item for each in mail.jobs("waiting")] == ["next"]


def test_a_message_is_broadcast_only_if_its_transaction_is_applied(oarlock_member):
    news = cluster.channel("news", str)
    with cluster.consumer(news) as subscriber:
        for text, count in (("lost", 1), ("sent", 0)):
            with suppress(ConditionFailed), cluster.transaction() as tx:
                reached = tx.on(news).broadcast(text)
                tx.on(hits).require("a", count)
        assert (reached.result, [each.item for each in subscriber.take(PATIENCE)]) == (1, ["sent"])


def test_values_are_compared_as_by_replace(oarlock_member):
    prices, anything = cluster.dict("prices", Decimal), cluster.dict("anything")
    prices.update({str(number): Decimal("1.50") for number in range(20)})
    anything.update({"none": None, "list": [1], "nan": math.nan})
    before, items = entries(oarlock_member), [1.0]
    with cluster.transaction() as tx:
        for number in range(20):
            tx.on(prices).require(str(number), Decimal("1.5"))
        tx.on(anything).require("none", None)
        tx.on(anything).require("list", items)
        items.append(2.0)
        tx.on(anything).set("list", items)
        added = tx.on(hits).add("a")
    assert (added.result, anything.get("list"), entries(oarlock_member)) == (1, [1.0, 2.0], before + 2)
    with pytest.raises(ConditionFailed), cluster.transaction() as tx:
        tx.on(anything).require_absent("none")
    with pytest.raises(oarlock.UsageError, match="cannot be compared"), cluster.transaction() as tx:
        tx.on(anything).require("nan", 1.0)


def test_a_count_is_compared_as_a_number(oarlock_member):
    hits.add("a", 2)
    with cluster.transaction() as tx:
        tx.on(hits).require("a", 4 / 2)
    with pytest.raises(ConditionFailed, match="has the count '2'"), cluster.transaction() as tx:
        tx.on(hits).require("a", "2")


@pytest.mark.parametrize("call", ["require", "acknowledge"])
def test_only_a_lock_or_a_job_can_be_held(oarlock_member, call):
    with pytest.raises(oarlock.UsageError, match="is not a job"), cluster.transaction() as tx:
        getattr(tx, call)("door")


def test_unknown_fields_are_not_erased(oarlock_member):
    new, old = cluster.dict("users", NewUser), cluster.dict("users", User)
    new.set("ann", whole := NewUser("ann", "gold"))
    refused = pytest.raises(oarlock.WrongVersion, match=r"retired=\['plan'\]")
    with refused, cluster.transaction() as tx:  # Only the condition reads the newer value.
        tx.on(old).require("ann", User("ann"))
        tx.on(old).set("ann", User("anna"))
    with cluster.transaction() as tx:
        read = tx.on(old).get("ann")
    for write in (
        lambda tx: tx.on(old).set("ann", replace(read.result)),
        lambda tx: tx.on(old).update({"ann": User("anna")}),
    ):
        with refused, cluster.transaction() as tx:
            write(tx)
    with cluster.transaction() as tx:
        tx.on(old).require("ann", read.result)
        tx.on(old).pop("ann")
        tx.on(old).set("moved", read.result)
    assert new.copy() == {"moved": whole}


def test_an_unreadable_result_does_not_hide_that_the_transaction_was_applied(oarlock_member):
    cluster.dict("accounts", str).set("ann", "ten")
    with cluster.transaction() as tx:
        popped, added = tx.on(accounts).pop("ann"), tx.on(hits).add("a")
    with pytest.raises(oarlock.UsageError, match="was applied, but 'accounts' has a value that is no int"):
        _ = popped.result
    assert (added.result, accounts.size()) == (1, 0)
    assert oarlock_member._replica.status().machine.warnings == ()


def test_a_subclass_keeps_its_class(oarlock_member):
    users = cluster.dict("users", User)
    with cluster.transaction() as tx:
        tx.on(users).set("ann", Admin("ann", 3))
        tx.on(users).require("ann", Admin("ann", 3))
        read = tx.on(users).get("ann")
    assert read.result == users.get("ann") == Admin("ann", 3)
    with pytest.raises(ConditionFailed), cluster.transaction() as tx:
        tx.on(users).require("ann", User("ann"))


async def test_a_transaction_wakes_the_callers_of_all_that_it_changes_and_no_others(members, monkeypatch):
    await members.start(kind=Structures)
    client = members.connect(kind=Structures)
    flags, counts, tags = client.dict("flags", int), client.counter("counts"), client.set("tags")
    queues = [client.queue(name, str) for name in ("mail", "sms")]

    async def take(queue):
        async with queue.take() as job:
            return job.item

    async def write(required):
        async with client.transaction() as tx:
            tx.on(flags).set("a", 1)
            tx.on(counts).add("a")
            tx.on(tags).add("a")
            for queue in queues:
                tx.on(queue).put(queue.name)
            tx.on(flags).require("b", required)

    watches = flags.watch("b"), flags.watch("a"), flags.watch_all(), counts.watch("a"), tags.watch("a")
    await asyncio.gather(*map(anext, watches))
    idle, *woken = map(asyncio.ensure_future, (*map(anext, watches), *map(take, queues)))
    await until_waiting(members, 7)
    evaluated = record_evaluations(members, monkeypatch)
    with pytest.raises(ConditionFailed):
        await write(1)
    assert (await flags.size(), evaluated) == (0, [])
    await write(None)
    assert await asyncio.gather(*woken) == [1, {"a": 1}, 1, True, "mail", "sms"]
    assert ["flags", "b"] not in [list(group.query.arguments[:2]) for group in evaluated]
    assert idle.cancel()
    await asyncio.wait([idle])
