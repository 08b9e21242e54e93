"""Checks whether a history of operations is linearizable, according to a model of the object.

The operations are validated, parsed and, if the model allows it, partitioned by key. The checker then
searches each partition for a linearization. The searches run round-robin with a growing step budget, so one
slow partition cannot hide a violation in another partition. If the step or memory limit is reached before a
violation is found, the verdict is UNDECIDED, which is not a pass.
"""

import enum
from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from oarlock.errors import invariant
from oarlock.linearizability.history import HistoryError, Operation, validate
from oarlock.linearizability.model import UNKNOWN, Model
from oarlock.linearizability.search import Search

STEPS_MAX = 20_000_000
"""The default step budget: about a minute of CPU time."""
POINTS_MAX = 3_000_000
"""Maximum number of memoized search states across all partitions.

At this limit, the states use less than 1 GB of memory.
"""
BRIEF = 120
"""Maximum length of an argument or result in a message."""
_FIRST_STEPS = 2_000
_STEPS_TO_EXPLAIN = 100_000
_STEPS_PER_POLL = 5_000


class Verdict(enum.Enum):
    """The verdict on a history, or on one partition of it: linearizable, a violation, or undecided."""

    LINEARIZABLE = "linearizable"
    """The history is linearizable: some order of the operations explains every response."""
    VIOLATION = "violation"
    """The history is not linearizable: no order of the operations explains the responses."""
    UNDECIDED = "undecided"
    """The search reached its step, memory or time limit before it finished.

    An undecided history does not count as linearizable.
    """


class DeadEnd(msgspec.Struct, frozen=True):
    """A partial linearization that no remaining operation can extend."""

    order: list[int]
    """Indices into the partition's operations."""
    states: list[str]
    """The state after each operation, as text."""


class Partition(msgspec.Struct):
    """A group of operations that are checked together, such as those on one key, and its verdict."""

    key: str | None
    """The key that the partition's operations access, or None if the partition covers all keys."""
    operations: list[Operation]
    """Sorted by call time."""
    verdict: Verdict
    steps: int = 0
    order: list[int] = []
    """The indices of the operations in linearized order.

    For a VIOLATION, the list holds the longest partial linearization found.
    """
    dead_ends: list[DeadEnd] = []
    """For a VIOLATION, the longest partial linearizations that end in distinct states."""
    blocked: int | None = None
    """For a VIOLATION, the earliest-returning operation that fits into no partial linearization."""
    conflict: str = ""
    """An explanation of the VIOLATION, if it is caused by two operations that contradict each other."""

    @property
    def left_out(self) -> list[int]:
        """Indices of the operations that are missing from the linearization."""
        placed = set(self.order)
        return [index for index in range(len(self.operations)) if index not in placed]


class Result(msgspec.Struct):
    """The verdict on a whole history, and on each of its partitions."""

    verdict: Verdict
    model: str
    partitions: list[Partition]
    """The partitions, sorted by verdict (violations first, then undecided) and then by key."""
    steps: int
    operations: int

    @property
    def passed(self) -> bool:
        """Whether the history is linearizable. An undecided history does not count as linearizable."""
        return self.verdict is Verdict.LINEARIZABLE

    def explain(self) -> str:
        """Describe the verdict and, if the history is not linearizable, the first violation."""
        if self.verdict is Verdict.VIOLATION:
            return _explain(self.partitions[0])
        if self.verdict is Verdict.UNDECIDED:
            open_ones = [part for part in self.partitions if part.verdict is Verdict.UNDECIDED]
            where = ", ".join(_place(part) for part in open_ones[:5])
            return f"undecided after {self.steps:,} steps: {where}{', …' if len(open_ones) > 5 else ''}"
        return f"linearizable: {self.operations:,} operations, {self.steps:,} steps"


def check(
    operations: Sequence[Operation],
    model: Model[Any],
    *,
    steps_max: int = STEPS_MAX,
    points_max: int = POINTS_MAX,
    stop: Callable[[], bool] | None = None,
    simplify: bool = True,
) -> Result:
    """Check a history against a model.

    Args:
        operations: the history, in any order, without operations that definitely failed.
        model: the specification to check against.
        steps_max: maximum number of model calls.
        points_max: maximum number of states that the search may memoize.
        stop: polled periodically; once it returns True, unfinished partitions remain undecided.
        simplify: let the model simplify the history first (`Model.simplify`). Simplification does not affect
            the verdict.

    Raises:
        HistoryError: the timestamps are inconsistent, or an operation is invalid for this model.
    """
    validate(operations)
    read = _read(operations, model)
    if simplify:
        model = model.informed(read)
    jobs: list[tuple[Partition, list[Operation | None], Search]] = []
    for key, indices in _split(operations, model):
        mine: list[Operation | None] = [read[index] for index in indices]
        if simplify:
            mine = model.simplify([read[index] for index in indices])
        partition = Partition(key, [operations[index] for index in indices], Verdict.UNDECIDED)
        jobs.append((partition, mine, Search(model, mine)))
    conflict = model.across(read)
    _search([search for _, _, search in jobs], steps_max, points_max, stop, conflict is not None)
    for partition, mine, search in jobs:
        _conclude(partition, mine, search, model)
    partitions = [partition for partition, _, _ in jobs]
    if conflict is not None:
        culprits = [operations[index] for index in conflict.operations]
        # List the conflict first: two contradictory operations are easier to read than a long order.
        partitions.insert(0, Partition(None, culprits, Verdict.VIOLATION, conflict=conflict.message))
    return _result(operations, model, partitions)


def _read(operations: Sequence[Operation], model: Model[Any]) -> list[Operation]:
    read = []
    for number, operation in enumerate(operations, 1):
        try:
            read.append(model.read(operation))
        except ValueError as error:
            raise HistoryError(f"{operation.op}: {error}", number, what="operation") from None
    return read


def _split(operations: Sequence[Operation], model: Model[Any]) -> list[tuple[str | None, list[int]]]:
    """Group the operations by key, if the model allows it, and sort each group by call time."""
    parts: dict[str | None, list[int]] = {}
    for index, operation in enumerate(operations):
        parts.setdefault(operation.key if model.partitioned else None, []).append(index)
    for indices in parts.values():
        indices.sort(key=lambda index: operations[index].called)
    return sorted(parts.items(), key=lambda item: (item[0] is not None, item[0] or ""))


def _search(
    searches: list[Search], steps_max: int, points_max: int, stop: Callable[[], bool] | None, one_round: bool
) -> None:
    """Search the partitions round-robin with a growing step budget, until a verdict or a limit is reached.

    Args:
        one_round: a violation is already known, so one round is enough.
    """
    quantum = _FIRST_STEPS
    left = [search for search in searches if search.found is None]
    steps = sum(search.steps for search in searches)
    points = sum(search.points for search in searches)
    while left:
        for search in left:
            end = search.steps + quantum
            while search.found is None and search.steps < end:
                if steps >= steps_max or points >= points_max or (stop is not None and stop()):
                    return
                steps, points = steps - search.steps, points - search.points
                search.run(min(_STEPS_PER_POLL, end - search.steps, steps_max - steps - search.steps))
                steps, points = steps + search.steps, points + search.points
        if one_round or any(search.found is False for search in searches):
            return
        left = [search for search in left if search.found is None]
        quantum *= 4


def _conclude(
    partition: Partition, operations: list[Operation | None], search: Search, model: Model[Any]
) -> None:
    partition.steps = search.steps
    if search.found:
        partition.verdict = Verdict.LINEARIZABLE
        partition.order = search.order
    elif search.found is False:
        partition.verdict = Verdict.VIOLATION
        seen: dict[str, None] = {}
        for order in _longest(search, operations, model):
            states = _replay(order, operations, model)
            last = states[-1] if states else ""
            if last not in seen:
                seen[last] = None
                partition.dead_ends.append(DeadEnd(order, states))
        partition.order = partition.dead_ends[0].order
        placed = set(partition.order)
        waiting = [
            (operation.returned, index)
            for index, operation in enumerate(operations)
            if operation is not None and operation.returned is not None and index not in placed
        ]
        invariant(waiting, "a dead end contains all completed operations")
        partition.blocked = min(waiting)[1]


def _longest(search: Search, operations: list[Operation | None], model: Model[Any]) -> list[list[int]]:
    """Find the longest partial linearizations, by repeating the search without look-ahead pruning."""
    slower = Search(model, operations, look_ahead=False)
    slower.run(_STEPS_TO_EXPLAIN)
    return max(search.dead_ends, slower.dead_ends, key=lambda orders: len(orders[0]) if orders else 0)


def _replay(order: list[int], operations: list[Operation | None], model: Model[Any]) -> list[str]:
    state = model.init()
    states = []
    for index in order:
        operation = operations[index]
        invariant(operation is not None, "an order contains an operation that was left out")
        if operation is not None:
            result = UNKNOWN if operation.returned is None else operation.result
            state = model.step(state, operation.op, operation.args, result)
            invariant(state is not None, "the model rejects an order that it accepted during the search")
            states.append(model.show(state))
    return states


def _result(operations: Sequence[Operation], model: Model[Any], partitions: list[Partition]) -> Result:
    worst_first = [Verdict.VIOLATION, Verdict.UNDECIDED, Verdict.LINEARIZABLE]
    partitions.sort(key=lambda partition: worst_first.index(partition.verdict))
    verdict = partitions[0].verdict if partitions else Verdict.LINEARIZABLE
    steps = sum(partition.steps for partition in partitions)
    return Result(verdict, model.name or type(model).__name__, partitions, steps, len(operations))


def _explain(partition: Partition) -> str:
    where = _place(partition)
    if partition.conflict:
        reported = "; ".join(describe(operation) for operation in partition.operations)
        return f"violation, {where}: {partition.conflict}: {reported}"
    blocked = partition.operations[partition.blocked or 0]
    states = " or ".join(
        end.states[-1] if end.states else "the initial one" for end in partition.dead_ends[:3]
    )
    return (
        f"violation, {where}: {len(partition.order)} of {len(partition.operations)} operations can be put in "
        f"order, then {describe(blocked)} fits nowhere; the state is {states}"
    )


def _place(partition: Partition) -> str:
    return "all keys" if partition.key is None else f"key {partition.key}"


def describe(operation: Operation) -> str:
    """Describe an operation in one line."""
    asked = " ".join(
        [operation.op, *([operation.key] if operation.key else []), *map(_brief, operation.args)]
    )
    if operation.returned is None:
        return f"{operation.client}: {asked} (called {operation.called:g}, not answered)"
    times = f"called {operation.called:g}, answered {operation.returned:g}"
    return f"{operation.client}: {asked} → {_brief(operation.result)} ({times})"


def _brief(value: Any) -> str:
    try:
        text = msgspec.json.encode(value).decode()
    except TypeError, msgspec.MsgspecError:
        text = repr(value)
    return text if len(text) <= BRIEF else text[: BRIEF - 1] + "…"
