"""The commands with which people read and change structures, jobs, locks and limits."""

import asyncio
import dataclasses
import enum
import io
import json
import math
import shlex
import threading
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any, NamedTuple

import msgspec
import pydantic
import pytest
from msgspec.structs import replace

import oarlock
from oarlock.batteries import Counter
from oarlock.cli import run
from oarlock.cli.replica import changes
from oarlock.library.named.state.structures import Structures
from oarlock.library.named.state.summaries import Traffic
from oarlock.library.recipes import lock
from oarlock.library.requests import Requests
from oarlock.machine.built_in.lock_table import LockTable
from oarlock.ready.stuck_queues import explain
from tests.polling import PATIENCE, insist, until


@pytest.fixture
def cluster(oarlock_member):
    return oarlock_member.client


@pytest.fixture
def cli(oarlock_member, capsys, monkeypatch):
    def cli(line, code=0, typed=b""):
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(typed)))
        result = run(["replica", *shlex.split(line), "--timeout", "60"])
        out, err = capsys.readouterr()
        assert result == code, out + err
        return json.loads(out) if "-w json" in line else out + err

    return cli


def fail(queue, item, error="no such user", **options):
    job = queue.put(item)
    with pytest.raises(LookupError), queue.take(**{"attempts": 1, **options}):
        raise LookupError(error)
    return job


# ---- Values


class Plan(enum.Enum):
    FREE = 1
    PAID = 2


class Point(NamedTuple):
    x: int
    y: int


@dataclasses.dataclass
class Account:
    name: str
    plan: Plan
    balance: Decimal = Decimal(0)
    seen: datetime | None = None
    places: dict[int, Point] = dataclasses.field(default_factory=dict)


@dataclasses.dataclass
class Company(Account):
    seats: int = 1


class Model(pydantic.BaseModel):
    secret: bytes
    counts: dict[int, float]


class Packed(msgspec.Struct, array_like=True, tag=True):
    body: bytes


NOON = datetime(2030, 1, 31, 12, tzinfo=UTC)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (str, "snow ☃\n"),
        (float, -math.inf),
        (bytes, b"\x00\xff"),
        (datetime, NOON),
        (dict[str, Any], {"$bytes": "not a marker"}),
        (dict[tuple[int, int], set[str]], {(1, 2): {"a"}}),
        (Account, Account("ann", Plan.PAID, Decimal("1.10"), NOON, {1: Point(2, 3)})),
        (Account, Company("oars", Plan.FREE, seats=5)),
        (Model, Model(secret=b"abc", counts={1: 2.0})),
        (Packed, Packed(b'{"task": "send"}')),
    ],
)
def test_what_get_prints_can_be_set(cluster, cli, kind, value):
    values = cluster.dict("values", kind)
    values.set("old", value)
    cli("set values new -", typed=cli("get values old").encode("utf-16"))
    assert values.copy() == {"old": value, "new": value}


@pytest.mark.slow
def test_values_are_plain_json(cluster, cli):
    accounts = cluster.dict("accounts", Account)
    accounts.set("ann", Account("ann", Plan.FREE), ttl=1000)
    before = {"name": "ann", "plan": 1, "balance": "0", "seen": None, "places": {}}
    assert cli("get accounts ann -w json") == before
    changed = cli("""set accounts ann '{"name": "ann", "plan": 2, "seen": "2030-01-31T12:00:00Z"}' -w json""")
    assert changed == {"existed": True, "previous": before}
    assert accounts.get("ann") == Account("ann", Plan.PAID, seen=NOON)
    assert 0 < accounts.ttl("ann") <= 1000
    assert "the new dictionary 'texts'" in cli("set texts banner sale --ttl 50")
    assert 'It was "sale"' in cli("set texts banner 'half price'")
    cli("set texts other more")
    assert cluster.dict("texts", str).ttl("banner") <= 50
    assert json.loads(cli("get texts")) == {"banner": "half price", "other": "more"}
    assert cli("get texts --prefix o -w json") == {"other": "more"}
    assert cli("get texts --prefix z -w json") == {}
    assert "has no key 'baner'" in cli("get texts baner", 1)
    assert "did you mean 'texts'?" in cli("get text banner", 1)


@pytest.mark.slow
def test_a_value_that_the_application_could_not_read_is_refused(cluster, cli):
    accounts, texts = cluster.dict("accounts", Account), cluster.dict("texts", str)
    accounts.set("ann", Account("ann", Plan.FREE))
    texts.set("banner", "hello")
    cluster.dict("lists", list[int]).set("a", [1])
    for line, objection in {
        "texts banner 5": """write '"5"'""",
        "texts other null": "where the stored values have a text",
        "texts banner '{oops'": "not valid JSON",
        "texts banner --froce": "No such option",
        """texts banner '{"$unreadable": ""}' --force""": "cannot be stored",
        f"texts banner {2**64} --force": "cannot be stored",
        f"texts banner {'[' * 200}{']' * 200} --force": "nested",
        """texts banner '{"$time": "noon"}' --force""": "$time is invalid",
        "lists b '[1, 2.5]'": "the value[1] is a number with a fraction",
        "accounts bob free": "has the fields name, plan",
        """accounts bob '{"name": "bob"}'""": "lacks the field 'plan'",
        """accounts bob '{"name": "bob", "plan": 3}'""": "is not one of [1,2]",
        """accounts bob '{"name": "bob", "plan": 1, "balanse": "1"}'""": "has the field 'balanse'",
        """accounts bob '{"name": "bob", "plan": 1, "seen": "noon"}'""": "no valid datetime",
        """accounts bob '{"name": "bob", "plan": 1, "places": {"1": [1, 2]}}'""": "a key of",
    }.items():
        assert objection in cli(f"set {line}", 2), line
    assert (list(accounts.copy()), texts.copy()) == (["ann"], {"banner": "hello"})
    cli("set texts banner -5 --force")
    assert cluster.dict("texts", int).copy() == {"banner": -5}


def test_a_destroyed_value_is_shown_and_repaired(cluster, cli):
    cluster.submit(Structures.dict_set, "texts", "banner", b"\xb1\xa9^")
    assert cli("get texts banner -w json") == {"$unreadable": "sale"}
    cli("set texts banner sale")
    assert cluster.dict("texts", str).copy() == {"banner": "sale"}


@pytest.mark.slow
def test_counters_and_sets_have_values_too(cluster, cli):
    hits, banned = cluster.counter("hits"), cluster.set("banned")
    hits.add("ann", 7, ttl=1000)
    banned.add("bob")
    assert cli("set hits ann -2 -w json")["previous"] == 7
    assert (hits.get("ann"), cli("get hits ann")) == (-2, "-2\n")
    assert hits.ttl("ann") <= 1000
    assert "integer" in cli("set hits ann many", 2)
    cli("set banned cy true")
    cli("set banned bob false")
    assert (cli("get banned -w json"), cli("get banned bob")) == ({"cy": True}, "false\n")
    cli("delete hits ann -y")
    cli("delete banned cy -y")
    assert (hits.copy(), banned.copy()) == ({}, set())


@pytest.mark.parametrize("oarlock_machine", [Counter[str]])
def test_a_member_with_its_own_class_has_no_structures(cli):
    assert "a class of their own" in cli("get texts banner", 2)


# ---- Jobs


@pytest.mark.slow
def test_jobs_are_listed_by_state_with_their_errors(cluster, cli):
    mail = cluster.queue("mail", dict[str, str])
    dead = fail(mail, {"to": "ann"}, "\x1b[2J")
    running, delayed, waiting = mail.put({"to": "bob"}), mail.put({}, delay=900), mail.put({"to": "cy"})
    with mail.take():
        for state, id_ in {"dead": dead, "running": running, "delayed": delayed, "waiting": waiting}.items():
            assert [job["id"] for job in cli(f"jobs mail --{state} -w json")] == [id_]
        text = cli("jobs mail")
    assert "mail: 1 waiting, 1 delayed, 1 running, 1 dead" in text
    assert 'item:  {"to": "ann"}\n  error: LookupError: \\x1b[2J\n' in text
    job = cli(f"get mail {dead} -w json")
    assert (job["item"], job["attempts"]) == ({"to": "ann"}, 1)
    assert "in fail" in job["error"]
    mail.put_many([{}] * 600)
    assert len(cli("jobs mail --waiting -w json")) == 601
    assert "--waiting --limit 0 lists all" in cli("jobs mail --waiting --limit 2")


@pytest.mark.slow
def test_jobs_says_why_a_queue_is_stuck(oarlock_member, cluster, cli):
    mail = cluster.queue("mail", int)
    mail.put(1, delay=600)
    assert "No job is due: 1 job delayed, and the next is due in 10 min" in cli("jobs mail")
    oarlock_member.advance(1200)
    assert "No worker is taking jobs: 1 job waiting, the oldest for 10 min" in cli("jobs mail")
    mail.put(2)
    with mail.take(ttl=3600):
        oarlock_member.advance(300)
        assert "has held one job for 5 min, with 1 job waiting" in cli("jobs mail")
    with mail.take(ttl=3600):
        oarlock_member.advance(900)
        assert "has held one job for 15 min.\n" in cli("jobs mail")
    fail(mail, 3, "try later", attempts=5, retry_delay=600)
    assert "It has failed with: LookupError: try later" in cli("jobs mail")
    fail(mail, 4)
    assert "1 dead letter. The first has failed with: LookupError: no such user" in cli("jobs mail")
    cli(f"limit mail {cluster.structures()[0].bytes + 10}")
    assert "a new item of the usual size is refused" in cli("jobs mail")
    cli("limit 100")
    assert "every write that adds data fails" in cli("jobs mail")


def test_a_worker_between_two_jobs_is_not_missing(oarlock_member, cluster):
    mail = cluster.queue("mail", int)
    mail.put_many([1, 2])
    with mail.take(ttl=3600):
        oarlock_member.advance(300)
    [queue] = cluster.query(Structures.overview).structures
    assert (queue.running, queue.traffic) == (0, Traffic(added=2, done=1))
    assert queue.untouched_for < 300
    for seconds, label in {0.1: "behind", 30.0: "no worker"}.items():
        assert [each.label for each in explain(replace(queue, untouched_for=seconds))] == [label]


def test_jobs_are_retried(cluster, cli):
    mail = cluster.queue("mail", int)
    first, *others = (fail(mail, number) for number in range(3))
    assert cli(f"retry mail {first} -w json") == {"retried": 1}
    assert "is waiting already" in cli(f"retry mail {others[0]} {first}", 1)
    assert "has no job 99" in cli("retry mail 99", 1)
    assert "not the ID of a job" in cli("retry mail all", 2)
    assert mail.waiting() == 1
    assert "Retried 2 jobs" in cli("retry mail --dead")
    assert mail.waiting() == 3


# ---- Deleting


@pytest.mark.slow
def test_delete_says_how_much_and_asks(cluster, cli):
    mail, texts = cluster.queue("mail", int), cluster.dict("texts", str)
    dead = [fail(mail, number) for number in range(3)]
    mail.put(7)
    texts.update({"a": "x", "b": "y"})
    for line, question, left in (
        ("texts a", "1 key of 'texts':\n  a: \"x\"", (4, 1)),
        (f"mail {dead[1]}", f"{dead[1]} (dead): 1", (3, 1)),
        ("mail --dead", "2 dead letters", (1, 1)),
        ("mail --all", "the whole queue 'mail', with 1 job (1 waiting;", (0, 1)),
    ):
        before = mail.size(), texts.size()
        assert "pass --yes" in cli(f"delete {line}", 1)
        assert question in cli(f"delete {line}", 1, b"\n")
        assert (mail.size(), texts.size()) == before
        cli(f"delete {line}", 0, b"y\r\n")
        assert (mail.size(), texts.size()) == left
    assert "has no key 'c'" in cli("delete texts b c --yes", 1)
    assert "has no key ''" in cli("delete texts '' --yes", 1)
    assert "or --all" in cli("delete texts --yes", 2)
    assert cli("delete texts --all --yes -w json") == {"deleted": 1}
    assert cluster.structures() == []


def test_no_other_dead_letters_are_deleted_than_were_agreed(cluster, cli, monkeypatch):
    mail = cluster.queue("mail", int)
    fail(mail, 1)
    monkeypatch.setattr(changes, "confirm", lambda *_: (mail.clear_dead(), fail(mail, 2)))
    assert "1 more job died since" in cli("delete mail --dead", 1)
    assert mail.dead_letters() == [2]


def test_unlock_spares_an_owner_that_has_taken_the_lock_again(cluster, cli, monkeypatch):
    table = cluster._client._built_in_locks()

    async def take_again():
        await table.submit(LockTable.release, "report", "ann")
        await table.submit(LockTable.acquire, "report", "ann", 600.0, False, 1)

    asyncio.run(take_again())
    monkeypatch.setattr(changes, "confirm", lambda *_: asyncio.run(take_again()))
    assert cli("unlock report -w json") == {"released": []}
    assert [*asyncio.run(table.query(LockTable.holders, "report"))] == ["ann"]


def test_nothing_is_deleted_that_has_changed_since_the_question(cluster, cli, monkeypatch):
    mail, texts = cluster.queue("mail", int), cluster.dict("texts", str)
    job = fail(mail, 1)
    texts.set("a", "old")
    for line, change in (
        (f"mail {job}", lambda: mail.retry(job)),
        ("mail --all", lambda: mail.put(2)),
        ("texts a", lambda: texts.set("a", "new")),
    ):
        monkeypatch.setattr(changes, "confirm", lambda *_, change=change: change())
        assert "nothing was deleted" in cli(f"delete {line}", 1)
    assert (mail.size(), texts.get("a")) == (2, "new")


# ---- Locks


@pytest.mark.slow
def test_unlock_tells_a_blocking_holder_long_before_its_renewal(cluster, cli):
    told = threading.Event()

    def hold():
        with cluster.lock("report", ttl=3600, on_lost=told.set) as held:
            assert held.owner in cli("unlock report", 1, b"n\n")
            held.check()
            assert cli("unlock report -w json", 0, b"y\n") == {"released": [held.owner]}
            assert told.wait(PATIENCE)

    with pytest.raises(oarlock.LockLost, match="revoked"):
        hold()
    assert "nobody holds" in cli("unlock report", 1)


async def test_unlock_cancels_the_block_of_one_owner(cli):
    async def hold(held):
        async with held:
            await asyncio.sleep(PATIENCE)

    async with oarlock.connect(request_timeout=PATIENCE) as cluster:
        one, other = (cluster.semaphore("api", 2, ttl=3600) for _ in range(2))
        tasks = [asyncio.create_task(hold(each)) for each in (one, other)]
        await until(lambda: one.token and other.token)
        await asyncio.to_thread(cli, f"unlock api --owner {one.owner} -y")
        with pytest.raises(oarlock.LockLost):
            await tasks[0]
        other.check()
        tasks[1].cancel()
        await asyncio.wait(tasks)


def test_holders_leave_long_polls_for_the_application(oarlock_member, cluster, monkeypatch):
    def has_waits(count):
        assert len(oarlock_member._replica._access.frontend.waits) == count

    monkeypatch.setattr(lock, "_WATCHED_MAX", 1)
    with cluster.lock("a") as one, cluster.lock("b") as other:
        insist(lambda: has_waits(1 if one._renewing and other._renewing else -1))
        assert len(lock._watched[one._lease._handle._access]) == 1
    insist(lambda: has_waits(0))


def test_a_short_block_does_not_watch_its_lock(oarlock_member, cluster, monkeypatch):
    watches, watch = [], Requests.watch
    monkeypatch.setattr(lock, "_WATCH_AFTER_SECONDS", 3600)  # Any block is short.
    monkeypatch.setattr(Requests, "watch", lambda *arguments: watches.append(arguments) or watch(*arguments))

    def is_attended():
        assert held._renewing

    with cluster.lock("a", ttl=3600) as held:
        insist(is_attended)
        cluster.structures()
    assert watches == []


# ---- Limits


@pytest.mark.slow
def test_limits_are_shown_and_set(cluster, cli):
    texts = cluster.dict("texts", str)
    texts.set("a", "x")
    assert "their limit is 2 GiB. It was 512 MiB" in cli("limit 2GiB")
    assert cli("limit -w json") == {"bytes": cluster.structures()[0].bytes, "limit": 2 << 30}
    assert cli("limit texts 1.5kB -w json")["budget"] == 1500
    assert "every write that adds data to 'texts' fails" in cli("limit texts none --items 1")
    with pytest.raises(oarlock.CommandFailed):
        texts.set("b", "y")
    assert "and no budget.\n" in cli("limit texts --items none")
    assert "is not a size" in cli("limit texts lots", 2)
    assert "there is no structure" in cli("limit mail 1MB", 1)
    assert "Warning" in cli("limit 1")
    with pytest.raises(oarlock.CommandFailed, match="`oarlock replica limit BYTES`"):
        texts.set("b", "y")
