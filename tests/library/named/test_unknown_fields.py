"""A client whose classes are older than a named value erases none of its fields, and goes on working."""

import asyncio
import gc
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from dataclasses import dataclass, field, make_dataclass, replace
from typing import TypedDict

import msgspec
import pydantic
import pytest

import oarlock
from oarlock import sync
from oarlock.library.named.client.values import Values
from oarlock.library.named.state.structures import Structures
from tests.polling import PATIENCE

cluster = sync.connect(request_timeout=PATIENCE)


@dataclass
class NewUser:
    name: str
    plan: str = "free"


@dataclass
class User:
    name: str


class UserStruct(msgspec.Struct):
    name: str


class UserModel(pydantic.BaseModel):
    name: str


class UserDict(TypedDict):
    name: str


KINDS = [User, UserStruct, UserModel, UserDict]
ANN = NewUser("ann", "gold")


def refused():
    return pytest.raises(oarlock.WrongVersion, match=r"retired=\['plan'\]")


def rename(user):
    if isinstance(user, dict):
        user["name"] = "renamed"
    else:
        user.name = "renamed"
    return user


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_after_reading_a_newer_value_a_process_still_writes_other_keys_and_structures(oarlock_member, kind):
    new, old, bob = cluster.dict("users", NewUser), cluster.dict("users", kind), kind(name="bob")
    new.update({"ann": ANN, "free": NewUser("cid")})
    old.get("ann")
    old.set("a", bob, ttl=60)
    old.update({"b": bob, "free": bob})
    assert old.setdefault("c", bob) == bob
    assert old.replace("d", None, bob)
    assert old.replace("d", bob, kind(name="dan"))
    assert old.setdefault("ann", bob) == kind(name="ann")
    cluster.dict("others", kind).set("ann", bob)
    cluster.queue("welcome", kind).put(bob)
    assert (new.get("ann"), new.size()) == (ANN, 6)


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_a_key_is_protected_for_as_long_as_its_value_has_the_field(oarlock_member, kind):
    new, old, bob = cluster.dict("users", NewUser), cluster.dict("users", kind), kind(name="bob")
    new.update({f"user {number}": ANN for number in range(300)})
    assert len(old.copy()) == 300
    new.set("unread", ANN)
    for key in ("user 0", "unread"):
        for handle in (old, old.stale(60)):
            with refused():
                handle.set(key, bob, ttl=60)
            with refused():
                handle.update({"other": bob, key: bob})
            with refused():
                handle.replace(key, kind(name="ann"), bob)
    assert (new.get("user 0"), new.get("other")) == (ANN, None)
    new.set("user 0", NewUser("ann"))
    old.set("user 0", bob)
    cluster.dict("users", kind, retired=["plan"]).set("user 1", bob)


def test_a_change_that_equality_ignores_is_not_lost(oarlock_member):
    @dataclass
    class Uncompared:
        name: str = field(compare=False)

    cluster.dict("users", NewUser).set("ann", ANN)
    old = cluster.dict("users", Uncompared)
    with refused():
        old.set("ann", rename(old.get("ann")))


def test_a_stale_handle_checks_the_current_value(oarlock_member):
    new, old = cluster.dict("users", NewUser), cluster.dict("users", User).stale(60)
    new.set("ann", ANN)
    assert (old.get("ann"), old.get("bob")) == (User("ann"), None)
    with sync.connect(oarlock_member.url, request_timeout=PATIENCE) as other:
        other.dict("users", NewUser).set("bob", ANN)
    with refused():
        old.set("bob", User("bob"))


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_a_value_that_the_program_holds_is_never_forgotten(oarlock_member, kind):
    new, old = cluster.dict("users", NewUser), cluster.dict("users", kind)
    cluster.dict("teams", list[NewUser]).set("a", [ANN])
    new.update({f"user {number}": ANN for number in range(300)})
    first, [inner] = old.pop("user 0"), cluster.dict("teams", list[kind]).pop("a")
    for _ in range(3):
        old.copy()
    old.set("moved", first)
    assert new.get("moved") == ANN
    for value in (rename(first), inner):
        with refused():
            old.set("changed", value)
        with refused():
            cluster.queue("teams to do", list[kind]).put([value])


@pytest.mark.sampled(1)
@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_values_that_the_program_has_dropped_take_no_memory(oarlock_member, kind):
    stored, old = Values(list[NewUser]).encode([NewUser("x" * 10_000, "gold")], "teams"), Values(list[kind])
    tracemalloc.start()
    try:
        for _ in range(1000):
            old.decode(stored, "teams")
        gc.collect()
        assert tracemalloc.get_traced_memory()[0] < 2_000_000
    finally:
        tracemalloc.stop()


def test_a_worker_warns_of_a_field_that_it_ignores(oarlock_member, caplog):
    seen = []
    for name, retired in (("signups", []), ("retired signups", ["plan"])):
        for user in (ANN, ANN, NewUser("bob")):
            cluster.queue(name, NewUser).put(user)
        cluster.queue(name, User, retired=retired).take(timeout=0).run(lambda job: seen.append(job.item.name))
    assert seen == ["ann", "ann", "bob"] * 2
    [warning] = {each.getMessage() for each in caplog.records if "ignores" in each.getMessage()}
    assert warning.startswith("'signups' has")
    assert "its User lacks" in warning
    assert "retired=['plan']" in warning


def test_only_the_block_of_a_job_cannot_write_copies_of_its_item(oarlock_member):
    cluster.queue("in", NewUser).put(ANN)
    out = cluster.queue("out", User)
    with ThreadPoolExecutor(1) as pool:
        pool.submit(int).result()  # Its thread starts outside the block.
        with cluster.queue("in", User).take(timeout=0) as job:
            with refused():
                out.put(replace(job.item, name="bob"))
            out.put(job.item)
            cluster.queue("names", str).put(job.item.name)
            pool.submit(out.put, User("from another thread")).result()
    out.put(User("afterwards"))
    assert out.size() == 3


def test_a_thread_that_inherits_its_context_belongs_to_a_job_until_that_ends(oarlock_member):
    cluster.queue("in", NewUser).put(ANN)
    out = cluster.queue("out", User)
    with ThreadPoolExecutor(1) as pool:
        with cluster.queue("in", User).take(timeout=0) as job:
            inherited = copy_context()  # Free-threaded Python gives this to a thread that starts here.
            with refused():
                pool.submit(inherited.run, out.put, replace(job.item, name="bob")).result()
        pool.submit(inherited.run, out.put, User("afterwards")).result()
    assert out.size() == 1


async def test_only_the_task_of_a_job_cannot_write_copies_of_its_item(members):
    await members.start(kind=Structures)
    client, taken = members.connect(kind=Structures), asyncio.Event()
    out = client.queue("out", User)

    async def other():
        await taken.wait()
        await out.put(User("from another task"))

    writing = asyncio.create_task(other())
    await client.queue("in", NewUser).put(ANN)
    async with client.queue("in", User).take() as job:
        with refused():
            await out.put(replace(job.item, name="bob"))
        taken.set()
        await writing
    await out.put(User("afterwards"))
    assert await out.size() == 2


def test_a_subclass_that_lacks_a_field_is_guarded_like_its_base(oarlock_member):
    new_base, old_base = (make_dataclass("Account", [("name", str)]) for _ in range(2))
    newer, accounts = cluster.dict("accounts", new_base), cluster.dict("accounts", old_base)
    new = make_dataclass("Customer", [("plan", str, "free")], bases=(new_base,))
    old = make_dataclass("Customer", [], bases=(old_base,))
    newer.set("ann", new("ann", "gold"))
    ann = accounts.get("ann")
    assert ann == old("ann")
    accounts.set("bob", old("bob"))
    for key, value in (("ann", old("bob")), ("cid", rename(ann))):
        with refused():
            accounts.set(key, value)
