"""Prolongs a load on Oarlock until its rate includes the cost of a snapshot."""

from collections.abc import Awaitable, Callable
from pathlib import Path

from oarlock.errors import OarlockError

STEP_SECONDS, LIMIT_SECONDS = 1.0, 300.0


async def run_through_snapshot(
    run: Callable[[float], Awaitable[tuple[int, float]]], seconds: float, directory: Path
) -> tuple[int, float]:
    """Run a load for at least `seconds`, and until each member below `directory` has written a snapshot.

    `run` takes a duration. Like this function, it returns the number of calls and the elapsed seconds.
    """
    if not _snapshots_of_members(directory):  # It is another system.
        return await run(seconds)
    calls, elapsed = await run(STEP_SECONDS)
    # A member also writes a snapshot of a small state while it is idle. That one must not count.
    earlier = set().union(*_snapshots_of_members(directory))
    while elapsed < seconds or any(each <= earlier for each in _snapshots_of_members(directory)):
        if elapsed > seconds + LIMIT_SECONDS:
            raise OarlockError(f"a member has written no snapshot in {calls:,} calls")
        more, took = await run(STEP_SECONDS)
        calls, elapsed = calls + more, elapsed + took
    return calls, elapsed


def _snapshots_of_members(directory: Path) -> list[set[Path]]:
    return [set(path.parent.glob("snapshots/*.snap")) for path in directory.glob("*/IDENTITY")]
