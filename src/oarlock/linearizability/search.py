"""Searches for a linearization of a history: Wing and Gong's algorithm, with Lowe's improvements.

An operation takes effect at one instant between its call and its return. A history is linearizable if its
operations have an order in which the model accepts every response. The order must respect real time: if A
returned before B was called, A comes first.

The search builds a linearization one operation at a time. The *candidates* for the next position are the
operations that were called before the earliest return of a remaining operation. The search appends one
candidate to the linearization ("places" it) and continues. If the model accepts no candidate, the search
backtracks.

What makes it fast (Wing and Gong 1993, Lowe 2017, and some additions):

- Calls and returns are in a linked list. An operation is removed from the list when it is linearized, and
  reinserted when the search backtracks.
- Memoization. The set of placed operations and the resulting state form a *point* of the search. The search
  memoizes each combination of linearized operations and state, so it never explores a combination twice.
- A read that is valid in the current state is linearized immediately, without backtracking, because it cannot
  affect other operations.
- The candidate with the earliest return time is tried first, because it is the most constrained.
- A model may report which state each operation requires (`Model.interest`). If a remaining operation requires
  the current state, the search overwrites that state only if another operation can restore it. All states
  that no operation depends on are treated as one state.
- A model may know the order of some operations, such as writes with revisions. The search tries such
  operations only in the order that the model reports.

An *unanswered* operation is one that got no response, so it has no return time. An operation without a
response may take effect at any time after its call, or never. The search therefore succeeds as soon as all
operations with a response are linearized. Operations without a response are tried last, and are pruned by
three rules:

- An operation without a response is left out of the linearization if it leaves the state unchanged.
- Identical operations without a response are interchangeable, so they are linearized only in call order.
- If a partial linearization has failed, the search skips variants that merely use additional operations
  without a response, because such variants leave even fewer choices.

The search is a loop, not a recursion, and can be paused and resumed: `run` takes a number of steps.
"""

from collections import Counter
from collections.abc import Hashable, Sequence
from itertools import pairwise
from typing import Any

from oarlock.linearizability.history import Operation
from oarlock.linearizability.model import UNKNOWN, Model, StateTransition

_UNNEEDED = object()
"""A placeholder for all states that no remaining operation depends on."""

DEAD_ENDS_MAX = 8
"""Number of partial linearizations that are kept for the HTML report."""


class SearchFrame:
    """A partial linearization to which the search can backtrack.

    A frame records the operations linearized so far, and the candidates for the next position.
    """

    __slots__ = ("ahead", "first_return", "late", "low", "mark", "moves", "state", "used")

    def __init__(self, state: Any, mark: int, low: int, ahead: int, used: int, first_return: int) -> None:
        self.state = state
        self.mark = mark
        """Number of operations linearized so far."""
        self.low, self.ahead = low, ahead
        """The completed operations linearized so far: the first `low`, plus those in the bitmask `ahead`."""
        self.used = used
        """A bitmask of the operations without a response that have been linearized."""
        self.first_return = first_return
        self.moves: list[tuple[int, Any]] = []
        """The candidates for the next position, each with its resulting state.

        The last candidate in the list is tried first.
        """
        self.late = False
        """Whether the candidates already include the operations that got no response."""


class Search:
    """Searches for an order of operations in which the model accepts every response.

    Operations are identified by their indices in `operations`. `operations` has None in place of each
    operation that can be left out (`Model.simplify`).

    Attributes:
        found: whether a linearization exists; None until this is known.
        steps: number of model calls.
        points: number of memoized search states, each a set of linearized operations and the resulting model
            state.
        dead_ends: the longest orders that could not be extended, in order of discovery.
    """

    def __init__(
        self, model: Model[Any], operations: Sequence[Operation | None], *, look_ahead: bool = True
    ) -> None:
        """Prepare the search.

        Args:
            look_ahead: backtrack as soon as a remaining operation needs a state that can no longer occur.
                Without pruning, the search is slower, but it reports the violation where a person would
                expect it.
        """
        self.found: bool | None = None
        self.steps = 0
        self.points = 0
        self.dead_ends: list[list[int]] = []
        self._model = model
        self._longest = -1
        self._lay_out(operations)
        self._order(operations)
        self._watch(operations if look_ahead else [None] * len(operations))
        self._seen: dict[tuple[int, int, Hashable], list[int]] = {}
        self._trail: list[int] = []
        """The linearization so far.

        Operation number n is stored as n, or as ~n if the operation got no response.
        """
        self._low = self._ahead = self._used = self._placed = 0
        self._frames: list[SearchFrame] = []
        self._enter(model.init())

    # ---- Events

    def _lay_out(self, operations: Sequence[Operation | None]) -> None:
        """Number the operations in call order, and sort all calls and returns by time.

        A call sorts before a return with the same timestamp.
        """
        present = [(i, operation) for i, operation in enumerate(operations) if operation is not None]
        present.sort(key=lambda pair: pair[1].called)
        answered = [(i, operation) for i, operation in present if operation.returned is not None]
        unanswered = [(i, operation) for i, operation in present if operation.returned is None]
        self._answered = [i for i, _ in answered]
        self._unanswered = [i for i, _ in unanswered]
        self._what = [(operation.op, operation.args, operation.result) for _, operation in answered]
        self._is_read = [self._model.is_read(operation) for _, operation in answered]
        self._pending = [(operation.op, operation.args) for _, operation in unanswered]

        events = [(operation.called, 0, n) for n, (_, operation) in enumerate(answered)]
        events += [(operation.returned or 0.0, 1, n) for n, (_, operation) in enumerate(answered)]
        events += [(operation.called, -1, n) for n, (_, operation) in enumerate(unanswered)]
        events.sort()
        size = 2 * len(answered) + len(unanswered) + 2
        self._owner = [0] * size
        self._is_return = [False] * size
        self._is_return[-1] = True  # a sentinel that looks like a return, because no call follows it
        self._call_at = [0] * len(answered)
        self._return_at = [0] * len(answered)
        self._pending_at = [0] * len(unanswered)
        linked = [0]
        for at, (_, kind, number) in enumerate(events, 1):
            if kind < 0:
                self._pending_at[number] = at
                continue
            linked.append(at)
            self._owner[at] = number
            self._is_return[at] = kind == 1
            (self._return_at if kind else self._call_at)[number] = at
        linked.append(size - 1)
        self._after = [0] * size
        self._before = [0] * size
        for left, right in pairwise(linked):
            self._after[left], self._before[right] = right, left
        self._groups = self._group_equal()

    def _group_equal(self) -> list[list[int]]:
        """Group identical operations that got no response, and sort each group by call time."""
        groups: dict[Any, list[int]] = {}
        for number, (op, args) in enumerate(self._pending):
            try:
                groups.setdefault((op, tuple(args)), []).append(number)
            except TypeError:  # unhashable arguments: the operation gets its own group
                groups[number] = [number]
        return list(groups.values())

    def _order(self, operations: Sequence[Operation | None]) -> None:
        """Rank the operations whose order the model knows; all other operations get rank -1."""
        numbers = []
        for index in self._answered:
            operation = operations[index]
            numbers.append(None if operation is None else self._model.order(operation))
        self._numbers = sorted({n for n in numbers if n is not None})
        ranks = {n: rank for rank, n in enumerate(self._numbers)}
        self._rank_of = [-1 if n is None else ranks[n] for n in numbers]
        self._left = [0] * (len(ranks) + 1)
        """Number of operations of each rank that are not linearized yet; the last element is a sentinel."""
        self._left[-1] = 1
        for rank in self._rank_of:
            if rank >= 0:
                self._left[rank] += 1
        self._rank = 0

    def _watch(self, operations: Sequence[Operation | None]) -> None:
        """Count, for each state, the remaining operations that test for it, require it, or produce it."""
        self._footprints: list[StateTransition] = []
        """The states that each operation expects and produces. Operations without a response come last."""
        self._testers: Counter[Hashable] = Counter()
        self._dependents: Counter[Hashable] = Counter()
        self._producers: Counter[Hashable] = Counter()
        self._has_mismatch = False
        """Whether any completed operation, such as a failed cas, is valid in a state it did not expect."""
        for index in [*self._answered, *reversed(self._unanswered)]:
            operation = operations[index]
            interest = None if operation is None else self._model.interest(operation)
            if interest is None:
                self._footprints.clear()
                return
            self._footprints.append(interest)
            refused = interest.state is not None and not interest.needed
            if operation is not None and operation.returned is not None and refused:
                self._has_mismatch = True
        for interest in self._footprints:
            self._count(interest, 1)

    def _count(self, interest: StateTransition, by: int) -> None:
        if interest.state is not None:
            self._testers[interest.state] += by
            if interest.needed:
                self._dependents[interest.state] += by
        if interest.brings is not None:
            self._producers[interest.brings] += by

    # ---- Search

    def run(self, steps: int) -> bool | None:
        """Continue the search for about this many steps.

        Returns:
            `found`.
        """
        limit = self.steps + steps
        while self.found is None and self.steps < limit:
            frame = self._frames[-1]
            if frame.moves:
                self._undo(frame)
                move, state = frame.moves.pop()
                self._place(move)
                self._enter(state)
            elif not frame.late:
                self._undo(frame)
                frame.late = True
                frame.moves = self._unanswered_moves(frame)
            else:
                self._frames.pop()
                if not self._frames:
                    self.found = False
        return self.found

    def _enter(self, state: Any) -> None:
        """Linearize all valid reads, then explore the resulting search state if it is new."""
        moves, first_return = self._place_reads(state)
        if self._placed == len(self._answered):
            self.found = True
            return
        skip = ((self._ahead + 1) & ~self._ahead).bit_length() - 1
        self._low += skip
        self._ahead >>= skip
        if self._known(state):
            return
        moves.sort(key=lambda move: -self._return_at[move[0]])
        frame = SearchFrame(state, len(self._trail), self._low, self._ahead, self._used, first_return)
        frame.moves = moves
        self._frames.append(frame)

    def _place_reads(self, state: Any) -> tuple[list[tuple[int, Any]], int]:
        """Repeatedly linearize the candidate reads that are valid in this state, until none is left.

        Returns:
            the other valid candidates, each with its resulting state, and the position of the earliest
            remaining return event.
        """
        after, is_return, step = self._after, self._is_return, self._model.step
        while True:
            moves: list[tuple[int, Any]] = []
            again = False
            last, at = 0, after[0]
            while not is_return[at]:
                number = self._owner[at]
                placed = False
                if self._rank_of[number] < 0 or self._rank_of[number] == self._rank:
                    op, args, result = self._what[number]
                    self.steps += 1
                    reached = step(state, op, args, result)
                    if reached is not None:
                        # A write that is a no-op in this state might change the state at a later position.
                        if (reached == state and self._is_read[number]) or self._is_idle(state, reached):
                            self._place(number)
                            placed = again = True
                        elif not self._is_missed(state, reached, number):
                            moves.append((number, reached))
                # Placing an operation also unlinks its return: continue with the new candidates in the same
                # pass.
                last = last if placed else at
                at = after[last]
            if not again:
                return moves, at

    def _known(self, state: Any) -> bool:
        """Whether this search state, or one that subsumes it, was already visited. If not, memoize it."""
        if self._footprints and not self._testers[state]:
            state = _UNNEEDED
        seen = self._seen.setdefault((self._low, self._ahead, state), [])
        for used in seen:
            if used & self._used == used:
                return True
        seen.append(self._used)
        self.points += 1
        return False

    def _unanswered_moves(self, frame: SearchFrame) -> list[tuple[int, Any]]:
        """Return the operations without a response that can be linearized next, omitting duplicates."""
        moves = []
        for group in self._groups:
            for number in group:
                if frame.used >> number & 1:
                    continue
                if self._pending_at[number] < frame.first_return:
                    op, args = self._pending[number]
                    self.steps += 1
                    reached = self._model.step(frame.state, op, args, UNKNOWN)
                    if (
                        reached is not None
                        and reached != frame.state
                        and not (self._too_late(reached) or self._is_missed(frame.state, reached, ~number))
                    ):
                        moves.append((~number, reached))
                break
        moves.reverse()
        return moves

    def _too_late(self, state: Any) -> bool:
        return self._rank < len(self._numbers) and self._model.too_late(state, self._numbers[self._rank])

    def _is_idle(self, state: Any, reached: Any) -> bool:
        """Whether no remaining operation depends on the state before or after this write.

        A write that no operation depends on can be linearized immediately, because moving the write earlier
        keeps a linearization valid.
        """
        if not self._footprints or self._has_mismatch:
            return False
        return not self._testers[state] and not self._testers[reached]

    def _is_missed(self, state: Any, reached: Any, move: int) -> bool:
        """Whether this operation irreversibly overwrites a state that a remaining operation requires."""
        if not self._footprints or reached == state or self._producers[state]:
            return False
        interest = self._footprints[move]
        return self._dependents[state] > (interest.needed and interest.state == state)

    # ---- Placing and backtracking

    def _place(self, move: int) -> None:
        self._trail.append(move)
        if self._footprints:
            self._count(self._footprints[move], -1)
        if move < 0:
            self._used |= 1 << ~move
            return
        after, before = self._after, self._before
        for at in (self._call_at[move], self._return_at[move]):
            after[before[at]], before[after[at]] = after[at], before[at]
        self._ahead |= 1 << (move - self._low)
        self._placed += 1
        if self._rank_of[move] >= 0:
            self._left[self._rank_of[move]] -= 1
            while not self._left[self._rank]:
                self._rank += 1

    def _undo(self, frame: SearchFrame) -> None:
        """Backtrack to a frame, recording the current partial linearization if it is among the longest."""
        stuck = len(self._trail) > frame.mark or not frame.moves
        if stuck and self._placed >= self._longest:
            self._remember()
        after, before, trail = self._after, self._before, self._trail
        while len(trail) > frame.mark:
            move = trail.pop()
            if self._footprints:
                self._count(self._footprints[move], 1)
            if move < 0:
                continue
            for at in (self._return_at[move], self._call_at[move]):
                after[before[at]] = before[after[at]] = at
            self._placed -= 1
            rank = self._rank_of[move]
            if rank >= 0:
                self._left[rank] += 1
                self._rank = min(self._rank, rank)
        self._low, self._ahead, self._used = frame.low, frame.ahead, frame.used

    def _remember(self) -> None:
        if self._placed > self._longest:
            self._longest = self._placed
            self.dead_ends.clear()
        if len(self.dead_ends) < DEAD_ENDS_MAX:
            order = self.order
            if not self.dead_ends or order != self.dead_ends[-1]:
                self.dead_ends.append(order)

    @property
    def order(self) -> list[int]:
        """The linearization so far, as operation indices.

        The linearization is complete once the search has succeeded.
        """
        return [self._unanswered[~move] if move < 0 else self._answered[move] for move in self._trail]
