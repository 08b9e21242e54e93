"""Worlds for tests: a process on virtual time, without a cluster around it."""

from collections.abc import Callable, Coroutine
from typing import Any

from oarlock.sim.engine.event_log import EventLog
from oarlock.sim.engine.loop import ProcessLoop
from oarlock.sim.engine.world import World


class Errors:
    """Collects what nobody caught."""

    def __init__(self) -> None:
        self.seen: list[str] = []

    def __call__(self, message: str, error: BaseException | None) -> None:
        self.seen.append(f"{message}: {error!r}")


def new_world(seed: int = 1) -> World:
    return World(seed, EventLog(keep_all=True))


def new_process(
    world: World, name: str = "p", *, job_seconds: float = 0.001, errors: Errors | None = None
) -> ProcessLoop:
    return ProcessLoop(  # type: ignore[abstract]
        world,
        name,
        job_seconds=lambda: job_seconds,
        on_error=Errors() if errors is None else errors,
    )


def run_in(
    loop: ProcessLoop, work: Callable[[], Coroutine[Any, Any, Any]], *, seconds: float = 3600.0
) -> Any:
    """Run a coroutine in a process until it is done. Raises what it raises, or `TimeoutError`."""
    tasks: list[Any] = []
    loop.enter(lambda: tasks.append(loop.create_task(work())))
    if not loop.world.run(lambda: bool(tasks) and tasks[0].done(), loop.world.now + seconds):
        raise TimeoutError(f"not done after {seconds} s of virtual time")
    return tasks[0].result()
