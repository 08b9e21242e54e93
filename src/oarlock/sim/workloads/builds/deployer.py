"""`Deployer`: restarts the members with other builds, at first recklessly, and then as the guide says.

While faults are injected, it kills or stops members at random moments, without a look at their health.
Afterwards, it gives all members one build that works, and waits for the health of each. At any time, it
runs a build once more if the status asks for that. It never accepts a new outcome, so no answer may change.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING

from oarlock.machine.built_in.tenure import Build
from oarlock.monitoring.health import problem_of
from oarlock.sim.engine.cluster import Cluster
from oarlock.sim.engine.member import SimMember

if TYPE_CHECKING:
    from oarlock.sim.workloads.builds.members import BuildMember

_TICK_SECONDS = 0.1
_RESCUE_SECONDS = 1.0
"""How long a build has to be needed before it is run once more."""
_HEALTH_SECONDS = 3.0
"""How long to wait for a member's health. While no build has a majority, only the next restart helps."""
_NEW_TARGET_SHARE = 0.2
_ROLLBACK_SHARE = 0.25


class Deployer:
    """The deployments of one run.

    Args:
        processes: The latest process of each host.
        corrected: Returns a build that works with the state, preferably the given one.
        only_forward: Whether the run ends with the last build, and only its canaries are rolled back.

    Attributes:
        builds: Those from which the reckless deployments choose. The cluster starts with the first.
        two_at_most: Whether a third build also replaces one of the two that the hosts have.
        blackout_share: The probability that all hosts lose power once, and return with the next build.
        is_done: Whether all members are healthy, and have the final build.
        identities: The builds that have run, by what the log calls them.
        rescues: How often a build had to run once more.
    """

    def __init__(
        self,
        builds: Sequence[str],
        processes: Mapping[str, BuildMember],
        corrected: Callable[[str], str],
        *,
        only_forward: bool,
    ) -> None:
        self.builds, self._processes, self._only_forward = builds, processes, only_forward
        self._corrected = corrected
        self.identities: dict[Build, str] = {}
        self._assigned: dict[str, str] = {}
        self._target = ""
        self.two_at_most = self._has_begun = self._is_suspended = self.is_done = False
        self._stopping: dict[SimMember, int] = {}
        """The members that are being stopped cleanly, with the number of that process."""
        self._unneeded_at = self._restarted_at = 0.0
        self._latest: SimMember | None = None
        self.rescues = 0
        self.blackout_share = 0.0

    def build_for(self, host: str) -> str:
        """Return the build of a host's next process."""
        return self._assigned.setdefault(host, self._target or self.builds[0])

    def begin(self, cluster: Cluster) -> None:
        """Schedule the deployments. Idempotent."""
        if self._has_begun:
            return
        self._has_begun, self._cluster, self._random = True, cluster, cluster.world.stream("builds")
        self._assigned = dict.fromkeys(cluster.members, self.builds[0])
        self._target = self.builds[-1] if self._only_forward else self._random.choice(self.builds[1:])
        seconds, self._kill_share = cluster.parameters.safety_seconds, self._random.choice((0.0, 0.5, 1.0))
        for _ in range(round(seconds * self._random.choice((0.5, 1.0, 2.0)))):
            cluster.world.at(self._random.uniform(0.15, 0.95) * seconds, self._step)
        chance = cluster.world.stream("blackouts")
        if chance.random() < self.blackout_share:
            cluster.world.at(chance.uniform(0.3, 0.95) * seconds, self._black_out)
        cluster.world.after(_TICK_SECONDS, self._tick)

    @contextmanager
    def suspended(self) -> Iterator[None]:
        """Let a block deploy another build, which is rolled back afterwards."""
        self._is_suspended, self.is_done = True, False
        yield
        self._is_suspended, self._latest = False, None

    def _step(self) -> None:
        members = [each for each in self._cluster.members.values() if not each.removed]
        deployed = [each for each in members if self.build_for(each.name) == self._target]
        if not self._only_forward and (deployed == members or self._random.random() < _NEW_TARGET_SHARE):
            self._target = self._random.choice(self.builds)
        build = self._target
        if len(deployed) == 1 < len(members) and self._random.random() < _ROLLBACK_SHARE:
            build = self.builds[0]
        if others := [each for each in members if self.build_for(each.name) != build]:
            self.deploy(self._random.choice(others), build, kill=self._random.random() < self._kill_share)

    def _black_out(self) -> None:
        members = [each for each in self._cluster.members.values() if not each.removed]
        for member in members:
            if member.alive:
                member.kill(power=True)
                self._stopping[member] = member.starts
        for member in members:
            self.deploy(member, self._target, kill=True)

    def _tick(self) -> None:
        world = self._cluster.world
        world.after(_TICK_SECONDS, self._tick)
        for member, starts in [*self._stopping.items()]:
            if not member.alive or member.starts != starts:
                del self._stopping[member]
                member.start()
            elif member.runtime is None and member.wanted:
                member.stop()  # It has lost the runtime in which it was waiting for the others.
        if self._is_suspended:
            return
        if not self._rescue() and not self._stopping and world.now > self._cluster.parameters.safety_seconds:
            self._finish()

    def _rescue(self) -> bool:
        """Run a build once more if the leader has asked for it long enough. Return whether it asks."""
        leader, now = self._cluster.leader(), self._cluster.world.now
        status = leader.status() if leader and leader.runtime and leader.runtime.stands_by else None
        needed = status and status.machine and status.machine.build and status.machine.build.needed
        if not needed:
            self._unneeded_at = now
        elif now > self._unneeded_at + _RESCUE_SECONDS:
            self._unneeded_at = now
            self.rescues += 1
            self.deploy(self._random.choice(self._cluster.running()), self._edit_of(needed), kill=True)
        return bool(needed)

    def _edit_of(self, name: str) -> str:
        """Return the build that has a name, and the source files that the members wait for."""
        for process in sorted(self._processes.values(), key=lambda each: -each.applied_index):
            if process.tracker.awaits.build == name:
                return self.identities[Build(name, process.tracker.awaits.sources)]
        return name

    def _finish(self) -> None:
        self._target = self._corrected(self._target)
        # There may be no leader, because most members have a build that refuses to start.
        configuration = self._cluster.configuration()
        members = [
            each
            for each in self._cluster.members.values()
            if (each.id in configuration.ids if configuration else not each.removed)
        ]
        late = [each for each in members if self.build_for(each.name) != self._target]
        self.is_done = not late and (self.is_done or not any(map(health_problem, members)))
        has_waited = self._cluster.world.now > self._restarted_at + _HEALTH_SECONDS
        if late and (has_waited or self._latest is None or not health_problem(self._latest)):
            self.deploy(late[0], self._target, kill=False)

    def restart(self, member: SimMember) -> None:
        """Replace a process that has refused to start, as a supervisor does."""
        if member.alive:
            member.kill()
            self._stopping[member] = member.starts

    def deploy(self, member: SimMember, build: str, *, kill: bool) -> None:
        """Restart a member with a build. One that is down gets it when its fault ends."""
        self._restart_with(member, build, kill=kill)
        self._latest, self._restarted_at = member, member.world.now
        if self.two_at_most:
            self._withdraw_all_but_two(build)

    def _withdraw_all_but_two(self, newest: str) -> None:
        """Replace the rarer builds with the newest one, before a process with that one starts."""
        members = self._cluster.members.values()
        running = {each: self._processes[each.name].build for each in members if each.name in self._processes}
        running = {each: build for each, build in running.items() if each.alive}
        present = Counter([*(self.build_for(each.name) for each in members), *running.values()])
        withdrawn = [build for build, _ in present.most_common() if build != newest][1:]
        for member in members:
            if self.build_for(member.name) in withdrawn:
                self._restart_with(member, newest, kill=True)
            elif running.get(member) in withdrawn:
                self.restart(member)

    def _restart_with(self, member: SimMember, build: str, *, kill: bool) -> None:
        self._assigned[member.name] = build
        member.log("admin", f"gets the build {build}")
        if (loop := member.host.process) is None or not member.alive:
            return
        process = self._processes.get(member.name)
        if kill or process is None or member.runtime is None or process.runtime is not member.runtime:
            member.kill()
        elif member not in self._stopping:
            loop.enter(lambda: member.spawn(_stop_cleanly(member, process)))
        self._stopping[member] = member.starts


async def _stop_cleanly(member: SimMember, process: BuildMember) -> None:
    await process.components.builds.before_stop()
    member.world.soon(member.stop)


def health_problem(member: SimMember) -> str:
    """Return why a member is not healthy, or ""."""
    status = member.status() if member.runtime is not None else None
    return "it is down" if status is None else problem_of(status) or ""
