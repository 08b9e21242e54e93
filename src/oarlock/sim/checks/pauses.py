"""Checks that a cluster waits for paused processes, but not for a leader that hangs or is cut off.

This is part of the liveness phase, in runs whose members tolerate pauses: see `oarlock.raft.pauses`.
"""

from collections.abc import Callable

from oarlock.sim.checks.healthy_cluster import HealthyClusterCheck
from oarlock.sim.engine.member import SimMember

_PAUSES = 3
_LONGEST_SHARE = 5 / 6
"""The share of the tolerance that a pause may take: five seconds with the library's defaults."""
_NOTICE_TIMEOUTS = 3
"""A follower campaigns within two election timeouts. The third is for messages that are on their way."""


class PauseCheck(HealthyClusterCheck):
    """Pauses random members of a healthy cluster several times, and finally makes its leader fail."""

    def run(self, has_recovered: Callable[[], bool]) -> None:
        cluster, tolerance = self._cluster, self._cluster.parameters.pause_tolerance
        random = cluster.world.stream("pauses")
        term = self._settle(has_recovered)
        for _ in range(_PAUSES):
            members = [each for each in cluster.participants() if random.random() < 0.6]
            seconds = random.uniform(0.0, _LONGEST_SHARE * tolerance)
            for member in members:
                _pause(member)
            self._run_until(lambda: False, seconds)
            for member in members:
                member.resume()
            self._run_until(lambda: False, self._timeout)
            self._demand(has_recovered, lambda: "the cluster has not recovered from a pause")
            if self._term() != term:
                names = ", ".join(each.name for each in members)
                self._fail(f"a pause of {names} for {seconds:.2f} s caused an election")
        if (leader := cluster.leader()) is not None:
            self._check_failure(leader, is_cut_off=random.random() < 0.5)
        self._demand(has_recovered, lambda: "the cluster has not recovered from the failure of its leader")

    def _check_failure(self, leader: SimMember, *, is_cut_off: bool) -> None:
        cluster = self._cluster
        others = [each for each in cluster.participants() if each is not leader]
        cores = [each.runtime.raft for each in others if each.runtime is not None]
        voters = [raft for raft in cores if raft.may_stand()]
        links = [(each.host.name, leader.host.name) for each in others] if is_cut_off else []
        seconds = _NOTICE_TIMEOUTS * self._timeout + (0 if is_cut_off else cluster.parameters.pause_tolerance)
        _pause(leader)
        for link in links:
            cluster.network.cut(*link)
        if not self._run_until(lambda: all(raft.leader_id != leader.id for raft in voters), seconds):
            fault = "is cut off" if is_cut_off else "hangs"
            self._fail(f"the leader {leader.name} {fault}, but still has followers after {seconds:.2f} s")
        for link in links:
            cluster.network.repair(*link)
        leader.resume()
        self._run_until(lambda: False, self._timeout)


def _pause(member: SimMember) -> None:
    if member.host.process is not None:
        member.host.process.pause()
