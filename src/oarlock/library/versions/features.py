"""`Features`: logs the feature level, the epoch and the first version, before the first command.

A cluster runs at the newest feature level, which is logged once a quorum of voters has announced it. A member
that lacks the level then halts. Only a database whose commands still run on every member stops one level
short at first: `Features.advance` converts it once all members have shown equal checksums.

A new cluster also starts at its class's version, and a restored or recovered one with a new epoch.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

import msgspec

from oarlock.errors import RequestTimeout, WrongVersion
from oarlock.host.advice import wording
from oarlock.library.connections import why_still_starting
from oarlock.library.versions.rollout import Rollout
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.built_in.extensions import BEGIN_EPOCH, encode_enable
from oarlock.machine.levels import LEVEL, RELEASES, Since
from oarlock.machine.versions import encode_switch
from oarlock.raft.quorum import agreed
from oarlock.runtime.leader_changes import member_name
from oarlock.runtime.runtime import Runtime
from oarlock.unbound import unbound

_log = logging.getLogger("oarlock.library")

_ANNOUNCE_SECONDS = 2.0
"""How long to wait for the members to announce their releases, which they do every second."""
_ABSENT_SECONDS, _STARTING_SECONDS = 1.0, 10.0
"""How long a new cluster waits for a member to connect, and for a connected one to announce its version."""
_NOTICE_SECONDS = 1.5
"""How long a new epoch accepts no commands, so that clients learn of their loss before others get their
locks. A client tries each member about twice a second."""
_POLL_SECONDS = 0.02
_WAYS_UP = (
    "upgrade all members to Oarlock 0.10 first, one at a time, or stop them all and start them with this "
    "release"
)


class Restored(NamedTuple):
    """A restore or forced recovery whose epoch may not be logged yet."""

    source: int
    """The history ID of the cluster that had the data before."""
    wall_clock: Callable[[], float]
    forget: Callable[[], None]
    """Called once the epoch is logged."""


class Features:
    """Raises the feature level and begins epochs, on behalf of one running member."""

    def __init__(
        self, runtime: Runtime, machine: MachineAdapter, rollout: Rollout, restored: Restored | None
    ) -> None:
        self._runtime = runtime
        self._machine = machine
        self._rollout = rollout
        self._restored = restored
        self._is_restored_database = restored is not None and machine.executor is not None
        """Whether the tables may be from a file of an earlier version, which no old member has served."""
        self._has_waited = False
        self.have_agreed_since: Callable[[int], bool] = unbound("Features.have_agreed_since")
        """`ReplicaCheck.have_agreed_since`. `Safeguards` binds it, because it is built with this object."""
        self._compared_from = 0
        self._clock = asyncio.get_running_loop().time

    @property
    def logged(self) -> bool:
        """Whether this member has applied its cluster's first feature level, and its epoch."""
        return self._machine.extensions.level >= Since.BUILT_INS and self._restored is None

    @property
    def has_level(self) -> bool:
        """Whether this member has applied the feature level that commands need."""
        return self._machine.extensions.level >= self._needed_level()

    async def prepare(self) -> None:
        """Return once commands may be proposed. After a `RequestError`, call this method again."""
        if not self.has_level:
            await self._log_level()
        if self._restored is not None:
            await self._log_epoch(self._restored)
        if self.needs_first_version():
            await self._log_first_version()

    def _needed_level(self) -> int:
        """Return the feature level below which no command is proposed."""
        is_old_database = self._machine.executor is not None and not self._is_new_database()
        return Since.BUILDS if is_old_database else LEVEL  # compat-data: 0.7

    async def _log_level(self) -> None:
        """Log the level once a quorum has announced it. Raises `WrongVersion`: see `too_old`."""
        runtime = self._runtime
        await runtime.barrier()
        deadline = self._clock() + _ANNOUNCE_SECONDS
        while not self.has_level:
            # The members that lack the level halt at its entry, which must not happen to a majority.
            if agreed(runtime.configuration, self._rollout.levels(), 0) >= LEVEL:
                await runtime.submit(encode_enable(self._needed_level()))
            elif problem := self.too_old():
                raise WrongVersion(problem)
            elif self._clock() >= deadline:
                raise RequestTimeout(_ANNOUNCE_SECONDS, False, why_still_starting(runtime))
            else:
                await asyncio.sleep(_POLL_SECONDS)
        runtime.retry_snapshots()  # The lower level may have had no encoding for one of the values.

    def too_old(self) -> str:
        """Return why commands fail if members of an old release keep the cluster from its level, or ""."""
        runtime = self._runtime
        if self.has_level:
            return ""
        levels = self._rollout.levels()
        older = [member_name(runtime.raft, each) for each, level in levels.items() if level and level < LEVEL]
        # A member that is connected announces its level in a moment.
        expected = {each: level or LEVEL * runtime.is_connected(each) for each, level in levels.items()}
        if not older or agreed(runtime.configuration, expected, 0) >= LEVEL:
            return ""
        return (
            f"this member accepts no commands, because these members run a release before Oarlock "
            f"{RELEASES[LEVEL]}: {', '.join(sorted(older))}. Either {_WAYS_UP}"
        )

    async def _log_epoch(self, restored: Restored) -> None:
        await self._runtime.barrier()
        if self._machine.extensions.epoch.cluster_id != self._runtime.cluster_id:
            await self._begin_epoch(restored)
        restored.forget()
        self._restored = None
        await asyncio.sleep(_NOTICE_SECONDS)

    def _is_new_database(self) -> bool:
        """Whether the schema has yet to be logged. An epoch, a version or a lower level would prevent it."""
        return self._machine.execution.awaits_schema

    async def until_bootstrapped(self, timeout: float) -> None:
        """Wait until a new database has its first level. Raises `RequestTimeout` or `Stopped`."""
        if self._is_new_database():
            runtime = self._runtime
            try:
                async with asyncio.timeout(timeout):
                    await runtime.until(lambda: runtime.halted is not None or not self._is_new_database())
            except TimeoutError:
                raise RequestTimeout(timeout, False, why_still_starting(runtime)) from None

    def needs_first_version(self) -> bool:
        """Whether `prepare` has to switch a new or restored cluster to the version of its members."""
        machine = self._machine
        # A build that is in force logs its version by itself.
        return (
            machine.version < machine.code_version
            and (machine.is_unused or self._is_restored_database)
            and not machine.extensions.tenure.build
        )

    async def _log_first_version(self) -> None:
        """Switch a new cluster to the highest version of all members that are there.

        An absent member probably has the same code. If it has older code, it refuses to start, and nothing is
        lost. The alternative would be to run commands with rules that no member was meant to have.
        """
        await self._runtime.barrier()
        await self._await_announcements()
        if not self.needs_first_version():
            return
        machine, reports = self._machine, list(filter(None, self._rollout.latest().values()))
        version = min([machine.code_version, *(each.version for each in reports)])
        if not all(each.automatic for each in reports):
            words = wording()
            _log.warning(
                "this new cluster runs %s at version %d instead of %d, because of %s: %s",
                *(machine.commands.label, machine.version, machine.code_version),
                *(words.manual_upgrade_setting, words.how_to_upgrade),
            )
        elif version > machine.version:
            with suppress(WrongVersion):  # The upgrade of a database has failed, which the leader reports.
                await self.log_step(self._rollout.stamp(encode_switch(version)))

    async def log_step(self, command: bytes, timeout: float | None = None) -> None:
        """Replicate a step of a deployment, for a caller that tries again after a `RequestError`.

        A migration can take far longer than the timeout, and each repetition would wait behind it. So a
        timeout is only raised once this member has applied the migration, and can tell what is left to do.
        """
        runtime = self._runtime
        try:
            await runtime.submit(command, None, timeout)
        except RequestTimeout:
            while self._rollout.is_migrating:  # noqa: ASYNC110 (the reports of peers wake no condition)
                await asyncio.sleep(_POLL_SECONDS)
            index = runtime.commit_index
            await runtime.until(lambda: runtime.applied_index >= index or runtime.halted is not None)
            raise

    async def advance(self, timeout: float | None = None) -> str:
        """Log the newest level, if all members are ready for it. Return the obstacle, or ""."""
        if self._machine.extensions.level >= LEVEL:
            return ""
        if not (obstacle := self._obstacle()):
            await self._runtime.submit(encode_enable(LEVEL), None, timeout)
        return obstacle

    async def upgrade(self, timeout: float) -> str:
        """Do the same as `advance` for an operator, who waits for announcements and checksums."""
        await self._runtime.barrier(timeout)
        began = self._clock()
        while obstacle := await self.advance(timeout):
            patience = min(timeout, _ANNOUNCE_SECONDS) if self._late_members() else timeout / 2
            if self._clock() + _POLL_SECONDS >= began + patience:
                break
            await asyncio.sleep(_POLL_SECONDS)
        return obstacle

    def require_latest(self) -> int:
        """Return the cluster's level. Raises `WrongVersion` with the obstacle if it is not this release's."""
        if (level := self._machine.extensions.level) < LEVEL:
            obstacle = self._obstacle() or "try again"
            raise WrongVersion(f"the cluster does not have the newest feature level yet: {obstacle}")
        return level

    def _obstacle(self) -> str:
        """Return what keeps `advance` from raising the level, or ""."""
        if late := self._late_members():
            self._compared_from = 0
            return (
                f"these members are down, halted or run a release before {RELEASES[LEVEL]}: {', '.join(late)}"
            )
        if self._machine.executor is not None:  # A leader that logs statements would spread its difference.
            self._compared_from = self._compared_from or self._machine.applied_index
            if not self.have_agreed_since(self._compared_from):
                return (
                    "the members' checksums do not show equal databases yet: finish any deployment, and try "
                    "again. Comparing a large database takes a while"
                )
        return ""

    def _late_members(self) -> list[str]:
        return sorted(
            member_name(self._runtime.raft, member)
            for member, said in self._rollout.announced().items()
            if said is None or said.halted or said.level < LEVEL
        )

    async def _await_announcements(self) -> None:
        """Wait once for the members of a new cluster to announce their code, but not long for absent ones."""
        if self._has_waited:
            return
        began = self._clock()
        while silent := [member for member, level in self._rollout.levels().items() if not level]:
            if not self.needs_first_version():  # Another member has decided. This one may not hear all.
                return
            connected = any(map(self._runtime.is_connected, silent))
            is_late = self._clock() >= began + (_STARTING_SECONDS if connected else _ABSENT_SECONDS)
            # A member with older code halts at what is logged next, which must not happen to a majority.
            if is_late and agreed(self._runtime.configuration, self._rollout.levels(), 0):
                break
            await asyncio.sleep(_POLL_SECONDS)
        self._has_waited = True

    async def _begin_epoch(self, restored: Restored) -> None:
        arguments = self._runtime.cluster_id, restored.source, int(restored.wall_clock() * 1e6)
        await self._runtime.submit(msgspec.msgpack.encode((BEGIN_EPOCH, arguments)))
