"""Each deadline expires, and none early, through kills, a deployment and a stop of all members."""

import asyncio
import json
import subprocess
import sys
from collections.abc import Awaitable, Callable
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

import oarlock
from oarlock.server.processes import HOST, PortReservation
from tests.integration import timer_member
from tests.polling import PATIENCE, comes_true, until

pytestmark = [pytest.mark.processes, pytest.mark.usefixtures("fork_programs")]


class Processes:
    """Three members, each of which writes its output to a new file at each start."""

    def __init__(self, kind: Any, directory: Path, ports: PortReservation) -> None:
        self._kind, self._directory = kind, directory
        self._peers = {name: f"http://{HOST}:{ports.take()}" for name in "abc"}
        self.urls = {name: f"http://{HOST}:{ports.take()}" for name in "abc"}
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        self.outputs: list[Path] = []

    async def start(self, names: str, build: str) -> None:
        for name in names:
            settings = {"name": name, "data_dir": name, "initial_cluster": self._peers, "build": build}
            arguments = self._kind.__name__, json.dumps(settings | {"serve": self.urls[name]})
            self.outputs.append(self._directory / f"{len(self.outputs)}-{name}.out")
            with self.outputs[-1].open("wb") as output:
                self.running[name] = subprocess.Popen(  # noqa: ASYNC220
                    [sys.executable, timer_member.__file__, *arguments],
                    cwd=self._directory,
                    stdout=output,
                    stderr=subprocess.STDOUT,
                )
        await until(lambda: all("healthy, and" in each.read_text() for each in self.outputs[-len(names) :]))

    async def stop(self, names: str) -> None:
        for name in names:
            self.running[name].terminate()
        await until(lambda: all(self.running[name].poll() is not None for name in names))
        assert [self.running.pop(name).returncode for name in names] == [0] * len(names)

    async def leader(self) -> str:
        latest = {each.stem[-1]: each.read_text() for each in self.outputs}
        leaders = [
            name for name, text in latest.items() if text.rfind("and leads") > text.rfind("and follows")
        ]
        assert len(leaders) == 1
        return leaders[0]

    def kill(self, name: str) -> None:
        process = self.running.pop(name)
        process.kill()
        process.wait()

    def close(self) -> None:
        for name in [*self.running]:
            self.kill(name)


async def expire_through_faults(
    kind: Any, directory: Path, *, per_fault: int, seconds: float, kills: int
) -> dict[int, float]:
    """Return the delay of each deadline. Those with even keys are on the cluster clock.

    Before each fault, it adds `per_fault` deadlines that are spread over the next `seconds`.
    """
    added = 0

    async def retried(call: Callable[[], Awaitable[Any]]) -> Any:
        return await comes_true(call, oarlock.RequestTimeout, oarlock.OutcomeUnknown, oarlock.Busy)

    async def add_deadlines() -> None:
        nonlocal added
        due = {added + number: seconds * number / per_fault for number in range(per_fault)}
        timeouts = {key: each for key, each in due.items() if key % 2 == 0}
        dates = {key: datetime.now(UTC) + timedelta(seconds=each) for key, each in due.items() if key % 2}
        await retried(lambda: client.submit(kind.add, timeouts, dates))
        added += per_fault
        await asyncio.sleep(seconds / 2)

    async def have_expired() -> None:
        assert not await client.query(kind.count_pending)

    with closing(PortReservation()) as ports, closing(Processes(kind, directory, ports)) as members:
        await members.start("abc", "old")
        async with oarlock.connect(kind, [*members.urls.values()], request_timeout=PATIENCE) as client:
            for _ in range(kills):
                await add_deadlines()
                members.kill(name := await comes_true(members.leader))
                await members.start(name, "old")
            for name in "abc":
                await add_deadlines()
                await members.stop(name)
                await members.start(name, "new")
            await add_deadlines()
            await members.stop("abc")
            await members.start("abc", "new")
            await retried(have_expired)
            delays: dict[int, float] = await retried(lambda: client.query(kind.expired))
        await members.stop("abc")
    assert delays.keys() == set(range(added))
    # The cluster clock counts whole milliseconds, so a command may run at the very time of a deadline.
    assert min(delays.values()) >= 0
    assert "Traceback" not in "".join(each.read_text() for each in members.outputs)
    return delays


@pytest.mark.lengthy
async def test_each_deadline_expires_and_none_early(tmp_path: Path) -> None:
    await expire_through_faults(timer_member.Rows, tmp_path, per_fault=60, seconds=0.6, kills=1)
