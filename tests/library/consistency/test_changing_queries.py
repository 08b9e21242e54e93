"""Members whose queries change the state."""

import asyncio
from contextlib import AsyncExitStack, closing

import pytest

import oarlock
from oarlock.library.consistency import replica_check
from oarlock.server.processes import HOST, PortReservation
from tests.polling import until, until_started


class Scores(oarlock.StateMachine):
    points: dict[str, dict[str, int]]

    def __init__(self) -> None:
        self.points = {}

    @oarlock.command
    def score(self, team: str, player: str) -> None:
        self.points.setdefault(team, {})[player] = 1

    @oarlock.query
    def of(self, team: str, player: str) -> int:
        return self.points.setdefault(team, {}).setdefault(player, 0)


@pytest.mark.slow
async def test_a_change_that_is_too_deep_to_undo_ends_the_comparison_after_one_repair(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for name in ("INTERVAL", "STATE_INTERVAL", "_STATE_SHARE"):
        monkeypatch.setattr(replica_check, name, 0.05)
    with closing(PortReservation()) as ports:
        peers = {name: f"http://{HOST}:{ports.take()}" for name in "abc"}
        async with AsyncExitStack() as stack:
            replicas = [
                oarlock.Replica(Scores(), name=name, data_dir=None, initial_cluster=peers) for name in peers
            ]
            await asyncio.gather(*map(stack.enter_async_context, replicas))
            await until_started(replicas)
            asked = replicas[0]
            await asked.submit(Scores.score, "red", "ann")
            assert await asked.query(Scores.of, "blue", "bob") == 0
            assert asked.machine.points == {"red": {"ann": 1}}
            assert await asked.query(Scores.of, "red", "bob") == 0
            await asked.submit(Scores.score, "red", "eve")
            await until(
                lambda: asked.machine.points == {"red": {"ann": 1, "eve": 1}} and bool(asked.health())
            )
            assert "a query changes the attribute points" in str(asked.status().machine.warnings)
