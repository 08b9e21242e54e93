"""The simulated orchestrator, which deploys a fleet, and expects it to become healthy without an operator.

It takes the faults of a plan in order. Those of `oarlock.sim.engine.faults`, and `move`, overlap freely. The
other operations discard data, so they wait until the earlier faults have ended and all members are healthy,
and they postpone the later faults. A target such as `n2` means the second container that exists at that time.

==============  =================================================================================
bad_release     the first program exits as soon as its member has started, and is then corrected
crash_founding  the targets crash at a random moment of the bootstrap, and may move or lose their volumes
move            the targets are killed, and restart at other addresses within `seconds`
blue_green      new containers replace all old ones, which stop cleanly while new ones may pause or be cut off
scale           containers are added, or stop cleanly
full_stop       all containers stop cleanly, which has to be quick, and restart at other addresses
lose_two        two voters of five or more members are killed for good, ten seconds apart
replace         the first target's host dies, and a container with a new name replaces it
wipe            the first target restarts with an empty volume
former_volume   the same, but it then restarts with its former volume, at another address
retire          the first target leaves; or it is removed, restarts, and has to stay out
==============  =================================================================================
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import cast

from oarlock.errors import OarlockError
from oarlock.raft import Configuration
from oarlock.raft.quorum import majority
from oarlock.raft.types import Change
from oarlock.runtime.leaving import leave
from oarlock.runtime.runtime import Runtime
from oarlock.sim.engine.event_log import NOBODY
from oarlock.sim.engine.faults import START_OPERATIONS, Faults
from oarlock.sim.engine.fleet import Container, Fleet
from oarlock.sim.engine.loop import ProcessLoop
from oarlock.sim.plan import BOOTSTRAP_FAULTS, LEADER, Fault

PATIENCE_SECONDS = 150.0
GRACE_SECONDS = 30.0
"""How long a container may take to stop, as in Kubernetes."""
_FULL_STOP_SECONDS = 8.0
_BUSY_SECONDS = 4.0
_BETWEEN_DEATHS_SECONDS = 10.0
_POLL_SECONDS = 0.5


class Orchestrator:
    """Carries out the faults of a plan with the workload `fleet`.

    Args:
        fail: ends the simulation with this text.
        run_until: runs the simulation until a condition holds or some seconds pass, and returns which it was.
    """

    def __init__(
        self,
        fleet: Fleet,
        faults: Faults,
        fail: Callable[[str], None],
        run_until: Callable[[Callable[[], bool], float], bool],
    ) -> None:
        self._fleet = fleet
        self._world = fleet.world
        self._faults = faults
        self._fail = fail
        self._run_until = run_until
        self._random = fleet.world.stream("orchestrator")
        self._calm_at = 0.0
        """When all faults so far have ended."""
        self._latest = "the bootstrap"
        self._operations: dict[str, Callable[[Container], None]] = {
            "blue_green": lambda target: self._blue_green(),
            "scale": lambda target: self._scale(),
            "full_stop": lambda target: self._full_stop(),
            "lose_two": lambda target: self._lose_two(),
            "replace": self._replace,
            "wipe": self._wipe,
            "former_volume": self._former_volume,
            "retire": self._retire,
        }

    def run(self, faults: Sequence[Fault]) -> None:
        """Found the cluster, carry out the faults, and wait until the cluster has healed."""
        self._bootstrap(next((each for each in faults if each.kind in BOOTSTRAP_FAULTS), None))
        previous = 0.0
        for fault in faults:
            if fault.kind not in BOOTSTRAP_FAULTS:
                self.wait(fault.at - previous)
                self._carry_out(fault)
                previous = fault.at
        self.settle()

    def _carry_out(self, fault: Fault) -> None:
        if fault.kind in self._operations:
            self._until_healthy()
            self._announce(fault)
            self._operations[fault.kind](self._targets(fault)[0])
            if fault.kind != "replace":
                self._until_healthy()
            return
        self._calm_at = max(self._calm_at, self._world.now + fault.seconds)
        if fault.kind == "move":
            self._announce(fault)
            self._restart(self._targets(fault), fault.seconds, moves=True)
        else:
            self._faults.inject(fault, [*self._targets(fault)])

    def _announce(self, fault: Fault) -> None:
        self._world.note(NOBODY, "fault", f"{fault.kind}, {fault.amount:.3f}")
        self._latest = fault.kind
        # The choices of an operation stay the same when the shrinker removes another one.
        self._random = self._world.stream(f"orchestrator/{fault.amount}")

    def _targets(self, fault: Fault) -> list[Container]:
        containers = self._fleet.containers
        found = [each for each in containers if LEADER in fault.targets and each is self._fleet.leader()]
        found += [each for place, each in enumerate(containers, 1) if f"n{place}" in fault.targets]
        return list(dict.fromkeys(found)) or containers[-1:]

    # ---- Bootstrap

    def _bootstrap(self, fault: Fault | None) -> None:
        containers, spread = self._fleet.containers, self._random.choice((0.0, 0.3, 5.0))
        for container in containers:
            self._world.after(self._random.uniform(0.0, spread), container.start)
        if fault is not None:
            self._announce(fault)
            if fault.kind == "bad_release":
                self._bad_release()
            else:
                self._crash_bootstrap(fault)
        self.until(lambda: containers[0].problem() if all(each.problem() for each in containers) else "")

    def _bad_release(self) -> None:
        containers = self._fleet.containers
        for container in containers:
            container.has_bug = True
        self._run_until(lambda: not all(each.wanted for each in containers), PATIENCE_SECONDS)
        self.wait(self._random.uniform(0.0, 3.0))
        for container in containers:
            container.has_bug = False
        self._restart(containers, 1.0, moves=self._random.random() < 0.5)

    def _crash_bootstrap(self, fault: Fault) -> None:
        fleet, random = self._fleet, self._random
        if random.random() < 0.3 and fleet.has_disks:
            for container in self._targets(fault):
                container.start(fuse=random.randrange(2 * START_OPERATIONS))
        self._run_until(lambda: bool(fleet.cluster_ids), PATIENCE_SECONDS)
        seconds = 2.0 ** random.uniform(-10.0, 1.5)
        loses_volumes = not fleet.has_disks or random.random() < 0.3
        # From the first vote on, the loss of several volumes may be the loss of a majority.
        self._run_until(lambda: loses_volumes and self._has_campaigned(), seconds)
        targets = self._targets(fault)
        if loses_volumes:
            for container in targets:
                container.kill()
                container.lose_data()
        self._restart(targets, fault.seconds, moves=random.random() < 0.5)

    def _has_campaigned(self) -> bool:
        instances = [each.node.instance for each in self._fleet.containers if each.node]
        return any(each and hasattr(each, "joins") and each.runtime.term > 1 for each in instances)

    # ---- Operations

    def _blue_green(self) -> None:
        old = list(self._fleet.containers)
        new = self._add(self._fleet.parameters.bootstrap_expect + self._random.randint(0, 1))
        if self._random.random() < 0.7:
            self._faults.inject(Fault(0.0, "pause", seconds=_BUSY_SECONDS), [self._random.choice(new)])
        elif self._random.random() < 0.7:
            self._faults.inject(Fault(0.0, "isolate", seconds=2 * _BUSY_SECONDS), [*new])
            self.wait(_BUSY_SECONDS)
        self._drain(old)

    def _scale(self) -> None:
        containers = self._fleet.containers
        spare = len(containers) - self._fleet.parameters.bootstrap_expect
        if spare:
            self._drain(self._random.sample(containers, spare))
        else:
            self._add(self._random.randint(1, 3))

    def _full_stop(self) -> None:
        containers = self._fleet.containers
        # Until their eviction, enough vanished members look like a new deployment that is only cut off.
        vanished = len(cast(Configuration, self._fleet.configuration()).ids) - len(containers)
        may_wait = vanished >= majority(self._fleet.parameters.bootstrap_expect)
        seconds = GRACE_SECONDS if may_wait else _FULL_STOP_SECONDS
        for container in containers:
            self._world.after(self._random.uniform(0.0, 0.1), container.stop)
        if not self._run_until(lambda: not any(each.alive for each in containers), seconds):
            self._fail(f"progress: a full stop takes more than {seconds:g} s")
        self._restart(containers, 1.0, moves=True)

    def _lose_two(self) -> None:
        fleet = self._fleet
        self._add(fleet.parameters.bootstrap_expect + 2 - len(fleet.containers))
        voters = cast(Configuration, fleet.configuration()).voters
        for container in self._random.sample([each for each in fleet.containers if each.id in voters], 2):
            fleet.delete(container)
            self.wait(_BETWEEN_DEATHS_SECONDS)
        if len(voters) > fleet.parameters.bootstrap_expect:
            self.settle()  # There may have been no learners, so the dead count until they are evicted.

    def _replace(self, container: Container) -> None:
        self._fleet.delete(container, power=True)
        self._fleet.create().start()

    def _wipe(self, container: Container) -> None:
        container.kill()
        container.lose_data()
        self._restart([container], 0.0, moves=self._random.random() < 0.5)

    def _former_volume(self, container: Container) -> None:
        container.kill()
        former_id, volume = container.id, container.disk.files.copy()
        self._wipe(container)
        self._run_until(lambda: container.id not in (0, former_id), PATIENCE_SECONDS)
        self.wait(self._random.choice((0.0, 3.0)))
        container.kill()
        container.mount(volume, former_id)
        self._restart([container], 0.0, moves=True)

    def _retire(self, container: Container) -> None:
        (new,) = self._add(1)
        self.settle()
        runtime, member_id = cast(Runtime, container.runtime), container.id

        async def configuration() -> Configuration:
            return runtime.committed_configuration

        if self._random.random() < 0.5 or not self._fleet.has_disks:
            self._request(container, partial(leave, runtime.status, configuration, runtime.change_membership))
        else:
            container.kill()
            self._request(
                new, partial(cast(Runtime, new.runtime).change_membership, Change(remove=(member_id,)))
            )
            self._restart([container], 0.0, moves=True)
            self.wait(15.0)
            members = cast(Configuration, self._fleet.configuration()).members
            if any(each.name == container.name for each in members):
                self._fail(f"membership: {container.name} was removed, and has returned")
        self._fleet.delete(container)

    # ---- Steps of operations

    def _add(self, count: int) -> list[Container]:
        new = [self._fleet.create() for _ in range(count)]
        for container in new:
            container.start()
        self._until_healthy()
        return new

    def _drain(self, containers: list[Container]) -> None:
        """Stop containers cleanly, at once or in turn, and delete them."""
        gap = self._random.choice((0.0, 0.0, 0.02, 1.0))
        for container in self._random.sample(containers, len(containers)):
            container.stop()
            self.wait(self._random.uniform(0.0, gap))
        self._run_until(lambda: not any(each.alive for each in containers), GRACE_SECONDS)
        for container in containers:
            self._fleet.delete(container, power=True)

    def _restart(self, containers: list[Container], seconds: float, *, moves: bool) -> None:
        for container in containers:
            container.kill(power=self._random.random() < 0.3)
        if moves:
            self._fleet.place(containers)
        for container in containers:
            self._world.after(self._random.uniform(0.0, seconds), container.start)

    def _request(self, container: Container, change: Callable[[float], Awaitable[object]]) -> None:
        """Make a membership change in a container's process, and wait until it has succeeded."""
        process, problem = cast(ProcessLoop, container.host.process), "a change has not ended"

        async def request() -> None:
            nonlocal problem
            try:
                await change(GRACE_SECONDS)
                problem = ""
            except OarlockError as error:
                problem = f"a change has failed: {error}"

        process.enter(lambda: process.create_task(request()))
        self.until(lambda: "" if container.removed else problem)

    # ---- Waiting

    def wait(self, seconds: float) -> None:
        self._run_until(lambda: False, max(seconds, 0.0))

    def until(self, problem: Callable[[], str]) -> None:
        """Wait until `problem` returns "", or fail with its text."""
        deadline = self._world.now + PATIENCE_SECONDS
        while why := problem():
            if self._world.now > deadline:
                self._fail(f"progress: after {self._latest}, {why}")
            self.wait(_POLL_SECONDS)

    def _until_healthy(self) -> None:
        fleet = self._fleet
        self.wait(self._calm_at - self._world.now)
        for container in fleet.containers:
            container.disk.heal()
        # A member notices only after some election timeouts that it has lost its leader.
        self.wait(3 * fleet.parameters.election_timeout)

        def problem() -> str:
            for container in fleet.containers:
                container.start()  # A clean stop may have outlasted its fault.
            return fleet.health_problem()

        self.until(problem)

    def settle(self) -> None:
        """Wait until the cluster has also recorded all moves, and evicted all members that are gone."""
        self._until_healthy()
        self.until(lambda: self._fleet.membership_problem() or self._fleet.health_problem())
