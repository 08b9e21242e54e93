"""Replicas of a state machine that differ, because one of its commands is not deterministic."""

import asyncio
import importlib
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, closing
from functools import partial
from pathlib import Path

import pytest

import oarlock
from oarlock.library.consistency import replica_check
from oarlock.library.source_code import code_of, source_files
from oarlock.machine.adapter import MachineAdapter
from oarlock.server.processes import HOST, PortReservation
from tests.polling import until, until_started


class Raffle(oarlock.StateMachine):
    """A state machine that depends on the name of its replica, as others do on the time or the host."""

    def __init__(self, place: str) -> None:
        self.place = place
        self.drawn: list[str] = []

    @oarlock.command
    def draw(self, ticket: str) -> int:
        self.drawn.append(ticket)
        return len(self.drawn)

    @oarlock.command
    def place_of(self, ticket: str) -> str:
        return self.place

    @oarlock.command
    def swap(self) -> None:
        if self.place == "c":
            self.drawn.reverse()
            self.drawn.append("extra")

    def snapshot(self) -> list[str]:
        return self.drawn if self.place == "b" else self.drawn[::-1]

    def restore(self, state: list[str]) -> None:
        self.drawn = state


@pytest.fixture(autouse=True)
def hurry(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("INTERVAL", "STATE_INTERVAL", "_STATE_SHARE"):
        monkeypatch.setattr(replica_check, name, 0.05)


@asynccontextmanager
async def raffles(*places: str) -> AsyncIterator[list[oarlock.Replica[Raffle]]]:
    """Three replicas a, b and c of a raffle, at these places."""
    with closing(PortReservation()) as ports:
        peers = {name: f"http://{HOST}:{ports.take()}" for name in "abc"}
        async with AsyncExitStack() as stack:
            replicas = [
                oarlock.Replica(Raffle(place), name=name, data_dir=None, initial_cluster=peers, build=False)
                for name, place in zip(peers, places, strict=True)
            ]
            await asyncio.gather(*map(stack.enter_async_context, replicas))
            await until_started(replicas)
            yield replicas


@pytest.mark.slow
async def test_the_first_command_with_different_results_is_named(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with raffles("a", "a", "c") as replicas:
        for number in range(50):
            await replicas[0].submit(Raffle.draw, f"{number}")
        with monkeypatch.context() as patch:  # or the first difference could be settled before the second
            patch.setattr(replica_check.ReplicaCheck, "_send_results", lambda self: None)
            await replicas[1].submit(Raffle.place_of, "7")
            index = replicas[1].status().applied_index
            await replicas[2].submit(Raffle.place_of, "8")
            last = replicas[2].status().applied_index
            await until(lambda: all(replica.status().applied_index >= last for replica in replicas))
        await until(lambda: all(replica.status().difference for replica in replicas))
        for replica in replicas:
            found = replica.status().difference
            assert found is not None
            assert (found.command, found.index) == ("place_of", index)
            assert found.members == (("a", "b"), ("c",))
        assert "the replicas of Raffle differ: place_of had different results" in caplog.text
        assert "a, b | c" in caplog.text
        # The state is the same, so all members can serve.
        await until(lambda: all(replica.health() for replica in replicas))
        assert replicas[2].status().snapshot.index == 0


@pytest.mark.slow
async def test_a_settled_difference_gives_way_to_the_next() -> None:
    async with raffles("a", "a", "c") as replicas:

        def settled_after(index: int) -> bool:
            found = replicas[0].status().difference
            return found is not None and found.settled and found.index > index

        for ticket in "78":
            before = replicas[0].status().applied_index
            await replicas[0].submit(Raffle.place_of, ticket)
            await until(partial(settled_after, before))


def test_another_release_of_a_program_has_another_checksum(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.syspath_prepend(tmp_path)
    codes = []
    for result in ("1", "1", "20"):
        module = f"import oarlock\nclass Machine(oarlock.StateMachine):\n    result = {result}\n"
        (tmp_path / "upgraded.py").write_text(module)
        monkeypatch.delitem(sys.modules, "upgraded", raising=False)
        importlib.invalidate_caches()
        codes.append(code_of(source_files(MachineAdapter(importlib.import_module("upgraded").Machine()))))
    monkeypatch.delitem(sys.modules, "upgraded")
    assert codes[0] == codes[1] != codes[2]


def test_source_code_that_the_state_machine_uses_counts_too(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "shop.py").write_text(
        "import oarlock\nfrom prices import price\nclass Machine(oarlock.StateMachine):\n    price = price\n"
    )
    codes = []
    for price in ("1", "1", "20"):
        (tmp_path / "prices.py").write_text(f"def price():\n    return {price}\n")
        for module in ("shop", "prices"):
            monkeypatch.delitem(sys.modules, module, raising=False)
        importlib.invalidate_caches()
        codes.append(code_of(source_files(MachineAdapter(importlib.import_module("shop").Machine()))))
    for module in ("shop", "prices"):
        monkeypatch.delitem(sys.modules, module)
    assert codes[0] == codes[1] != codes[2]


async def test_without_a_majority_no_replica_is_blamed() -> None:
    async with raffles("a", "b", "c") as replicas:
        await replicas[0].submit(Raffle.place_of, "7")
        await until(lambda: all(replica.status().difference for replica in replicas))
        assert all(replica.health() for replica in replicas)


@pytest.mark.slow
async def test_a_state_that_differs_is_found_although_the_results_are_equal() -> None:
    async with raffles("a", "b", "c") as replicas:
        await replicas[0].submit(Raffle.draw, "1")
        await replicas[0].submit(Raffle.draw, "2")
        # A difference names all commands since the last comparison that has found the states equal.
        drawn = replicas[0].status().applied_index
        checks = [replica._access._components.safeguards._check for replica in replicas]
        await until(lambda: all(check._equal_at >= drawn for check in checks))
        assert not any(replica.status().difference for replica in replicas), "the order of lists may differ"
        await replicas[0].submit(Raffle.swap)
        await until(lambda: replicas[2].status().snapshot.index > 0 and bool(replicas[2].health()))
        assert sorted(replicas[2].machine.drawn) == ["1", "2"]
        await until(lambda: all(replica.status().difference for replica in replicas))
        for replica in replicas:
            found = replica.status().difference
            assert found is not None
            assert (found.command, found.state) == ("swap", True)
            # A member may report before it has heard from both peers.
            assert found.members in [(others, ("c",)) for others in (("a", "b"), ("a",), ("b",))]
        assert all(replica.health() for replica in replicas[:2])


@pytest.mark.slow
async def test_a_large_state_is_compared_too() -> None:
    async with raffles("b", "b", "c") as replicas:
        for number in range(5):
            await replicas[0].submit(Raffle.draw, f"{number}" * 1_000_000)
        await replicas[0].submit(Raffle.swap)
        await until(lambda: replicas[2].status().snapshot.index > 0 and bool(replicas[2].health()))
        assert len(replicas[2].machine.drawn) == 5
