"""Ordinary Python on real processes, which are stopped cleanly and with SIGKILL."""

import asyncio
import enum
import itertools
import os
import uuid
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any, ClassVar
from zoneinfo import ZoneInfo

import pydantic
import pytest

import oarlock
from oarlock.batteries import Dict, Parts
from oarlock.library.consistency.repair import Repair
from oarlock.library.consistency.replica_check import ReplicaCheck
from oarlock.monitoring.doctor import diagnose
from oarlock.server.processes import HOST, PortReservation
from oarlock.sync import connect
from tests.deployments.processes import Deployment, Refusal
from tests.deployments.test_changes import refuses, rejects, run
from tests.deployments.test_tools import cli
from tests.polling import PATIENCE

pytestmark = pytest.mark.processes


def start_alone(cluster: Deployment, make: Any) -> None:
    peers = {"a": cluster.options["initial_cluster"]["a"]}
    cluster.options.update(initial_cluster=peers, election_timeout=0.1, heartbeat_interval=0.02)
    cluster.start("a", make)


Status, Renumbered = enum.Enum("Status", "PAID CANCELLED"), enum.Enum("Renumbered", "NEW SETTLED CANCELLED")


@dataclass
class Account:
    balance: int = 0


@dataclass
class WithFees(Account):
    fees: int = 0


@dataclass
class WithId(Account):
    id: uuid.UUID = field(default_factory=uuid.uuid4)


class Bank(Parts):
    def __init__(self) -> None:
        self.accounts = Dict[str, Account]()

    @oarlock.command
    def open(self, who: str) -> None:
        account = self.accounts[who] = Account()
        account.balance += 100

    @oarlock.query
    def balance(self, who: str) -> int:
        return self.accounts[who].balance


class Charging(Bank):
    def __init__(self) -> None:
        self.accounts = Dict[str, WithFees]()

    @oarlock.command
    def open(self, who: str) -> None:
        self.accounts[who] = WithFees(95, 5)


@pytest.mark.lengthy
def test_a_new_field_with_its_logic_does_not_change_what_was_acknowledged(tmp_path: Path) -> None:
    def alone(cluster: Deployment) -> None:
        start_alone(cluster, Bank)
        cluster.submit("a", Bank.open, "ann")
        try:
            cluster.deploy("a", Charging)
        except Refusal as error:
            if not (cluster.kill and "stop it cleanly" in str(error)):
                raise
            cluster.deploy("a", Bank)
            cluster.deploy("a", Charging, kill=False)
        assert cluster.call("a", "query", Bank.balance, "ann") == 100
        cluster.stop("a")

    def with_peers(cluster: Deployment) -> None:
        cluster.start("abc", Bank)
        cluster.submit("a", Bank.open, "ann")
        cluster.deploy("a", Charging)
        assert cluster.ask_all(Bank.balance, "ann") == [100] * 3

    run(tmp_path, alone, with_peers)


class Visits(oarlock.StateMachine):
    total: int = 0

    @oarlock.command
    def visit(self, who: str) -> None:
        self.total += 1

    @oarlock.query
    def read(self) -> tuple[int, list[str]]:
        return self.total, getattr(self, "guests", [])


class WithGuests(Visits):
    guests: list[str]

    def __init__(self) -> None:
        self.guests = []

    @oarlock.command
    def visit(self, who: str) -> None:
        self.total += 1
        self.guests.append(who)


def comparing_after(signal: Path, make: Callable[[], Visits]) -> Visits:
    """Stands for a rollout that is faster than the comparisons."""
    request = ReplicaCheck._request_if_due
    ReplicaCheck._request_if_due = lambda self: signal.exists() and request(self)
    return make()


def end_with(cluster: Deployment, state: tuple[int, list[str]]) -> None:
    """Let the comparisons begin, and wait until all members have a state."""

    def agree(_: object) -> bool:
        with suppress(Refusal):  # during a repair
            return cluster.ask_all(Visits.read) == [state] * 3
        return False

    (cluster.directory / "signal").touch()
    cluster.until("a", agree)


def test_a_new_attribute_that_commands_fill_during_the_rollout_is_the_same_on_all(tmp_path: Path) -> None:
    with Deployment(tmp_path, kill=False, build=False) as cluster:
        cluster.start("abc", partial(comparing_after, tmp_path / "signal", Visits))
        cluster.submit("a", Visits.visit, "early")
        for name in "cab":
            cluster.call(name, "query", Visits.read)
            cluster.deploy(name, partial(comparing_after, tmp_path / "signal", WithGuests))
            cluster.submit(name, Visits.visit, name)
        end_with(cluster, (4, ["c", "a", "b"]))
        cluster.until("a", lambda status: status.machine.quarantined)


class Doubled(Visits):
    @oarlock.command
    def visit(self, who: str) -> None:
        self.total += 2


def test_changed_logic_that_leaves_three_states_during_the_rollout_ends_with_one(tmp_path: Path) -> None:
    with Deployment(tmp_path, kill=False, build=False) as cluster:
        cluster.start("abc", partial(comparing_after, tmp_path / "signal", Visits))
        for name in "cab":
            cluster.submit(name, Visits.visit, name)
            cluster.deploy(name, partial(comparing_after, tmp_path / "signal", Doubled))
        assert cluster.ask_all(Visits.read) == [(4, []), (3, []), (5, [])]
        end_with(cluster, (5, []))
        cluster.until("b", lambda status: status.machine.quarantined)


def test_a_canary_is_not_followed_while_a_voter_with_the_majority_s_state_is_down(tmp_path: Path) -> None:
    old, new = (partial(comparing_after, tmp_path / "signal", each) for each in (Visits, Doubled))
    with Deployment(tmp_path, kill=False, build=False) as cluster:
        cluster.start("abc", old)
        cluster.submit("c", Visits.visit, "early")
        cluster.deploy("c", new)
        cluster.submit("a", Visits.visit, "late")
        assert cluster.ask_all(Visits.read) == [(2, []), (2, []), (3, [])]
        cluster.deploy("a", new)
        cluster.stop("b")
        (tmp_path / "signal").touch()
        cluster.until("a", lambda status: status.difference)
        assert cluster.call("a", "query", Visits.read) == (2, [])
        cluster.start("b", new)
        end_with(cluster, (2, []))


class Stamped(Visits):
    @oarlock.command(unsafe_skip_determinism_check=True)
    def stamp(self) -> None:
        self.total = os.getpid()


class StampedAndDoubled(Stamped, Doubled):
    pass


def test_a_changed_command_that_has_not_run_explains_no_difference(tmp_path: Path) -> None:
    old, new = (partial(comparing_after, tmp_path / "signal", each) for each in (Stamped, StampedAndDoubled))
    with Deployment(tmp_path, kill=False, build=False) as cluster:
        cluster.start("abc", old)
        cluster.submit("a", Stamped.stamp)
        states = cluster.ask_all(Visits.read)
        cluster.deploy("abc", new)
        (tmp_path / "signal").touch()
        for name in "abc":
            cluster.until(name, lambda status: status.difference and status.difference.state)
        assert cluster.ask_all(Visits.read) == states


def unwilling() -> WithGuests:
    Repair.serve = lambda self: asyncio.Event().wait()
    return WithGuests()


@pytest.mark.lengthy
def test_a_member_keeps_its_state_if_the_one_with_the_older_attribute_offers_none(tmp_path: Path) -> None:
    def waits_in(call: tuple[Any, ...], state: tuple[int, list[str]]) -> None:
        with Deployment(tmp_path / call[0], kill=False, build=False) as cluster:
            signal = cluster.directory / "signal"
            cluster.start("abc", partial(comparing_after, signal, Visits))
            for name, make in (("c", unwilling), ("a", WithGuests)):
                cluster.submit(name, Visits.visit, f"before {name}")
                cluster.deploy(name, partial(comparing_after, signal, make))
            signal.touch()
            cluster.until("a", lambda status: "fetching the state of c" in status.machine.halted)
            cluster.call("a", *call)
            assert not cluster.call("a", "status").machine.halted
            cluster.submit("b", Visits.visit, "late")
            assert cluster.call("a", "query", Visits.read) == state

    calls = [("wait_for_leader",), ("query", Visits.read), ("submit", Visits.visit, "held")]
    with ThreadPoolExecutor(len(calls)) as pool:
        [*pool.map(waits_in, calls, [(3, ["late"]), (3, ["late"]), (4, ["held", "late"])])]


def test_a_member_that_does_not_know_the_age_of_its_new_attribute_is_not_followed(tmp_path: Path) -> None:
    with Deployment(tmp_path, kill=False, build=False) as cluster:
        cluster.start("abc", Visits)
        for step in ("early", "c", "c"):
            cluster.submit("c", Visits.visit, step)
            if step == "early":
                cluster.deploy("c", WithGuests)
        cluster.stop("c")
        cluster.deploy("a", WithGuests)
        cluster.submit("a", Visits.visit, "a")
        cluster.call("a", "snapshot")
        cluster.deploy("a", WithGuests)
        cluster.start("c", WithGuests)
        cluster.until("c", lambda status: status.difference)
        assert cluster.call("c", "query", Visits.read) == (4, ["c", "c", "a"])
        assert "in guests" in cluster.log("c")


def test_a_small_state_gets_a_snapshot_when_writes_pause(tmp_path: Path) -> None:
    with Deployment(tmp_path, kill=True) as cluster:
        start_alone(cluster, Bank)
        cluster.submit("a", Bank.open, "ann")
        cluster.until("a", lambda status: status.snapshot.index)
    with pytest.raises(oarlock.IncompatibleCode, match=r"\(open\) leave another state.* in accounts.balance"):
        oarlock.replay(Charging(), tmp_path / "a")


class Patch(pydantic.BaseModel):
    name: str = ""
    due: datetime | None = None


@dataclass
class Order:
    def __post_init__(self) -> None:
        self.history: list[int] = []


class Shop(oarlock.StateMachine, caches=["asked"]):
    patches: list[Patch]
    by_id: dict[int, Order]
    by_name: dict[str, Order]
    ids: itertools.count
    visits: defaultdict[str, int]

    def __init__(self) -> None:
        self.patches, self.by_id, self.by_name = [], {}, {}
        self.ids, self.visits, self.asked = itertools.count(1), defaultdict(int), 0

    @oarlock.command
    def step(self, patch: Patch) -> list[int]:
        self.patches.append(patch)
        self.by_id.setdefault(1, self.by_name.setdefault("ann", Order())).history.append(next(self.ids))
        return self.by_name["ann"].history

    @oarlock.command(unsafe_skip_determinism_check=True)
    def draw(self) -> uuid.UUID:
        return uuid.uuid4()  # as with `list(a_set)`, each process has another result

    @oarlock.query
    def first(self) -> Patch:
        self.asked += 1 + self.visits["nobody"]
        return self.patches[0]


def test_a_restart_of_unchanged_code_changes_nothing(tmp_path: Path) -> None:
    def scenario(cluster: Deployment) -> None:
        with closing(PortReservation()) as ports:
            cluster.options["serve"] = url = f"http://{HOST}:{ports.take()}"
            start_alone(cluster, Shop)
            with connect(Shop, url, request_timeout=PATIENCE) as client:
                for history in ([1], [1, 2]):
                    assert client.submit(Shop.step, Patch(due=datetime(2030, 1, 1, tzinfo=zone))) == history
                    found = client.query(Shop.first)
                    assert (found.model_fields_set, found.due.tzinfo) == ({"due"}, zone)
                    cluster.call("a", "snapshot")
                    client.submit(Shop.draw)
                    cluster.deploy("a", Shop)

    zone = ZoneInfo("Europe/Oslo")
    run(tmp_path, scenario)


class Forgetful(oarlock.StateMachine):
    def __init__(self) -> None:
        self.rows, self.ids = [], itertools.count(1)

    @oarlock.command
    def add(self) -> list[int]:
        self.rows.append(next(self.ids))
        return self.rows

    def snapshot(self) -> list[int]:
        return self.rows

    def restore(self, rows: list[int]) -> None:
        self.rows = rows


def test_a_forgotten_attribute_is_named_by_the_log_the_doctor_and_a_backup(tmp_path: Path) -> None:
    with Deployment(tmp_path, kill=False) as cluster:
        start_alone(cluster, Forgetful)
        cluster.submit("a", Forgetful.add)
        cluster.until("a", lambda status: "attribute ids" in str(diagnose({"a": status})))
        assert "attribute ids" in cluster.log("a")
        cluster.deploy("a", Forgetful)
        assert cluster.submit("a", Forgetful.add) == [1, 2]
        assert "attribute ids" in cli("replica", "backup", tmp_path / "a", tmp_path / "backup")


@pytest.mark.parametrize(
    ("value", "new", "reason"),
    [
        (Status.PAID, Renumbered, "PAID, which would be read as NEW"),
        (Account(), WithId, "its own default for the new field WithId.id"),
    ],
)
def test_code_that_would_misread_a_value_does_not_start(
    tmp_path: Path, value: Any, new: Any, reason: str
) -> None:
    def scenario(cluster: Deployment) -> None:
        start_alone(cluster, old := Dict[int, type(value)])
        cluster.submit("a", Dict.set, 1, value)
        refuses(cluster, "a", Dict[int, new], reason)
        cluster.deploy("a", old)
        assert cluster.call("a", "query", Dict.get, 1) == value

    run(tmp_path, scenario)


def test_an_older_client_gets_one_default_and_erases_no_field(tmp_path: Path) -> None:
    with Deployment(tmp_path, kill=True) as cluster, closing(PortReservation()) as ports:
        cluster.start("bc", Dict[int, WithId])
        cluster.options["serve"] = url = f"http://{HOST}:{ports.take()}"
        cluster.start("a", Dict[int, WithId])
        with connect(Dict[int, Account], url, request_timeout=PATIENCE) as client:
            session = client.session()
            session.submit(Dict.set, 1, Account(5))
            client.resume_session(session.id, 1).submit(Dict.set, 1, Account(5))  # a retry
            assert len({each.id for each in cluster.ask_all(Dict.get, 1)}) == 1
            with pytest.raises(oarlock.WrongVersion, match="could erase the field 'id'"):
                client.submit(Dict.set, 1, client.query(Dict.get, 1))
            client.submit(Dict.pop, 1)


class Unstorable(oarlock.StateMachine):
    total: int = 0

    @oarlock.command
    def add(self, amount: float) -> float:
        self.total += amount
        return self.total


def test_a_member_catches_up_although_no_derived_snapshot_verifies(tmp_path: Path) -> None:
    often = oarlock.SnapshotPolicy(entries=10, ratio=0, trailing_entries=0)
    with Deployment(tmp_path, kill=True, snapshots=often) as cluster:
        cluster.start("abc", Unstorable)
        cluster.submit("c", Unstorable.add, 0.5)
        cluster.stop("c", kill=False)
        for _ in range(30):
            cluster.submit("a", Unstorable.add, 1)
        cluster.start("c", Unstorable)
        assert cluster.submit("c", Unstorable.add, 1) == 31.5


class Doubling(Unstorable):
    @oarlock.command
    def add(self, amount: float) -> float:
        self.total += 2 * amount / 2
        return self.total


class Unannotated(Unstorable):
    def __init__(self) -> None:
        self.more = 0

    @oarlock.command
    def add_more(self) -> None:
        self.more += 1


def test_a_class_whose_snapshots_fail_or_are_in_doubt_can_be_changed(tmp_path: Path) -> None:
    with Deployment(tmp_path, kill=False) as cluster:
        start_alone(cluster, Unstorable)
        cluster.call("a", "wait_for_leader")
        cluster.deploy("a", Unannotated)
        cluster.submit("a", Unannotated.add, 0)
        cluster.deploy("a", Unstorable)
        cluster.submit("a", Unstorable.add, 0.5)
        cluster.deploy("a", Doubling)
        assert cluster.submit("a", Doubling.add, 1) == 1.5


class Book(pydantic.BaseModel):
    title: str = ""
    copies: int = pydantic.Field(1, le=10)


class Bestseller(pydantic.BaseModel):
    title: str = ""
    copies: int = pydantic.Field(1, le=100)


class Lowercase(Book):
    @pydantic.field_validator("title")
    @classmethod
    def lower(cls, title: str) -> str:
        return title.lower()


def test_a_call_that_only_the_canary_s_validation_accepts_is_not_logged(tmp_path: Path) -> None:
    with Deployment(tmp_path, kill=True) as cluster:
        cluster.start("ab", Dict[int, Book])
        cluster.start("c", Dict[int, Bestseller])
        cluster.submit("c", Dict.set, 1, Bestseller(copies=5))
        rejects(cluster, "c", "a, b .* for Book", Dict.set, 2, Bestseller(copies=50))
        cluster.deploy("ab", Dict[int, Bestseller])
        cluster.until("c", lambda _: not_rejected(cluster, "c", Dict.set, 2, Bestseller(copies=50)))
        assert cluster.ask_all(Dict.keys) == [[1, 2]] * 3


async def test_commands_keep_their_order_while_some_are_probed(tmp_path: Path) -> None:
    with Deployment(tmp_path, kill=True) as cluster:
        await asyncio.to_thread(cluster.start, "ab", Dict[int, Book])
        async with oarlock.Replica(Dict[int, Bestseller](), name="c", data_dir=None, **cluster.options) as c:
            await c.wait_for_leader()
            calls = [c.submit(Dict.set, 1, Bestseller(copies=5)), c.submit(Dict.pop, 1)]
            assert await asyncio.gather(*calls) == [None, Bestseller(copies=5)]


def not_rejected(cluster: Deployment, name: str, *call: Any) -> bool:
    with suppress(Refusal):
        cluster.submit(name, *call)
        return True
    return False


def test_a_new_validator_does_not_change_a_stored_value(tmp_path: Path) -> None:
    with Deployment(tmp_path, kill=False) as cluster:
        start_alone(cluster, Dict[int, Book])
        cluster.submit("a", Dict.set, 1, Book(title="Emma"))
        cluster.deploy("a", Dict[int, Lowercase])
        assert cluster.call("a", "query", Dict.get, 1).title == "Emma"
        assert "title keeps its stored value" in cluster.log("a")


class Fractions(Visits):
    total: float = 0.0


def test_a_canary_whose_snapshot_the_old_code_cannot_read_is_rolled_back(tmp_path: Path) -> None:
    with Deployment(tmp_path, kill=False, build=False) as cluster:
        cluster.start("abc", Visits)
        cluster.deploy("c", Fractions)
        cluster.submit("c", Visits.visit, "ann")
        cluster.call("c", "snapshot")
        cluster.deploy("c", Visits)
        assert cluster.ask_all(Visits.read) == [(1, [])] * 3


class Plain(oarlock.StateMachine):
    def __init__(self) -> None:
        self.total = 0

    @oarlock.command
    def add(self, amount: int) -> int:
        self.total += amount
        return self.total


class Mistaken(Plain):
    @oarlock.command
    def add(self, amount: int) -> int:
        return super().add(2 * amount)


def test_a_canary_without_snapshots_is_rolled_back_although_its_results_differed(tmp_path: Path) -> None:
    with Deployment(tmp_path, kill=True, build=False) as cluster:
        cluster.start("abc", Plain)
        cluster.submit("c", Plain.add, 0)
        cluster.deploy("c", Mistaken)
        assert cluster.submit("c", Mistaken.add, 1) == 2
        cluster.deploy("c", Plain)
        assert cluster.submit("c", Plain.add, 1) == 2


class Huge(oarlock.StateMachine):
    total: int = 2**70

    @oarlock.command
    def add(self, amount: int) -> None:
        self.total += amount


class HugeMistake(Huge):
    @oarlock.command
    def add(self, amount: int) -> None:
        self.total += 2 * amount


def test_a_replay_is_verified_although_the_state_cannot_be_stored(tmp_path: Path) -> None:
    with Deployment(tmp_path, kill=False) as cluster:
        start_alone(cluster, Huge)
        cluster.submit("a", Huge.add, 1)
        refuses(cluster, "a", HugeMistake, "leave another state.* in total")


IDS = itertools.count(1)


@dataclass(eq=False)
class Place:
    name: str


SHELF = Place("shelf")


@dataclass
class Loan:
    id: int = field(default_factory=lambda: next(IDS))


class GlobalIds(oarlock.StateMachine):
    latest: Loan | None = None

    @oarlock.command
    def lend(self) -> int:
        self.latest = Loan()
        return self.latest.id


class ClassIds(oarlock.StateMachine):
    last: ClassVar[int] = 0
    latest: int = 0

    @oarlock.command
    def lend(self) -> int:
        ClassIds.last += 1
        return ClassIds.last


TABLE = dict.fromkeys(range(20_000), 0)


class LargeTable(GlobalIds):
    @oarlock.command
    def lend(self) -> int:
        TABLE[7] += 1
        return TABLE[7]


class Constants(oarlock.StateMachine):
    places: list[Place]

    def __init__(self) -> None:
        self.places = []

    @oarlock.command
    def lend(self) -> int:
        self.places.append(SHELF)
        return self.places.count(SHELF)


@pytest.mark.parametrize(
    ("make", "name"), [(GlobalIds, "IDS"), (ClassIds, "last"), (LargeTable, "TABLE"), (Constants, "SHELF")]
)
def test_state_outside_the_object_is_named_and_survives_a_restart(
    tmp_path: Path, make: Any, name: str
) -> None:
    with Deployment(tmp_path, kill=False) as cluster:
        start_alone(cluster, make)
        assert cluster.submit("a", make.lend) == 1
        cluster.until("a", lambda status: name in str(status.machine.warnings))
        with pytest.raises(Refusal, match=name):
            cluster.call("a", "backup", tmp_path / "backup")
        cluster.deploy("a", make)
        assert cluster.submit("a", make.lend) == 2
