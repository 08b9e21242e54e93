"""The `edits` workload: the ledger of the `builds` workload, whose members get no ``build=``.

If no majority shares an automatic build, all members execute, and only equal logic keeps their answers right.
So a run either has edits that change the fee, of which the hosts have at most two at a time, or any mixture
of harmless edits. In either kind, a value that differs between hosts can give each one a build of its own.

In some runs, all hosts lose power at once, and return with an edit.
"""

from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from oarlock.library.builds.identity import default_build
from oarlock.machine.adapter import MachineAdapter
from oarlock.sim.engine.member import SimMember
from oarlock.sim.engine.world import World
from oarlock.sim.workloads.builds.members import BuildMember
from oarlock.sim.workloads.builds.records import Records
from oarlock.sim.workloads.builds.tills import HARMLESS, ON_HOSTS, TILLS
from oarlock.sim.workloads.builds.workload import BuildsWorkload
from oarlock.sim.workloads.workload import Client

_HARMLESS_SHARE = _ON_HOSTS_SHARE = 0.3
_BLACKOUT_SHARE = 0.5


class EditsWorkload(BuildsWorkload):
    """Implements `oarlock.sim.workloads.workload.Workload`.

    Args:
        builds: The edits to deploy, of which the cluster starts with the first. By default, the seed decides.
    """

    def __init__(self, builds: list[str] | None = None) -> None:
        super().__init__(TILLS | HARMLESS | ON_HOSTS)
        self._wanted = builds
        self._records = defaultdict[str, Records](Records)
        self.deployer.blackout_share = _BLACKOUT_SHARE
        self._migrates = True

    @contextmanager
    def environment(self, world: World, directory: Path) -> Iterator[None]:
        random = world.stream("edits")
        harmless = random.sample([*HARMLESS], len(HARMLESS))
        is_harmless, differs_by_host = random.random() < _HARMLESS_SHARE, random.random() < _ON_HOSTS_SHARE
        edits = random.sample([*ON_HOSTS], len(ON_HOSTS)) if differs_by_host else [*TILLS]
        builds = self._wanted or (harmless if is_harmless else edits)
        is_harmless = HARMLESS.keys() >= {*builds}
        self._migrates = not is_harmless and TILLS.keys() >= {*builds}
        self.deployer.builds, self.deployer.two_at_most = builds, not is_harmless
        yield

    def name_of(self, build: str, adapter: MachineAdapter) -> str:
        return default_build(adapter)

    def member_started(self, member: SimMember) -> None:
        records = self._records[member.name]
        if records.note_start(member):
            self.build_counts["starts with lost records"] += 1
        self.processes[member.name].components.machine.recorded_until = records.until
        super().member_started(member)

    def corrected(self, build: str) -> str:
        return super().corrected(build) if self._migrates else build

    def are_alike(self, one: str, other: str) -> bool:
        return self.tills[one].FEE == self.tills[other].FEE

    def applied(self, process: BuildMember) -> None:
        self._records[process.host].note_applied(process.applied_index)
        if (tenure := process.tracker.tenure).number > self.tenures and not tenure.build:
            self.build_counts["tenures in which all execute"] += 1
        elif tenure.number > self.tenures and tenure.basis:
            self.build_counts["tenures by source files"] += 1
        super().applied(process)

    async def final(self, client: Client) -> None:
        if self._migrates:
            await super().final(client)
        else:
            await self.read_everywhere(client)
        client.begin_stage()
        await self._lose_a_host(client)

    async def _lose_a_host(self, client: Client) -> None:
        """Kill a voter of the healthy cluster. The others have to go on, without a rescue."""
        configuration, members = client.cluster.configuration(), client.cluster.participants()
        voters = [each for each in members if configuration and configuration.is_voter(each.id)]
        if len(voters) < 3:
            return
        lost, survivor = client.random.sample(voters, 2)
        with self.deployer.suspended():
            client.cluster.world.soon(lost.kill)
            while lost.alive:
                await client.think()
            await self.pay_at(client, survivor.name)
            client.cluster.world.soon(lost.start)
        self.build_counts["lost hosts"] += 1
        await self.read_everywhere(client)
