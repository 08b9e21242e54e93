"""Carries out an operator's procedures at the end of a run, while the same client objects stay in use.

A restore loses acknowledged writes, so the history is no longer linearizable. Instead:

- fencing tokens never fall, and no lock has too many holders;
- the books of `transfers` still balance;
- after each procedure, every client completes every kind of operation;
- a consumer continues, is told of missed messages, and never sees a job's ID again;
- a lock with a long TTL survives a rolling restart, but is lost and free again after a restore or recovery;
- a rolling restart of an idle cluster neither sets the cluster clock back nor makes it run fast.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Coroutine, Sequence
from contextlib import closing, suppress
from functools import partial
from typing import Any, cast

from oarlock.errors import LockLost, RequestError
from oarlock.library.recipes.lease import Lease
from oarlock.machine import Machine
from oarlock.node.restore import TERM
from oarlock.node.source import write_source
from oarlock.raft.types import Snapshot
from oarlock.runtime.runtime import Runtime
from oarlock.sim.accidents import Accidents, _configuration
from oarlock.sim.checks.history import Recorder
from oarlock.sim.checks.machines import unequal
from oarlock.sim.engine.context import CLUSTER_ID
from oarlock.sim.engine.member import SimMember
from oarlock.sim.plan import Procedure
from oarlock.sim.workloads.recipes.history import fencing_problems
from oarlock.sim.workloads.recipes.workload import RecipesWorkload
from oarlock.sim.workloads.workload import Client

_KINDS = ("add", "lock", "battery", "semaphore", "put", "take", "read")
_CLIENTS = 2
_LONG_TTL = 3600.0
_IDLE_TIMEOUTS = 5
"""For how many election timeouts the cluster is idle before a rolling restart."""
_SLACK_TIMEOUTS = 2
"""A leader's clock runs until it notices that it has no quorum, so its successor may be this far back."""


class Procedures(Accidents):
    """Has one method for each procedure in `oarlock.sim.plan.PROCEDURES`."""

    def carry_out(
        self,
        procedures: Sequence[Procedure],
        workload: RecipesWorkload,
        spawn: Callable[[Coroutine[Any, Any, None]], None],
    ) -> None:
        """Take a backup, and carry out the procedures. `spawn` runs a task in the clients' process."""
        self._workload, self._serving = workload, self._members
        self._idle = self._over = False
        self._rounds = Counter[int]()
        """How often each client has completed all kinds of operations."""
        self._held: dict[str, Lease] = {}
        self._lock_name = "long"
        for member in self._cluster.members.values():
            if member not in self._members:
                member.kill()
        self._checker.take_over(self._members)
        for number in range(_CLIENTS):
            spawn(self._work(self._client(number)))
        spawn(self._hold_locks(self._client(_CLIENTS)))
        self._check_clients("the faults")
        self._back_up()
        self._check_clients("the backup")
        for procedure in procedures:
            getattr(self, procedure)()
            self._check_clients(procedure)
        self._over = True

    # ---- Procedures

    def rolling_stop(self) -> None:
        self._roll(SimMember.stop)

    def rolling_kill(self) -> None:
        self._roll(SimMember.kill)

    def restore_all(self) -> None:
        """Restore the backup on all machines. A second restore uses the same backup."""
        saved, members = self._saved, self._members
        snapshot = Snapshot(saved.index, TERM, _configuration(members), saved.index, saved.time)
        if self._held != self._held_in_backup:  # nobody would release the backup's locks
            self._lock_name = "not in the backup"
        self._stop(members, "are restored from the backup")
        for member in members:
            files = self._restored(member, snapshot, self._backup)
            write_source(files, member.directory, CLUSTER_ID + 1, saved.configuration.history)
            member.disk.replace(files)
        self._continue_with(members)

    def force_new_cluster(self) -> None:
        """Recover from one voter, which lacks the latest entries if the others could commit without it."""
        if len(self._serving) == 1:  # the flag would have no effect
            return
        voters = self._serving_voters()
        survivor = self._rng.choice(voters)
        self._stop([survivor], "falls behind")
        if len(voters) > 2:
            self._check_clients("the loss of one member")
        self._stop(self._serving, f"stop, and {survivor.name} gets --force-new-cluster")
        survivor.force_flag = True
        self._continue_with([survivor])
        survivor.force_flag = False

    def _back_up(self) -> None:
        self._settle()
        self._held_in_backup = dict(self._held)
        source = self._rng.choice(self._members)
        self._saved = cast(Runtime, source.runtime).describe_applied()
        with closing(cast(Machine, source.machine).capture()) as capture:
            self._backup = list(capture.chunks())

    def _continue_with(self, members: list[SimMember]) -> None:
        before, self._serving = list(self._held.values()), members
        self._start(members)
        self._settle()
        self._demand(
            lambda: not any(lock in before for lock in self._held.values()),
            lambda: "the holder of a lock has not learned that the cluster was restored or recovered",
        )

    def _roll(self, end: Callable[[SimMember], None]) -> None:
        if len(self._serving_voters()) == 1:
            end = SimMember.stop  # nobody else could remember the time
        held, self._idle = dict(self._held), True
        self._wait(_IDLE_TIMEOUTS * self._timeout)
        members = self._some(self._serving, len(self._serving))
        members.sort(key=lambda member: member is self._cluster.leader())
        self._note(members, "are restarted one by one")
        for member in members:
            self._restart(member, end)
        self._idle = False
        if self._held != held:
            self._fail("a rolling restart has ended a lock")

    def _restart(self, member: SimMember, end: Callable[[SimMember], None]) -> None:
        before, began = self._settle().cluster_time, self._world.now
        end(member)
        self._demand(lambda: not member.alive, lambda: f"{member.name} does not stop")
        self._wait(self._rng.choice((0, 0, 1)) * self._timeout)
        member.start()
        counted = (self._settle().cluster_time - before) / 1000
        passed, slack = self._world.now - began, _SLACK_TIMEOUTS * self._timeout
        if not -slack <= counted <= passed + slack:
            self._fail(f"a rolling restart moves the cluster clock by {counted:.3f} s in {passed:.3f} s")

    def _serving_voters(self) -> list[SimMember]:
        voters = self._settle().configuration.voters
        return [member for member in self._serving if member.id in voters]

    def _settle(self) -> Runtime:
        """Wait until all members follow one leader and have caught up. Return the leader."""
        committed = max((each.runtime.commit_index for each in self._serving if each.runtime), default=0)

        def leader() -> Runtime | None:
            member = self._cluster.leader()
            if member is None or (found := member.runtime) is None or found.raft.leading is None:
                return None
            first, runtimes = (
                max(found.raft.leading.first_index, committed),
                [each.runtime for each in self._serving],
            )
            follow = all(
                each and each.leader_id == member.id and each.applied_index >= first for each in runtimes
            )
            return found if follow else None

        self._demand(lambda: leader() is not None, lambda: "the members do not follow one leader")
        return cast(Runtime, leader())

    # ---- Clients

    def _client(self, number: int) -> Client:
        return Client(self._cluster, Recorder(), self._cluster.parameters.clients + 1 + number)

    async def _work(self, client: Client) -> None:
        handle, operations = self._workload.connect(client)
        transfers = self._workload.transfers(client, handle)
        self._rounds[client.number] = 0
        consumers = self._workload.consumers(client, handle, _LONG_TTL)
        while not self._over:
            if consumers is not None:
                await consumers.perform_all(client.think, lambda: self._idle)
            for kind in _KINDS:
                while self._idle or not await operations.perform(kind):
                    await client.think()
                    if kind == "take" and not self._idle:
                        await operations.perform("put")  # a restore may have undone the last one
            if transfers is not None:
                await transfers.perform_all(client.think, lambda: self._idle)
            self._rounds[client.number] += 1
        await handle.close()

    async def _hold_locks(self, client: Client) -> None:
        async def hold(kind: str) -> None:
            while not self._over:
                with suppress(LockLost, RequestError):
                    async with operations.lock(kind, self._lock_name, _LONG_TTL, None) as self._held[kind]:
                        while not self._over:
                            await client.think()
                self._held.pop(kind, None)
                await client.think()

        handle, operations = self._workload.connect(client)
        await asyncio.gather(hold("lock"), hold("battery"))
        await handle.close()

    def _check_clients(self, after: str) -> None:
        self._demand(lambda: len(self._held) == 2, lambda: f"a lock cannot be acquired after {after},")
        for _ in range(2):  # the first round began earlier
            self._demand(
                partial(self._all_passed, self._rounds.copy()), lambda: f"a client is stuck after {after},"
            )
        history = list(self._workload.history.values())
        if problem := next(fencing_problems(history), None) or unequal(self._cluster.running()):
            self._fail(f"{problem}, after {after}")

    def _all_passed(self, rounds: Counter[int]) -> bool:
        return all(self._rounds[client] > count for client, count in rounds.items())
