"""`ApplyPace`: turns the measured cost of an application's commands into limits.

Commands run on the event loop, and nothing can overtake one that is logged. So they are applied in short
*slices*, and a member keeps only a short *window* of them pending. Safety does not depend on this module.
"""

from collections.abc import Callable

from oarlock.machine.ports import BATCH_SECONDS
from oarlock.runtime.owner import Services

SLICE_SECONDS = 0.035
"""How long a slice should take."""
_SLICE_UNTRIED, _WINDOW_UNTRIED = 8, 16
"""How many commands are risked without evidence. The next ones may be much slower than the last."""
_WINDOW_SECONDS, _STRETCH_MAX = 0.1, 10.0
"""How much work a window holds, and by what factor it can grow to cover slow commits."""
_IDLE_SHARE = 0.05
"""A full window grows while the state machine is idle for more than this share of the time."""
_LEADER_FACTOR = 3.0
"""Nothing is applied while a leader runs a batch and commits it, however many commands wait."""
_COST_MIN = 1e-7


class ApplyPace:
    """The pace at which one member applies entries.

    Attributes:
        clock: Measures work on the event loop, whose own clock may stand still during a callback.
        window: How many of this member's commands should be pending at most.
    """

    def __init__(self, clock: Callable[[], float], services: Services) -> None:
        self.clock = clock
        self.window: float = _WINDOW_UNTRIED
        self._applied_at = self._widened_at = clock()
        self._services = services
        self._cost = _COST_MIN
        """The seconds for applying one entry."""
        self._leader_cost = _COST_MIN
        """The seconds for running one command on the leader. They limit the window, but not a slice."""
        self._largest = 0.0
        """The size of the largest recent slice."""
        self._stretch = 1.0
        self._next_batch_at = self._applied_at
        """Until then, the leader is probably running another batch, so a wider window would not help."""

    @property
    def idle_seconds(self) -> float:
        return self.clock() - self._applied_at

    def slice_size(self) -> int:
        """Return how many entries to apply next."""
        tried = self._largest * self._weight(self.clock())
        return int(min(SLICE_SECONDS / self._cost, _SLICE_UNTRIED + 2 * tried)) or 1

    def _weight(self, now: float) -> float:
        """Return how much the earlier measurements still count. That halves each second."""
        return float(0.5 ** max(now - self._applied_at, 0.0))

    def applied(self, count: int, seconds: float, lag: int, on_leader: float = 0.0) -> None:
        """Note a slice. `on_leader` is the time for which its commands have run before they were logged."""
        now = self.clock()
        self._cost = _estimate(self._cost, seconds / count)
        self._leader_cost = _estimate(self._leader_cost, on_leader / count)
        self._largest = max(count, self._largest * (weight := self._weight(now)))
        if self._stretch > 1:
            unused = weight if now - self._widened_at > _WINDOW_SECONDS * _STRETCH_MAX else 1.0
            excused = _IDLE_SHARE * seconds + _LEADER_FACTOR * on_leader
            self._stretch = max(self._stretch * unused - excused / _WINDOW_SECONDS, 1.0)
        self._applied_at = now
        self._next_batch_at = max(self._next_batch_at, now + min(on_leader, BATCH_SECONDS))
        self._resize()
        self._services.on_slice(lag * self._cost)

    def widen(self) -> None:
        """Note that the window is full, although there is nothing to apply."""
        now = self.clock()
        if now < self._next_batch_at:
            return
        idle = min(now - max(self._next_batch_at, self._widened_at), SLICE_SECONDS)
        self._stretch, self._widened_at = min(self._stretch + idle / _WINDOW_SECONDS, _STRETCH_MAX), now
        self._resize()

    def _resize(self) -> None:
        cost = min(self._cost + self._leader_cost, _WINDOW_SECONDS)
        self.window = self._stretch * min(_WINDOW_SECONDS / cost, _WINDOW_UNTRIED + 8 * self._largest)


def _estimate(cost: float, measured: float) -> float:
    """Return the next estimate of a cost. It rises at once, and falls gradually."""
    measured = min(measured, _WINDOW_SECONDS)
    return max(measured, 0.2 * measured + 0.8 * cost, _COST_MIN)
