"""Explains the pauses of a member's event loop, in its log and in the findings of `oarlock doctor`."""

import logging
from collections.abc import Callable, Iterator

from oarlock.host.contention import SHORT_SWITCH_INTERVAL, has_default_switch_interval
from oarlock.host.pauses import slowest_query
from oarlock.host.unix import INSTEAD_OF_SHARED, fcntl
from oarlock.monitoring.findings import Finding, warning
from oarlock.runtime.pauses import PERIOD_SECONDS
from oarlock.runtime.status import Status

_log = logging.getLogger("oarlock.runtime")

RECENT_SECONDS = 300.0
"""For how long a pause is reported."""
_SMALLER = "keep the state smaller, or if this causes elections, raise the election timeout on all members"
_SHARE = "pass shared=True to Replica (lock(name) then replaces leadership())"
_CAUSES = {
    "snapshot": ("a snapshot", _SMALLER),
    "checksum": ("a checksum of its state", _SMALLER),
    "loading": ("the loading of a snapshot", "make `restore` and its hooks quicker, or " + _SMALLER),
    "command": ("a command", "divide the work among several commands, because each one blocks every member"),
    "garbage_collection": (
        "Python's garbage collector",
        f"{_SMALLER}. A program of your own can also call gc.freeze() once its objects are loaded",
    ),
    "threads": (
        "other threads of its process, which held the GIL",
        "compute in other processes, and look in the member's log for a slow query. If the member has no "
        f"process of its own yet, {_SHARE}",
    ),
    "application": (
        "the application's own code, which blocked the event loop, unless "
        "the machine was overloaded or had suspended the process",
        "move blocking calls and long computations to a thread. If there are none, check the machine for "
        "other busy processes, for swapping and for a limit on its processor time",
    ),
}
"""The description of each cause, and the advice."""
_CAUSES_WITHOUT_A_CLASS = _CAUSES | {
    "threads": ("its own background work", _SMALLER),
    "application": (
        "probably an overloaded machine",
        "check the machine for other busy processes, for swapping and for a limit on its processor time",
    ),
}
"""A member with the named structures runs no code of an application."""


def _causes_for(status: Status) -> dict[str, tuple[str, str]]:
    return _CAUSES_WITHOUT_A_CLASS if status.ready and status.ready.usage else _CAUSES


class StarvationLog:
    """Warns that a member is starved, once for each cause and each slow query."""

    def __init__(self, status: Callable[[], Status], *, is_shared: bool) -> None:
        self._status, self._is_shared = status, is_shared
        self._reported: set[tuple[str, str | None]] = set()

    def report(self, cause: str, seconds: float) -> None:
        query = slowest_query(max(seconds, PERIOD_SECONDS), seconds / 2) if cause == "threads" else None
        if (cause, query) in self._reported:
            return
        self._reported.add((cause, query))
        causes = _causes_for(self._status())
        description, advice = causes[cause]
        if cause == "threads" and causes is _CAUSES:
            advice = self._advice_on_threads(query)
        if query:
            description += f" while the slow query {query!r} ran"
        text = "this member could not run for %.1f s, which delays its calls. The cause was %s: %s"
        _log.warning(text, seconds, description, advice)

    def _advice_on_threads(self, query: str | None) -> str:
        """Return the remedies that this process does not use yet."""
        if query:
            remedies = ["let SQL do that query's work, or run it on a follower that serves no other calls"]
        else:
            remedies = ["compute in other processes"]
        if not self._is_shared:
            how = INSTEAD_OF_SHARED if fcntl is None else _SHARE
            remedies.append(f"To separate the member from your own threads, {how}")
        if has_default_switch_interval():
            remedies.append(
                f"sys.setswitchinterval({SHORT_SWITCH_INTERVAL}) shortens the waits for threads that run "
                "Python code"
            )
        return ". ".join(remedies)


def pause_findings(status: Status, name: str) -> Iterator[Finding]:
    """Yield a finding for each cause that has recently paused a member."""
    recent = [pause for pause in status.measured.recent_pauses if pause.age < RECENT_SECONDS]
    causes = _causes_for(status)
    for cause in dict.fromkeys(pause.cause for pause in recent):
        pauses = [pause for pause in recent if pause.cause == cause]
        longest = max(pause.seconds for pause in pauses)
        times = f"{len(pauses)} times for up to" if len(pauses) > 1 else "for"
        description, advice = causes.get(cause, (cause, ""))  # A later release may know more causes.
        yield warning(
            f"{name} was paused {times} {longest:.1f} s, last {pauses[-1].age:.0f} s ago, with an election "
            f"timeout of {status.election_timeout:g} s. The cause was {description}",
            advice,
            status.id,
        )
