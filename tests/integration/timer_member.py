"""A member with deadlines on both clocks, for `test_timers.py`: ``python timer_member.py KIND SETTINGS``.

The expiries trust the time that they get, and record how late they were by another reading of the clock.
"""

import asyncio
import heapq
import json
import signal
import sys
import time
from datetime import UTC, datetime

import oarlock


class Objects(oarlock.StateMachine):
    timeouts: list[tuple[float, int]]
    dates: list[tuple[datetime, int]]
    known: set[int]
    delays: dict[int, float]

    def __init__(self) -> None:
        self.timeouts, self.dates, self.known, self.delays = [], [], set(), {}

    @oarlock.command
    def add(self, timeouts: dict[int, float], dates: dict[int, datetime]) -> None:
        for key, seconds in timeouts.items():
            if key not in self.known:
                heapq.heappush(self.timeouts, (oarlock.now() + seconds, key))
        for key, date in dates.items():
            if key not in self.known:
                heapq.heappush(self.dates, (date, key))
        self.known.update(timeouts, dates)

    @oarlock.query
    def next_timeout(self) -> float | None:
        return self.timeouts[0][0] if self.timeouts else None

    @oarlock.query
    def next_date(self) -> datetime | None:
        return self.dates[0][0] if self.dates else None

    @oarlock.command(at=next_timeout)
    def time_out(self, now: float) -> None:
        while self.timeouts and self.timeouts[0][0] <= now:
            due, key = heapq.heappop(self.timeouts)
            self.delays[key] = oarlock.now() - due

    @oarlock.command(at=next_date)
    def expire(self, now: datetime) -> None:
        while self.dates and self.dates[0][0] <= now:
            due, key = heapq.heappop(self.dates)
            self.delays[key] = (now - due).total_seconds()  # A command on objects cannot read the wall clock.

    @oarlock.query
    def count_pending(self) -> int:
        return len(self.timeouts) + len(self.dates)

    @oarlock.query
    def expired(self) -> dict[int, float]:
        return self.delays


class Rows(oarlock.SqliteMachine):
    schema = """
        create table deadlines (key integer primary key, clock text, due real, delay real);
        create index pending on deadlines (clock, due) where delay is null;
    """

    @oarlock.command
    def add(self, timeouts: dict[int, float], dates: dict[int, datetime]) -> None:
        rows = [(key, "cluster", oarlock.now() + seconds) for key, seconds in timeouts.items()]
        rows += [(key, "wall", date.timestamp()) for key, date in dates.items()]
        self.db.executemany("insert or ignore into deadlines values (?, ?, ?, null)", rows)

    def _next(self, clock: str) -> float | None:
        found = self.db.execute("select min(due) from deadlines where clock = ? and delay is null", (clock,))
        return found.fetchone()[0]

    def _expire(self, clock: str, given: float, present: float) -> None:
        overdue = (
            "select key from deadlines where clock = ? and delay is null and due <= ? order by due limit 100"
        )
        self.db.execute(
            f"update deadlines set delay = ? - due where key in ({overdue})", (present, clock, given)
        )

    @oarlock.query
    def next_timeout(self) -> float | None:
        return self._next("cluster")

    @oarlock.query
    def next_date(self) -> datetime | None:
        return None if (due := self._next("wall")) is None else datetime.fromtimestamp(due, UTC)

    @oarlock.command(at=next_timeout)
    def time_out(self, now: float) -> None:
        self._expire("cluster", now, oarlock.now())

    @oarlock.command(at=next_date)
    def expire(self, now: datetime) -> None:
        self._expire("wall", now.timestamp(), time.time())

    @oarlock.query
    def count_pending(self) -> int:
        return self.db.execute("select count(*) from deadlines where delay is null").fetchone()[0]

    @oarlock.query
    def expired(self) -> dict[int, float]:
        return dict(map(tuple, self.db.execute("select key, delay from deadlines where delay is not null")))


async def report(replica: oarlock.Replica) -> None:
    async for _ in replica.events():
        print("healthy, and", "leads" if replica.is_leader else "follows", flush=True)


async def main(kind: str, settings: str) -> None:
    stopping = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopping.set)
    async with oarlock.Replica(globals()[kind](), **json.loads(settings)) as replica:
        while not (replica.health() or stopping.is_set()):  # noqa: ASYNC110
            await asyncio.sleep(0.05)
        reporting = asyncio.create_task(report(replica))
        await stopping.wait()
        reporting.cancel()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
