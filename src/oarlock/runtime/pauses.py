"""Notices when a member's event loop pauses, or keeps waiting for other threads, and finds the cause."""

import asyncio
from collections.abc import Callable

from oarlock.host.contention import ThreadUsage, has_waited_for_gil
from oarlock.host.pauses import Cause, cause_of_pause, watching_collections
from oarlock.runtime.runtime import Runtime

_TIMEOUT_SHARE = 0.5
"""A pause counts if it takes this share of the election timeout."""
_SECONDS_MIN = 0.25
"""A shorter pause never counts, because any busy machine has those."""
_CHECKS = 5
"""How often the loop is checked during the shortest pause that counts."""
_STARVED_SECONDS = 1.0
"""A member is starved if a pause takes this long, and at least an election timeout."""
PERIOD_SECONDS = 5.0
_STARVED_SHARE = 0.25
"""A member is also starved if shorter waits for other threads add up to this share of a period."""

OnStarved = Callable[[Cause, float], None]
"""Called with the cause, and with the seconds that the event loop has lost."""


async def watch_pauses(runtime: Runtime, on_starved: OnStarved = lambda cause, seconds: None) -> None:
    """Record the long pauses of the running loop, each with its cause. Runs until it is cancelled."""

    def on_starved_command(seconds: float) -> None:
        runtime.observations.paused("threads", seconds, ThreadUsage.now().at)
        on_starved("threads", seconds)

    if runtime.sequencer is not None:
        runtime.sequencer.observe_starvation(on_starved_command)
    with watching_collections():
        while True:
            await _watch_period(runtime, on_starved)


async def _watch_period(runtime: Runtime, on_starved: OnStarved) -> None:
    timeout = runtime.raft.config.election_timeout
    shortest = max(_TIMEOUT_SHARE * timeout, _SECONDS_MIN)
    interval = shortest / _CHECKS
    short_delays, waited = [], _waited_for_commands(runtime)
    first = before = ThreadUsage.now()
    while before.at < first.at + PERIOD_SECONDS:
        await asyncio.sleep(interval)
        after = ThreadUsage.now()
        if (seconds := after.at - before.at) < shortest:
            short_delays.append(seconds - interval)
        else:
            cause = _cause(before, after, seconds - interval)
            runtime.observations.paused(cause, seconds, after.at)
            if seconds >= max(timeout, _STARVED_SECONDS):
                on_starved(cause, seconds)
            elif cause == "threads":
                short_delays.append(seconds - interval)
        before = after
    delay = sum(short_delays) - (_waited_for_commands(runtime) - waited)
    if delay >= _STARVED_SHARE * PERIOD_SECONDS and _cause(first, before, delay) == "threads":
        runtime.observations.paused("threads", interval + max(short_delays), before.at)
        on_starved("threads", delay)


def _waited_for_commands(runtime: Runtime) -> float:
    """Return the seconds that the event loop has given to a leader's commands on purpose."""
    return 0.0 if runtime.sequencer is None else runtime.sequencer.waited_seconds


def _cause(before: ThreadUsage, after: ThreadUsage, delay: float) -> Cause:
    cause = cause_of_pause(before.at, after.at)
    # A command that uses SQLite gives up the GIL for every row, and then waits for it.
    may_have_waited = cause in ("application", "command")
    return "threads" if may_have_waited and has_waited_for_gil(before, after, delay) else cause
