"""Records the requests of simulated clients with their answers, and checks whether they are linearizable.

There are two ways to check this (Herlihy and Wing 1990):

- `judge_history` searches for an order of the requests that explains every answer.
- If the order in which the requests took effect is known from the log, no search is needed. A model of the
  state machine then checks the answers in this order. `find_reversed` checks that the order fits real time:
  a request that was answered before another one was sent must come first.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

from oarlock.linearizability import HistoryError, Model, Operation, Verdict, check
from oarlock.linearizability.page import render_page

STEPS_MAX = 400_000
"""One or two seconds. The history of a run usually takes a hundredth of that."""


class Call(msgspec.Struct):
    """A request of a simulated client, with its answer."""

    client: str
    """Name of the client. After a request with an unknown outcome, a client continues under another name,
    because that request may still be in flight, concurrently with its next one.
    """
    key: str | None
    name: str
    arguments: tuple[Any, ...]
    called: float
    returned: float | None = None
    result: Any = None
    failed: bool = False
    """Whether the request was certainly not executed."""


class Recorder:
    """Records the clients' requests and answers during a simulation, in the order of the requests."""

    def __init__(self) -> None:
        self.calls: list[Call] = []
        self.answered = 0
        """Number of calls that were answered."""
        self.agreed = 0
        """Number of answers that needed a leader and a majority, which an isolated member cannot give."""
        self._names: dict[str, int] = {}

    def call(
        self, client: int | str, key: str | None, name: str, arguments: tuple[Any, ...], now: float
    ) -> Call:
        """Record a client's request.

        Args:
            client: the client's number, or, if it has several requests in flight at once, a name for each of
                them.
        """
        generation = self._names.get(str(client), 0)
        call = Call(f"c{client}" if generation == 0 else f"c{client}.{generation}", key, name, arguments, now)
        self.calls.append(call)
        return call

    def returned(self, call: Call, result: Any, now: float, *, alone: bool = False) -> None:
        """Record an answer. `alone`: the member gave it without asking other members."""
        call.result = result
        call.returned = now
        self.answered += 1
        self.agreed += not alone

    def failed(self, client: int | str, call: Call, *, unknown: bool) -> None:
        """Record a missing answer; if the outcome is unknown, the client continues under another name."""
        if unknown:
            self._names[str(client)] = self._names.get(str(client), 0) + 1
        else:
            call.failed = True


class HistoryVerdict(msgspec.Struct, frozen=True):
    """The verdict on the clients' requests and answers: whether they are linearizable."""

    problem: str | None = None
    """Description of a problem in one line, or None."""
    undecided: bool = False
    """Whether the search was given up before it had a result: not a pass."""
    page: str | None = None
    """With a problem: an HTML page that shows it."""


def judge_history(calls: Iterable[Call], model: Model[Any]) -> HistoryVerdict:
    """Check whether calls are linearizable. Those that certainly failed do not count."""
    operations = [
        Operation(
            client=call.client,
            key=call.key,
            called=call.called,
            returned=call.returned,
            op=call.name,
            args=call.arguments,
            result=call.result,
        )
        for call in calls
        if not call.failed
    ]
    try:
        result = check(operations, model, steps_max=STEPS_MAX)
    except HistoryError as error:
        # The simulated clients send only valid requests, so the fault is an answer that no correct member
        # gives.
        return HistoryVerdict(f"linearizability: an impossible answer: {error}")
    if result.verdict is Verdict.LINEARIZABLE:
        return HistoryVerdict()
    if result.verdict is Verdict.UNDECIDED:
        return HistoryVerdict(undecided=True)
    return HistoryVerdict(f"linearizability: {result.explain()}", page=render_page(result))


class LoggedOperation(msgspec.Struct, frozen=True):
    """A client's operation and its place in the log, to check that the log's order fits real time."""

    called: float
    returned: float | None
    """None: the operation was not answered."""
    index: int
    """Place of its command, or of the last command that a read had seen."""
    writes: bool
    what: str
    """Description for messages."""


def find_reversed(operations: Sequence[LoggedOperation]) -> tuple[LoggedOperation, LoggedOperation] | None:
    """Find two operations whose order in the log contradicts real time; None if there are none.

    Returns:
        The operation that was called later, and the one that had been answered by then.
    """
    events = [(each.called, 0, number) for number, each in enumerate(operations)]
    events += [
        (each.returned, 1, number) for number, each in enumerate(operations) if each.returned is not None
    ]
    last: LoggedOperation | None = None
    """Of all operations that have returned, the one that comes last in the log."""
    for _, returned, number in sorted(events):
        each = operations[number]
        if returned:
            last = each if last is None or each.index > last.index else last
        elif last is not None and each.index < last.index + each.writes:
            return each, last
    return None
