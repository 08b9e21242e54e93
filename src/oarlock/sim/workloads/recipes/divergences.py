"""Damages the state of one member after another, while remote clients hold locks, and awaits each repair.

The usual clients, faults and checks continue meanwhile. In addition, one client holds a lock from before the
first divergence until after the last repair, and a rival keeps asking the members for that lock.
"""

import asyncio
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress

from oarlock.errors import RequestError
from oarlock.library.versions.code_rules import is_quorum
from oarlock.raft.progress import ProgressState
from oarlock.sim.checks.history import Recorder
from oarlock.sim.engine.member import SimMember
from oarlock.sim.plan import Divergence
from oarlock.sim.workloads.recipes.diverging_member import DivergingMember
from oarlock.sim.workloads.recipes.workload import RecipesWorkload
from oarlock.sim.workloads.workload import Client

_LOCK = "kept"
_TTL = 3600.0
_POLL_SECONDS = 0.05
_RIVAL_SECONDS = 0.2
_NOTICE_SECONDS = 12.0
"""How long a member of a healthy cluster may take to notice that it has diverged."""
_REPLACEMENT_SECONDS = 10.0
"""How long a damaged leader waits for the replacement of another member, which has lost its data.

The replacement may need a snapshot from the leader, but the simulator keeps a damaged state out of snapshots.
A halted leader writes no snapshot either, so a voter that needs one cannot complete the quorum.
"""


class Divergences:
    """Carries out the divergences of a plan.

    Args:
        client: The client that holds the lock. No divergence begins once it is stopping.
    """

    def __init__(self, workload: RecipesWorkload, client: Client) -> None:
        self._workload = workload
        self._client = client
        self._cluster = client.cluster
        self._is_over = False

    async def run(self, divergences: Sequence[Divergence]) -> None:
        handle, operations = self._workload.connect(self._client)
        async with AsyncExitStack() as held:
            while True:
                with suppress(RequestError):
                    await held.enter_async_context(operations.lock("lock", _LOCK, _TTL, None))
                    break
                await self._client.think()
            await asyncio.gather(self._inject_all(divergences), self._compete())
        await handle.close()

    async def _compete(self) -> None:
        rival = Client(self._cluster, Recorder(), self._client.number + 1)
        handle, operations = self._workload.connect(rival)
        while not self._is_over:
            with suppress(RequestError):
                async with operations.lock("lock", _LOCK, _RIVAL_SECONDS, 0.0):
                    raise AssertionError(f"the lock {_LOCK!r} has two holders")
            await asyncio.sleep(_RIVAL_SECONDS)
        await handle.close()

    async def _inject_all(self, divergences: Sequence[Divergence]) -> None:
        waiting = list(divergences)
        while not self._client.stopping:
            await asyncio.sleep(_POLL_SECONDS)
            if waiting and waiting[0].at <= self._client.now and (member := self._victim(waiting[0])):
                self._workload.diverge(member, waiting.pop(0).kind)
                await self._await_repair(member, process := self._workload.processes[member.name])
                if process.exposure:
                    raise AssertionError(
                        f"{member.name} knows of its divergence, but still {process.exposure}"
                    )
        self._is_over = True

    def _victim(self, divergence: Divergence) -> SimMember | None:
        """Choose a member in the wanted role that serves requests, and has granted a lock."""
        if any(each.lost for each in self._cluster.members.values()):
            return None  # With two faulty members, no quorum may be left to notice the damage.
        leader = self._cluster.leader()
        candidates = [
            member
            for member in self._cluster.participants()
            if (member is leader) == divergence.on_leader
            and (process := self._workload.processes[member.name]).runtime is member.runtime
            and process.adapter.extensions.locks.last_token
            and not process.is_halted
            and self._can_be_outvoted(member)
        ]
        return self._client.random.choice(candidates) if candidates else None

    def _can_be_outvoted(self, member: SimMember) -> bool:
        configuration = self._cluster.configuration()
        if configuration is None or member.id not in configuration.ids:
            return False
        return is_quorum(configuration, (each for each in configuration.ids if each != member.id))

    def _blocks_replacement(self, member: SimMember, process: DivergingMember) -> bool:
        """Whether this damaged member is a leader that may hold up the replacement of a lost member."""
        needs_replacement = any(each.lost for each in self._cluster.members.values())
        if not needs_replacement or member is not self._cluster.leader():
            return False
        if process.is_halted:
            # While a voter can repair this member, a restart would hide a repair that is stuck.
            return self._all_voters_wait_for(member)
        return True

    def _all_voters_wait_for(self, leader: SimMember) -> bool:
        """Whether all running voters but the leader need a snapshot that nobody offers."""
        if leader.runtime is None:
            return False
        raft, running = leader.runtime.raft, {each.id for each in self._cluster.running()}
        waiting = [
            progress.state is ProgressState.SNAPSHOT and progress.snapshot_transfer.offered is None
            for peer, progress in raft.progress.items()
            if peer in running and raft.configuration.is_voter(peer)
        ]
        return bool(waiting) and all(waiting)

    async def _await_repair(self, member: SimMember, process: DivergingMember) -> None:
        """Wait until a snapshot or a restart has replaced the damaged state."""
        unnoticed = waited = 0.0
        while process.divergence is not None and process.runtime is member.runtime:
            waited = waited + _POLL_SECONDS if self._blocks_replacement(member, process) else 0.0
            if not self._can_be_outvoted(member) or waited > _REPLACEMENT_SECONDS:
                member.log("admin", "is restarted, because no majority is left to repair it")
                member.kill()
                member.start()
            unnoticed += _POLL_SECONDS * (self._client.stopping and not process.is_halted)
            if unnoticed > _NOTICE_SECONDS:
                raise AssertionError(f"{member.name} does not notice its divergence: {process.divergence}")
            await asyncio.sleep(_POLL_SECONDS)
