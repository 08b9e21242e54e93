"""Explains why a queue makes no progress, or a structure refuses writes, from its `Summary`."""

import shlex
from collections.abc import Iterator
from typing import TYPE_CHECKING, Literal, NamedTuple

from oarlock.monitoring.ready_findings import NEARLY_FULL
from oarlock.ready.wording import counted, duration, size

if TYPE_CHECKING:
    from oarlock.library.named.state.summaries import Summary

RANKS = {"critical": 0, "warning": 1, "info": 2}
"""The order of the severities, the most urgent first."""
_UNTAKEN_SECONDS = 5.0
"""An idle worker takes a job within milliseconds, so a job that is this old has none."""
_BEHIND_SECONDS = 60.0
"""A backlog, or an attempt that holds one up, is reported from this age."""
_LONG_SECONDS = 600.0
"""An attempt is mentioned from this age even if no job waits."""


class Reason(NamedTuple):
    """One thing that an operator should know about a structure."""

    severity: Literal["critical", "warning", "info"]
    label: str
    """A word or two, for a table."""
    text: str
    advice: str
    state: str = ""
    """The state of the jobs that it concerns, if any."""


def explain(found: Summary) -> list[Reason]:
    """Return what is wrong with a structure, or unusual about it. The most urgent reason is first."""
    reasons = [*_backlog(found), *_limits(found), *_failures(found)]
    return sorted(reasons, key=lambda each: RANKS[each.severity])


def explain_total(used: int, limit: int | None) -> list[Reason]:
    """Do the same as `explain` for the limit on all structures together."""
    if limit is None or used < NEARLY_FULL * limit:
        return []
    text = f"The structures have {size(used)}, and their limit is {size(limit)}"
    advice = "delete data, or raise the limit with `oarlock replica limit SIZE`"
    if used >= limit:
        return [Reason("critical", "cluster full", f"{text}, so every write that adds data fails.", advice)]
    return [Reason("warning", "cluster nearly full", f"{text}.", advice)]


def _backlog(queue: Summary) -> Iterator[Reason]:
    held = f"{queue.worker or 'A worker'} has held one job for {duration(queue.running_for)}"
    hangs = (
        "check with `oarlock replica locks` whether that process waits for a lock. If it hangs for another "
        "reason, end it: its jobs then return to the queue"
    )
    if not queue.waiting or queue.oldest < _UNTAKEN_SECONDS:
        if queue.running_for >= _LONG_SECONDS:
            yield Reason("info", "long job", f"{held}.", hangs, "running")
        return
    waiting = f"{counted(queue.waiting, 'job')} waiting, the oldest for {duration(queue.oldest)}"
    # A busy worker holds no job between two of them.
    if not queue.running and (queue.untouched_for is None or queue.untouched_for >= _UNTAKEN_SECONDS):
        advice = "start a worker. If there is one, check that it uses this name and has room for another job"
        yield Reason("critical", "no worker", f"No worker is taking jobs: {waiting}.", advice, "waiting")
    elif queue.running_for >= _BEHIND_SECONDS:
        advice = f"{hangs}. Otherwise, add workers"
        yield Reason("warning", "held up", f"{held}, with {waiting}.", advice, "running")
    elif queue.oldest >= _BEHIND_SECONDS:
        text = f"The workers are behind: {queue.running:,} running, and {waiting}."
        yield Reason("warning", "behind", text, "add workers, or raise their prefetch", "waiting")


def _limits(found: Summary) -> Iterator[Reason]:
    command = f"oarlock replica limit {shlex.quote(found.name)}"
    remove = "delete its dead letters" if found.dead else "remove items"
    if found.budget is not None:
        text = f"It has {size(found.bytes)}, and its budget is {size(found.budget)}"
        advice = f"{remove}, or raise the budget with `{command} SIZE`"
        # A write that would exceed the budget is refused, so the size stays just below it.
        if found.bytes + found.bytes // max(found.size, 1) > found.budget or not found.budget:
            yield Reason("critical", "full", f"{text}, so a new item of the usual size is refused.", advice)
        elif found.bytes >= NEARLY_FULL * found.budget:
            yield Reason("warning", "nearly full", f"{text}.", advice)
    if found.capacity is not None and found.size >= found.capacity:
        text = f"It has {counted(found.size, 'item')}, and its limit is {found.capacity:,}"
        advice = f"{remove}, or raise the limit with `{command} --items COUNT`"
        yield Reason("critical", "full", f"{text}, so new items are refused.", advice)


def _failures(queue: Summary) -> Iterator[Reason]:
    command = f"oarlock replica retry {shlex.quote(queue.name)}"
    if queue.dead:
        error = f" The first has failed with: {queue.dead_error}" if queue.dead_error else ""
        text = f"It has {counted(queue.dead, 'dead letter')}.{error}"
        yield Reason("warning", "dead letters", text, f"fix the cause, then run `{command} --dead`", "dead")
    if not queue.delayed:
        return
    delayed = f"{counted(queue.delayed, 'job')} delayed, and the next is due in {duration(queue.due_in)}"
    advice = f"`{command} ID` makes a job available now"
    if queue.delayed_error:
        text = f"Jobs are failing: {delayed}. It has failed with: {queue.delayed_error}"
        yield Reason("warning", "retrying", text, advice, "delayed")
    elif not (queue.waiting or queue.running):
        yield Reason("info", "all delayed", f"No job is due: {delayed}.", advice, "delayed")
