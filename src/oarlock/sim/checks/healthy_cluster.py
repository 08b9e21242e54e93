"""The base of the liveness checks that disturb a healthy cluster in one way, and watch for elections."""

from collections.abc import Callable

from oarlock.raft.backlog import SLOW_TIMEOUTS
from oarlock.sim.engine.cluster import Cluster

_SETTLE_TIMEOUTS = SLOW_TIMEOUTS + 1
"""Election timeouts for which the leader must have stayed, so that no earlier fault explains an election."""


class HealthyClusterCheck:
    """A check that begins once the leader and the members have settled.

    Args:
        fail: ends the simulation with this text.
        run_until: runs the simulation until a condition holds or some seconds pass, and returns which it was.
        demand: runs the simulation until a condition holds, or fails it with the given text.
    """

    def __init__(
        self,
        cluster: Cluster,
        fail: Callable[[str], None],
        run_until: Callable[[Callable[[], bool], float], bool],
        demand: Callable[[Callable[[], bool], Callable[[], str]], None],
    ) -> None:
        self._cluster = cluster
        self._fail = fail
        self._run_until = run_until
        self._demand = demand
        self._timeout = cluster.parameters.election_timeout

    def _term(self) -> int:
        return max(each.runtime.term for each in self._cluster.participants() if each.runtime is not None)

    def _settle(self, has_recovered: Callable[[], bool]) -> int:
        """Wait until the operator's last requests have had their effects, and return the term."""
        settled = False
        while not settled:
            self._demand(has_recovered, lambda: "the cluster has not recovered")
            before = self._term(), self._cluster.configuration()
            self._run_until(lambda: False, _SETTLE_TIMEOUTS * self._timeout)
            settled = has_recovered() and before == (self._term(), self._cluster.configuration())
        return self._term()
