"""Records the simulated clients' requests and responses, and checks them for linearizability.

There are two ways to check linearizability (Herlihy and Wing 1990):

- `judge_history` searches for an order of the requests that explains every response.
- If the Raft log shows the order in which the requests took effect, no search is needed. A reference model
  checks the responses in log order. `find_reversed` then checks that the log order respects real time: a
  request that completed before another was sent must come first.
"""

from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

from oarlock.linearizability import HistoryError, Model, Operation, Verdict, check
from oarlock.linearizability.html_report import render_page

STEPS_MAX = 400_000
"""Step limit of the linearizability search.

This many steps take a second or two, and a typical run needs one percent of them.
"""


class Call(msgspec.Struct):
    """A simulated client's request and its response."""

    client: str
    """The client's name, which changes after a request with an unknown outcome.
    A request with an unknown outcome may still be in flight when the client sends the next one.
    """
    key: str | None
    name: str
    arguments: tuple[Any, ...]
    called: float
    returned: float | None = None
    result: Any = None
    failed: bool = False
    """Whether the request was definitely not executed."""


class Recorder:
    """Records the clients' requests and responses during a simulation, in request order."""

    def __init__(self) -> None:
        self.calls: list[Call] = []
        self.answered = 0
        """Number of calls that were answered."""
        self.agreed = 0
        """Number of responses to requests that required a leader and a quorum."""
        self._names: dict[str, int] = {}

    def call(
        self, client: int | str, key: str | None, name: str, arguments: tuple[Any, ...], now: float
    ) -> Call:
        """Record a client's request.

        Args:
            client: the client's number. A client with several requests in flight uses a distinct name for
                each request.
        """
        generation = self._names.get(str(client), 0)
        call = Call(f"c{client}" if generation == 0 else f"c{client}.{generation}", key, name, arguments, now)
        self.calls.append(call)
        return call

    def returned(self, call: Call, result: Any, now: float, *, alone: bool = False) -> None:
        """Record a response.

        `alone` means that the member served the request without contacting its peers.
        """
        call.result = result
        call.returned = now
        self.answered += 1
        self.agreed += not alone

    def failed(self, client: int | str, call: Call, *, unknown: bool) -> None:
        """Record a failed call.

        If the request's outcome is unknown, the client continues under a new name.
        """
        if unknown:
            self._names[str(client)] = self._names.get(str(client), 0) + 1
        else:
            call.failed = True


class HistoryVerdict(msgspec.Struct, frozen=True):
    """The result of checking the clients' history for linearizability."""

    problem: str | None = None
    """Description of a problem in one line, or None."""
    undecided: bool = False
    """Whether the linearizability search reached its step limit, which does not count as a pass."""
    page: str | None = None
    """An HTML page that visualizes the problem, if there is one."""


def judge_history(calls: Iterable[Call], model: Model[Any]) -> HistoryVerdict:
    """Check calls for linearizability, ignoring those that definitely failed."""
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
        # Simulated clients send only valid requests, so a member must have returned an invalid response.
        return HistoryVerdict(f"linearizability: an impossible answer: {error}")
    if result.verdict is Verdict.LINEARIZABLE:
        return HistoryVerdict()
    if result.verdict is Verdict.UNDECIDED:
        return HistoryVerdict(undecided=True)
    return HistoryVerdict(f"linearizability: {result.explain()}", page=render_page(result))


class LoggedOperation(msgspec.Struct, frozen=True):
    """A client operation and its log position, for checking log order against real time."""

    called: float
    returned: float | None
    """When the operation completed, or None if the client received no response."""
    index: int
    """The log position of a write. For a read, the position of the last command that the read observed."""
    writes: bool
    what: str
    """Description for messages."""


def find_reversed(operations: Sequence[LoggedOperation]) -> tuple[LoggedOperation, LoggedOperation] | None:
    """Find two operations whose log order contradicts their real-time order, or return None.

    Returns:
        A pair (later, earlier), where the earlier operation completed before the later one started.
    """
    events = [(each.called, 0, number) for number, each in enumerate(operations)]
    events += [
        (each.returned, 1, number) for number, each in enumerate(operations) if each.returned is not None
    ]
    last: LoggedOperation | None = None
    """The completed operation with the highest log position so far."""
    for _, returned, number in sorted(events):
        each = operations[number]
        if returned:
            last = each if last is None or each.index > last.index else last
        elif last is not None and each.index < last.index + each.writes:
            return each, last
    return None
