"""Checks that a command which takes several election timeouts to cross a link causes no election.

This is part of the liveness phase. The links are narrowed, and a random member proposes a large command. The
leader has to stay, and every member has to serve a linearizable read while the command is on its way. In some
runs, all messages that overtake the command are lost instead, so that only its bytes are a sign of life.
"""

from collections.abc import Callable

from oarlock.sim.checks.healthy_cluster import HealthyClusterCheck
from oarlock.sim.engine.faults import LARGE_BYTES, propose_on
from oarlock.sim.engine.member import SimMember
from oarlock.sim.engine.transport import OVERTAKING_PORT

_READ_TIMEOUTS = 3
"""Election timeouts in which a read must complete. One of them may pass before its request is repeated."""


class LargeCommandCheck(HealthyClusterCheck):
    """Sends one large command through a healthy cluster with narrow links."""

    def run(self, command: bytes, has_recovered: Callable[[], bool]) -> None:
        cluster, network = self._cluster, self._cluster.network
        term = self._settle(has_recovered)
        random = cluster.world.stream("large command")
        proposer, is_starved = random.choice(cluster.participants()), random.random() < 0.3
        timeouts = cluster.parameters.large_command_timeouts
        network.narrow(LARGE_BYTES / (timeouts * self._timeout), [OVERTAKING_PORT] if is_starved else [])
        errors: list[BaseException | None] = []
        propose_on(proposer, command, errors.append, timeout=10 * timeouts * self._timeout)
        if not is_starved and timeouts > _READ_TIMEOUTS:
            self._check_reads()
        self._demand(lambda: bool(errors), lambda: "a large command has no result")
        self._demand(has_recovered, lambda: "a large command has not reached all members")
        if self._term() != term:
            self._fail(f"a large command from {proposer.name} caused an election on a slow link")
        elif errors[0] is not None:
            self._fail(f"a large command from {proposer.name} failed on a slow link: {errors[0]}")
        network.narrow(0.0)

    def _check_reads(self) -> None:
        waiting = {member.name: member for member in self._cluster.participants()}

        def read(member: SimMember) -> None:
            def on_ready(error: BaseException | None) -> None:
                if error is None:
                    del waiting[member.name]

            if member.runtime is not None:
                member.runtime.read_barrier(on_ready, _READ_TIMEOUTS * self._timeout)

        for member in list(waiting.values()):
            if member.host.process is not None:
                member.host.process.enter(read, member)
        if not self._run_until(lambda: not waiting, _READ_TIMEOUTS * self._timeout):
            self._fail(f"reads on {', '.join(waiting)} wait behind a large command on a slow link")
