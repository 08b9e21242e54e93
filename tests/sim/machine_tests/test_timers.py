"""`storm` fires timers, however far their deadlines are, and never with a time that has not come."""

from datetime import datetime, timedelta
from typing import Any

import pytest

import oarlock
from oarlock.sim import StormFailed, storm
from tests.library.member.test_timers import Leases, SqliteLeases

pytestmark = pytest.mark.slow

BRIEFLY: dict[str, Any] = {"seeds": [1], "members": 3, "seconds": 1.5, "fresh_processes": False}


@pytest.mark.sampled(1)
@pytest.mark.parametrize("is_deployed", [False, True])
@pytest.mark.parametrize("kind", [Leases, SqliteLeases])
def test_a_deadline_in_an_hour_fires_and_not_early(kind: Any, is_deployed: bool) -> None:
    delays: list[float] = []
    grant = kind.grant, lambda random: (str(random.random()), 3600.0)
    options = BRIEFLY | ({"upgrade_to": type("New", (kind,), {}), "builds": True} if is_deployed else {})
    storm(kind, commands=[grant], check=lambda leases: delays.extend(leases.expired().values()), **options)
    assert min(delays) > 0


def test_the_clients_do_not_call_a_timer_with_random_times() -> None:
    storm(Leases, check=lambda leases: all(each > 0 for each in leases.delays.values()), **BRIEFLY)


class Hourly(oarlock.StateMachine):
    """Once it has been started, it always has a backlog."""

    due: datetime | None
    runs: int

    def __init__(self) -> None:
        self.due, self.runs = None, 0

    @oarlock.command
    def begin(self, first: datetime) -> None:
        self.due = self.due or first - timedelta(days=31)

    @oarlock.query
    def next_run(self) -> datetime | None:
        return self.due

    @oarlock.command(at=next_run)
    def run(self, now: datetime) -> None:
        if self.due is not None and self.due <= now:
            self.due, self.runs = self.due + timedelta(hours=1), self.runs + 1


class NewHourly(Hourly):
    pass


@pytest.mark.parametrize(
    "options", [{}, {"upgrade_to": NewHourly, "builds": False}, {"upgrade_to": NewHourly}]
)
def test_a_timer_that_is_always_due_lets_the_storm_end(options: dict[str, Any]) -> None:
    runs: set[int] = set()
    storm(Hourly, check=lambda hourly: runs.add(hourly.runs), **BRIEFLY | options)
    assert max(runs) > 10


class Raises(Leases):
    @oarlock.command
    def expire(self, now: float) -> None:
        raise KeyError("typo")


class Naive(Hourly):
    @oarlock.query
    def next_run(self) -> datetime | None:
        return self.due and self.due.replace(tzinfo=None)


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("kind", "message"), [(Raises, r"the timer expire\(.*typo"), (Naive, "a datetime with a time zone")]
)
def test_a_timer_that_fails_is_found(kind: Any, message: str) -> None:
    with pytest.raises(StormFailed, match=message):
        storm(kind, **BRIEFLY)
    with pytest.raises(StormFailed, match=message):
        storm(kind.__base__, upgrade_to=kind, **BRIEFLY)


def test_a_deployment_may_cure_a_timer() -> None:
    storm(Naive, upgrade_to=Hourly, **BRIEFLY)
