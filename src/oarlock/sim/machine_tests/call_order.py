"""Checks that the responses of a state machine under test are linearizable.

Responses are linearizable if a single machine could have produced them by executing the calls sequentially,
in an order consistent with real time (Herlihy and Wing 1990). The log fixes the order of the commands, so
only the positions of the queries must be found. The conditions are that

- each client received the result that its command returns when the log is executed in order;
- log order is consistent with real time: a command that completed before another started comes first;
- each query can be given a log position at which the machine returns the response that the client received. A
  query's log position must respect the real-time order between the query and all other calls.

Each query is assigned the earliest valid log position. Choosing the earliest position leaves the most options
for later queries, so a valid order is always found if one exists.
"""

from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from oarlock.machine import Command
from oarlock.sim.checks.history import LoggedOperation, find_reversed
from oarlock.sim.machine_tests.canonical_form import Canonical, differences, digest, outcome, show
from oarlock.sim.machine_tests.execution_history import ExecutedCommand, ExecutionHistory, Finding
from oarlock.sim.machine_tests.replica_under_test import ReplicaUnderTest


class Response(msgspec.Struct, frozen=True):
    """A simulated member's response to a command or query of a state machine under test."""

    value: Canonical
    member: str
    tag: int = 0
    """For a command, its sequence number among the commands that the replicas have executed."""
    unfit: str = ""
    """The reason why the result cannot be returned to the client, or "" if there is no such problem."""


class Request(msgspec.Struct, eq=False):
    """A simulated client's command or query, with its response."""

    method: Callable[..., Any]
    arguments: tuple[Any, ...]
    called: float
    returned: float
    response: Response
    place: int = 0
    """For a command, its position among the executed commands, starting at 1."""
    lowest: int = 0
    highest: int = 0
    """For a query, the first and last log position that is consistent with real-time order."""

    @property
    def text(self) -> str:
        return f"{self.method.__name__}({', '.join(show(argument) for argument in self.arguments)})"


def check_order(
    replica: ReplicaUnderTest,
    ledger: ExecutionHistory,
    commands: Sequence[Request],
    queries: Sequence[Request],
) -> None:
    """Check the completed calls against the log.

    Args:
        replica: a machine in its initial state, which executes the log.

    Raises:
        Finding: a response is inconsistent with the log.
    """
    done = ledger.commands()
    _check_commands(ledger, done, commands)
    _set_bounds(commands, queries, len(done))
    waiting = sorted(queries, key=lambda query: query.called)
    for place in range(len(done) + 1):
        if place:
            step = done[place - 1]
            replica.execute(Command(step.index, 0, step.data, None, step.time))
        waiting = _place_queries(replica, waiting, place)
        late = next((query for query in waiting if query.highest <= place), None)
        if late is not None:
            raise _unexplained(replica, ledger, late, done)


def _check_commands(
    ledger: ExecutionHistory, done: Sequence[ExecutedCommand], commands: Sequence[Request]
) -> None:
    """Check each command's result, and the order of the commands in real time."""
    places = {each.index: number for number, each in enumerate(done, 1)}
    for command in commands:
        index = ledger.executed(command.response.tag)
        command.place = places[index]
        if digest(done[command.place - 1].result) != digest(command.response.value):
            raise Finding(
                f"a client received a different result than command {ledger.place(index)} returned",
                [
                    f"response: {show(command.response.value)}",
                    f"the command returned: {show(done[command.place - 1].result)}",
                ],
            )
    placed = [LoggedOperation(each.called, each.returned, each.place, True, "") for each in commands]
    if (found := find_reversed(placed)) is not None:
        later, earlier = (ledger.place(done[each.index - 1].index) for each in found)
        raise Finding(
            f"command {later} was called after command {earlier} had returned, but was executed before it"
        )


def _set_bounds(commands: Sequence[Request], queries: Sequence[Request], end: int) -> None:
    for query in queries:
        before = (command.place for command in commands if command.returned < query.called)
        after = (command.place - 1 for command in commands if command.called > query.returned)
        query.lowest, query.highest = max(before, default=0), min(after, default=end)


def _place_queries(replica: ReplicaUnderTest, waiting: Sequence[Request], place: int) -> list[Request]:
    """Linearize the queries that are valid at this log position, and return the remaining queries.

    The remaining queries are in call order.
    """
    left: list[Request] = []
    first_return = float("inf")
    for query in waiting:
        # A query that returned before this one was called must be placed first.
        may = query.lowest <= place and first_return >= query.called
        if not may or digest(_ask(replica, query)) != digest(query.response.value):
            left.append(query)
            first_return = min(first_return, query.returned)
    return left


def _ask(replica: ReplicaUnderTest, query: Request) -> Canonical:
    return outcome(replica.ask(query.method, query.arguments))


def _unexplained(
    replica: ReplicaUnderTest, ledger: ExecutionHistory, query: Request, done: Sequence[ExecutedCommand]
) -> Finding:
    def name(place: int) -> str:
        return f"command {ledger.place(done[place - 1].index)}" if place else "the beginning"

    expected = _ask(replica, query)
    changed = differences(query.response.value, expected, "result")
    return Finding(
        f"the query {query.text} was answered on {query.response.member} with "
        f"{show(query.response.value)}, which the machine does not return at any point when the query may "
        "have been executed",
        [
            f"called after {name(query.lowest)}, and answered before anything after {name(query.highest)}",
            f"at that moment, the query returns {show(expected)}",
            *(f"{path}: {given} instead of {right}" for path, given, right in changed if path != "result"),
        ],
        "The result of a query must depend only on the state and its arguments, like that of a command.",
    )
