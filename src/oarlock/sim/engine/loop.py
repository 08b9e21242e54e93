"""The asyncio event loop of one simulated process, on the simulation's virtual time.

Every simulated process has its own loop, and `World` runs the callbacks of all loops from one queue. Killing
a process just stops its loop, so its coroutines never resume, as after `kill -9`. A process can also be
paused (SIGSTOP), and its clock can drift or jump.

**Blocking work**, such as a function passed to `asyncio.to_thread`, takes virtual time, and the function is
called when that time has elapsed. If the process is killed during blocking work, the function is called at
the moment of the kill. The simulated disk may then abort the function at any file operation.

**Killed processes.** Python runs a coroutine's `finally` blocks when it destroys the coroutine, which a real
`kill -9` would not. The event loop of a killed process therefore keeps its coroutines suspended until the
simulation is over (`World.end`).

**Ordering.** Asyncio keeps tasks and futures in sets, whose iteration order depends on hashes. Default hashes
derive from memory addresses and differ between runs, so here a task or future hashes to its serial number.
"""

import asyncio
import weakref
from asyncio import events
from collections import deque
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator, Iterator
from functools import partial
from typing import Any, Unpack, cast

from oarlock.errors import invariant
from oarlock.sim.engine.world import ScheduledCallback, World

_CLOSINGS_MAX = 20


class ProcessKilled(BaseException):
    """Interrupts the code of a simulated process when the process is killed.

    `except Exception` does not catch this exception.
    """


class _Task[T](asyncio.Task[T]):
    """A task that hashes to its serial number, for deterministic set order."""

    def __init__(self, coro: Any, *, loop: ProcessLoop, number: int, **options: Any) -> None:
        self.number = number
        super().__init__(coro, loop=loop, **options)

    def __hash__(self) -> int:
        return self.number


class _Future[T](asyncio.Future[T]):
    """A future that hashes to its serial number, for deterministic set order."""

    def __init__(self, *, loop: ProcessLoop, number: int) -> None:
        self.number = number
        super().__init__(loop=loop)

    def __hash__(self) -> int:
        return self.number


class _Handle(asyncio.Handle):
    """A callback that a simulated process has scheduled to run as soon as possible."""

    __slots__ = ()

    def run(self) -> None:
        if not self._cancelled:
            cast(ProcessLoop, self._loop).enter(self.go)  # type: ignore[attr-defined]

    def go(self) -> None:
        if not self._cancelled:  # it may have been cancelled while the process was paused
            self._run()


class _Timer(asyncio.TimerHandle):
    """A callback that a simulated process has scheduled for a certain time.

    Timers that are due at the same time run in the order of their serial numbers.
    """

    __slots__ = ("due", "number")
    number: int
    due: ScheduledCallback

    def go(self) -> None:
        if not self._cancelled:
            self._run()


class ProcessLoop(asyncio.AbstractEventLoop):
    """The asyncio event loop of one simulated process, on virtual time.

    Args:
        world: keeps the virtual time, and runs the loop's callbacks when they are due.
        name: the name of the process, for the event log.
        job_seconds: returns the virtual duration of each blocking job.
        on_error: called for each problem that asyncio reports, with a description and the exception, if any.
    """

    def __init__(
        self,
        world: World,
        name: str,
        *,
        job_seconds: Callable[[], float],
        on_error: Callable[[str, BaseException | None], None],
    ) -> None:
        self.world = world
        self.name = name
        self.dead = False
        self._job_seconds = job_seconds
        self._on_error = on_error
        self.in_job = False
        """Whether the current code is blocking work, which a real process would run in another thread."""
        self.paused = False
        self._backlog: deque[Callable[[], object]] = deque()
        """Callbacks that arrived during a pause. New callbacks queue behind this backlog."""
        self._catching_up = False
        self._number = 0
        self._jobs: dict[int, Callable[[], None]] = {}
        self._tasks: list[_Task[Any]] = []
        """All pending tasks, and some finished ones."""
        self._tasks_max = 64
        self._failed: list[weakref.ref[_Task[Any]]] = []
        """Tasks that ended with an exception that no code has retrieved yet."""
        self._timers: dict[int, _Timer] = {}
        world.processes.append(self)
        # Local time is base_local + (world - base_world) * rate.
        self._rate = 1.0
        self._base_world = world.now
        self._base_local = world.now
        self._floor = 0.0
        """The deadline of the latest timer that fired. The local clock never returns an earlier time."""

    # ---- Process control

    def set_clock(self, rate: float, jump: float = 0.0) -> None:
        """Run the local clock at `rate` from now on, and advance it by `jump` seconds."""
        invariant(rate > 0 and jump >= 0, "a monotonic clock cannot go back")
        self._base_local = self.time() + jump
        self._base_world = self.world.now
        self._rate = rate
        timers = sorted(self._timers.values(), key=lambda timer: (timer.when(), timer.number))
        for timer in timers:
            self.world.cancel(timer.due)
            self._schedule(timer)

    def pause(self) -> None:
        """Pause the process until `resume`, while time keeps passing."""
        self.paused = True

    def resume(self) -> None:
        """Resume the process, first running the callbacks that queued up during the pause."""
        self.paused = False
        if self._backlog and not self._catching_up:
            self._catching_up = True
            self.world.soon(self._catch_up)

    def _catch_up(self) -> None:
        self._catching_up = False
        if self.dead or self.paused or not self._backlog:
            return
        self._execute(self._backlog.popleft())
        if not self.paused:
            self.resume()

    def end(self, finish_job: Callable[[Callable[[], None]], None] | None = None) -> None:
        """Kill the process.

        `finish_job` is called with each blocking job in flight, and may execute a part of that job.
        """
        if self.dead:
            return
        self.dead = True
        self._backlog.clear()
        for timer in self._timers.values():
            self.world.cancel(timer.due)
        self._timers.clear()
        self._tasks = [task for task in self._tasks if not task.done()]
        jobs, self._jobs = self._jobs, {}
        if finish_job is not None:
            for work in jobs.values():
                finish_job(work)

    def dispose(self) -> None:
        """Close a dead process's coroutines after the simulation, when their cleanup can do no harm."""
        invariant(self.dead, "only a dead process can be disposed of")
        for task in self._tasks:  # the list may grow
            if not task.done():
                self._execute(partial(_close, task.get_coro()))
        self._tasks.clear()

    def unretrieved(self) -> Iterator[BaseException]:
        """Yield the unretrieved task exceptions of a live process.

        Asyncio reports an unretrieved exception only when a task is garbage-collected, which never happens
        while its owner keeps a reference.
        """
        for task in [*self._tasks, *(reference() for reference in self._failed)]:
            if not self.dead and task is not None and _is_unretrieved(task):
                error = task.exception()
                if error is not None:
                    yield error

    def abandoned(self, generator: AsyncGenerator[Any, Any]) -> None:
        """Close an unfinished async generator, unless the process is dead."""
        if not self.dead:
            # The callback is dropped if the process dies first, and an unused `aclose()` would warn.
            self.call_soon(lambda: self.create_task(generator.aclose()))

    def enter(self, run: Callable[..., object], *arguments: Any) -> None:
        """Run a callback in this process. A paused process defers the callback, and a dead one drops it."""
        if self.dead:
            return
        if self.paused or self._backlog:
            self._backlog.append(partial(run, *arguments))
        else:
            self._execute(run, *arguments)

    def _execute(self, run: Callable[..., object], *arguments: Any) -> None:
        before = events._get_running_loop()
        # A thread has only one current task, however many loops it runs.
        caller = None if before is None or before is self else asyncio.current_task(before)
        if caller is not None:
            asyncio._leave_task(caller.get_loop(), caller)
        events._set_running_loop(self)
        try:
            run(*arguments)
        except ProcessKilled:
            pass  # the code that killed the process has called `end`
        finally:
            events._set_running_loop(before)
            if caller is not None:
                asyncio._enter_task(caller.get_loop(), caller)

    # ---- The asyncio interface

    def time(self) -> float:
        local = self._base_local + (self.world.now - self._base_world) * self._rate
        return max(local, self._floor)

    def call_soon[*Ts](
        self, callback: Callable[[Unpack[Ts]], object], *args: *Ts, context: Any = None
    ) -> asyncio.Handle:
        handle = _Handle(callback, args, self, context)
        if not self.dead:
            self.world.put(handle)
        return handle

    call_soon_threadsafe = call_soon

    def call_later[*Ts](
        self, delay: float, callback: Callable[[Unpack[Ts]], object], *args: *Ts, context: Any = None
    ) -> asyncio.TimerHandle:
        return self.call_at(self.time() + delay, callback, *args, context=context)

    def call_at[*Ts](
        self, when: float, callback: Callable[[Unpack[Ts]], object], *args: *Ts, context: Any = None
    ) -> asyncio.TimerHandle:
        timer = _Timer(when, callback, args, self, context)
        if not self.dead:
            timer.number = self._number = self._number + 1
            self._timers[timer.number] = timer
            self._schedule(timer)
        return timer

    def _schedule(self, timer: _Timer) -> None:
        time = self._base_world + (timer.when() - self._base_local) / self._rate
        timer.due = self.world.at(time, self._run_timer, timer)

    def _run_timer(self, timer: _Timer) -> None:
        self._timers.pop(timer.number, None)
        # A timer that fired early because of rounding would be rescheduled for the same instant forever.
        self._floor = max(self._floor, timer.when())
        self.enter(timer.go)

    def _timer_handle_cancelled(self, timer: _Timer) -> None:
        if not self.dead and self._timers.pop(timer.number, None) is not None:
            self.world.cancel(timer.due)

    def create_future(self) -> asyncio.Future[Any]:
        self._number += 1
        return _Future(loop=self, number=self._number)

    def create_task[T](
        self, coro: Generator[Any, None, T] | Coroutine[Any, Any, T], **options: Any
    ) -> asyncio.Task[T]:
        self._number += 1
        task: _Task[T] = _Task(coro, loop=self, number=self._number, **options)
        self._tasks.append(task)
        if len(self._tasks) > self._tasks_max and not self.dead:
            self._failed += [weakref.ref(each) for each in self._tasks if _is_unretrieved(each)]
            self._tasks = [each for each in self._tasks if not each.done()]
            self._tasks_max = 64 + 2 * len(self._tasks)
        return task

    def run_in_executor[*Ts, T](
        self, executor: Any, func: Callable[[Unpack[Ts]], T], *args: *Ts
    ) -> asyncio.Future[T]:
        future: asyncio.Future[T] = self.create_future()

        def work() -> None:
            try:
                result = func(*args)
            except Exception as error:
                if not future.cancelled():
                    future.set_exception(error)
            else:
                if not future.cancelled():
                    future.set_result(result)

        self.submit_job(work)
        return future

    def submit_job(self, work: Callable[[], None], seconds: float | None = None) -> None:
        """Schedule a blocking job, which takes effect atomically after a delay."""
        if self.dead:
            return
        self._number += 1
        self._jobs[self._number] = work
        delay = self._job_seconds() if seconds is None else seconds
        # Pausing a process also pauses its threads, so the job goes through `enter`.
        self.world.after(delay, self.enter, self._do_job, self._number)

    def _do_job(self, number: int) -> None:
        self.in_job = True
        try:
            self._jobs.pop(number)()
        finally:
            self.in_job = False

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if not self.dead:
            self._on_error(str(context.get("message")), context.get("exception"))

    def get_debug(self) -> bool:
        return False

    def is_running(self) -> bool:
        return not self.dead

    def is_closed(self) -> bool:
        return self.dead

    async def getaddrinfo(self, host: Any, port: Any, **options: Any) -> Any:
        raise OSError("a simulated process has no real network")


def _is_unretrieved(task: _Task[Any]) -> bool:
    """Whether the task ended with an exception that no code has retrieved, by asyncio's own criterion."""
    return task.done() and bool(task._log_traceback)


def _close(coroutine: Any) -> None:
    """Close a coroutine, even if it awaits during cleanup."""
    for _ in range(_CLOSINGS_MAX):
        try:
            coroutine.close()
        except RuntimeError:
            continue
        except BaseException:
            pass
        return
