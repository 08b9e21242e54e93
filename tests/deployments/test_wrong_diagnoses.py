"""The safeguards must not lose state or stop a whole cluster themselves."""

import os
from collections.abc import Iterator
from contextlib import AsyncExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypedDict

import pytest

import oarlock
from oarlock.batteries import Counter, Dict, Parts
from oarlock.server.processes import HOST, PortReservation
from tests.polling import PATIENCE, until, until_started


@pytest.fixture
def urls() -> Iterator[dict[str, str]]:
    with closing(PortReservation()) as ports:
        yield {name: f"http://{HOST}:{ports.take()}" for name in "abc"}


def alone(machine: Any, directory: Path, urls: dict[str, str]) -> oarlock.Replica[Any]:
    return oarlock.Replica(
        machine,
        name="a",
        data_dir=directory,
        initial_cluster={"a": urls["a"]},
        election_timeout=0.1,
        heartbeat_interval=0.02,
        request_timeout=PATIENCE,
    )


def has_snapshot(directory: Path) -> bool:
    return any(directory.glob("snapshots/*.snap"))


class Numbering(Dict[int, str]):
    def __init__(self) -> None:
        super().__init__()
        self.last = 0

    @oarlock.command
    def add(self, name: str) -> int:
        self.last += 1
        self[self.last] = name
        return self.last


async def test_closing_keeps_the_attributes_of_a_battery_subclass(
    tmp_path: Path, urls: dict[str, str]
) -> None:
    for number in (1, 2):
        async with alone(Numbering(), tmp_path, urls) as replica:
            assert await replica.submit(Numbering.add, "ann") == number


async def test_a_battery_subclass_with_unchanged_attributes_writes_its_snapshot(
    tmp_path: Path, urls: dict[str, str]
) -> None:
    async with alone(Numbering(), tmp_path, urls) as replica:
        await replica.submit(Dict.set, 1, "ann")
    assert has_snapshot(tmp_path)


class Name(TypedDict):
    name: str


class Names(TypedDict):
    names: list[Name]


class Counting(oarlock.StateMachine):
    """Its snapshot has a derived field, which `restore` does not need."""

    def __init__(self) -> None:
        self.names: list[str] = []

    @oarlock.command
    def add(self, name: str) -> int:
        self.names.append(name)
        return len(self.names)

    def snapshot(self) -> dict[str, Any]:
        return {"names": [{"name": name} for name in self.names], "count": len(self.names)}

    def restore(self, state: Names) -> None:
        self.names = [each["name"] for each in state["names"]]


class Measuring(Counting):
    def snapshot(self) -> dict[str, Any]:
        return {"names": [{"name": name, "length": len(name)} for name in self.names]}


@pytest.mark.slow
@pytest.mark.parametrize("make", [Counting, Measuring])
async def test_a_class_starts_from_whichever_snapshot_it_writes(
    make: type, tmp_path: Path, urls: dict[str, str]
) -> None:
    for number in (1, 2):
        async with alone(make(), tmp_path, urls) as replica:
            assert await replica.submit(Counting.add, "ann") == number
    assert has_snapshot(tmp_path)


@dataclass
class Kept:
    names: list[Name]


class Uncopyable(Counting):
    def restore(self, state: Kept) -> None:
        self.names = [each["name"] for each in state.names]

    def __del__(self) -> None:
        pass


async def test_a_snapshot_with_a_field_that_would_be_refused_is_not_written(
    tmp_path: Path, urls: dict[str, str]
) -> None:
    async with alone(Uncopyable(), tmp_path, urls) as replica:
        await replica.submit(Counting.add, "ann")
        with pytest.raises(oarlock.StorageError, match="'count'"):
            await replica.snapshot()


class Erratic(Parts):
    """Each member changes another part, so each is in a minority."""

    own = ""

    def __init__(self) -> None:
        self.a, self.b, self.c = Counter[str](), Counter[str](), Counter[str]()

    @oarlock.command
    def count(self) -> None:
        getattr(self, self.own).add("oar")


@pytest.mark.slow
async def test_members_that_are_all_contradicted_continue(urls: dict[str, str]) -> None:
    async with AsyncExitStack() as stack:
        replicas = []
        for name in urls:
            machine = type("Erratic", (Erratic,), {"own": name})()
            replica = oarlock.Replica(
                machine, name=name, data_dir=None, initial_cluster=urls, request_timeout=PATIENCE
            )
            replicas.append(await stack.enter_async_context(replica))
        await until_started(replicas)
        await replicas[0].submit(Erratic.count)
        await until(lambda: all(each.status().difference for each in replicas))
        for replica in replicas:
            await replica.submit(Erratic.count)
            assert not replica.status().difference.wrong


@dataclass
class Visit:
    year: int

    def __post_init__(self) -> None:
        if self.year < int(os.environ["THIS_YEAR"]):
            raise ValueError("in the past")


class Clinic(oarlock.StateMachine):
    def __init__(self) -> None:
        self.visits: list[Visit] = []

    @oarlock.command
    def book(self, visit: Visit, rebuild: bool) -> int:
        self.visits.append(Visit(visit.year) if rebuild else visit)
        return len(self.visits)


async def test_a_replay_skips_validators_only_if_its_commands_do_what_they_did(
    tmp_path: Path, urls: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("THIS_YEAR", "2030")
    async with alone(Clinic(), tmp_path, urls) as replica:
        await replica.submit(Clinic.book, Visit(2030), False)
    monkeypatch.setenv("THIS_YEAR", "2031")
    async with alone(Clinic(), tmp_path, urls) as replica:
        assert await replica.submit(Clinic.book, Visit(2031), True) == 2
    monkeypatch.setenv("THIS_YEAR", "2032")
    # The last entry is replayed during the start only if the member knows that it is committed.
    with pytest.raises(
        (oarlock.errors.IncompatibleCode, oarlock.Stopped), match="runs a validator that now rejects"
    ):
        async with alone(Clinic(), tmp_path, urls) as replica:
            await replica.submit(Clinic.book, Visit(2032), False)
