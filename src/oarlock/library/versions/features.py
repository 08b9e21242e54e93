"""`Features`: logs the feature level, the epoch and the first version, before the first command.

A new cluster starts at `INITIAL_LEVEL`, or on SQLite at the level that logs statements, and at its class's
version. A restored or recovered one starts with a new epoch. A cluster that has run an earlier release stays
at its level, and can roll back, until a call needs more or an operator calls `upgrade`.
"""

from __future__ import annotations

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
from oarlock.machine.built_in.extensions import BEGIN_EPOCH, NotEnabled, encode_enable
from oarlock.machine.levels import INITIAL_LEVEL, LEVEL, OLDEST_PEER_LEVEL, RELEASES, Since
from oarlock.machine.versions import encode_switch
from oarlock.raft.quorum import agreed
from oarlock.runtime.leader_changes import member_name
from oarlock.runtime.runtime import Runtime

_log = logging.getLogger("oarlock.library")

_ANNOUNCE_SECONDS = 2.0
"""How long to wait for the members to announce their releases, which they do every second."""
_ABSENT_SECONDS, _STARTING_SECONDS = 1.0, 10.0
"""How long a new cluster waits for a member to connect, and for a connected one to announce its release."""
_NOTICE_SECONDS = 1.5
"""How long a new epoch accepts no commands, so that clients learn of their loss before others get their
locks. A client tries each member about twice a second."""
_POLL_SECONDS = 0.02
_UPGRADE = (
    "once all members run that release, enable them with `oarlock replica upgrade --config admin.toml`, "
    "which ends the option to roll back"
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
        self,
        runtime: Runtime,
        machine: MachineAdapter,
        rollout: Rollout,
        restored: Restored | None,
        *,
        had_data: bool,
    ) -> None:
        self._runtime = runtime
        self._machine = machine
        self._rollout = rollout
        self._restored = restored
        self._is_restored_database = restored is not None and machine.executor is not None
        """Whether the tables may be from a file of an earlier version, which no old member has served."""
        self._had_data = had_data
        """Whether this member has started with a log, which an earlier release may have written."""
        self._prepared = self._has_waited = False
        self.have_agreed_since: Callable[[int], bool] = lambda index: False
        """See `ReplicaCheck.have_agreed_since`."""
        self._compared_from = 0
        self._clock = asyncio.get_running_loop().time

    @property
    def logged(self) -> bool:
        """Whether this member has applied the feature level and the epoch that precede the first command."""
        return (
            self._prepared or self._machine.extensions.level >= Since.BUILT_INS
        ) and self._restored is None

    async def prepare(self) -> None:
        """Return once commands may be proposed. After a `RequestError`, call this method again."""
        if not self.logged:
            await self._log_level_or_epoch()
        if self._needs_first_version():
            await self._log_first_version()

    async def _log_level_or_epoch(self) -> None:
        runtime, restored = self._runtime, self._restored
        await runtime.barrier()
        if restored is None or self._is_new_database():
            await self._log_level()
        if restored is None:
            self._prepared = True
            return
        if self._machine.extensions.epoch.cluster_id != runtime.cluster_id:
            await self._begin_epoch(restored)
        restored.forget()
        self._restored, self._prepared = None, True
        await asyncio.sleep(_NOTICE_SECONDS)

    async def _log_level(self) -> None:
        machine = self._machine
        is_new = self._is_new_database() or (not self._had_data and machine.is_unused)
        if is_new:
            await self._await_announcements(self._has_lowest_level)
        level = machine.commands.lowest_level
        if is_new and self._has_lowest_level():
            level = min(self._common_level(), INITIAL_LEVEL)
            if self._is_new_database() and self._common_level() >= Since.STATEMENTS:
                level = Since.STATEMENTS
        if machine.extensions.level < level:
            await self._runtime.submit(encode_enable(level))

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

    def _has_lowest_level(self) -> bool:
        return self._machine.extensions.level <= Since.BUILT_INS

    def _needs_first_version(self) -> bool:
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
        await self._await_announcements(self._needs_first_version)
        if not self._needs_first_version():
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
                await self._runtime.submit(self._rollout.stamp(encode_switch(version)))

    async def upgrade(self, timeout: float) -> str:
        """Raise the cluster to this release's level, as an operator asks. Return the obstacle, or ""."""
        # compat-peer: 0.6, whose members must not keep a cluster from the level that they have.
        for level in range(OLDEST_PEER_LEVEL, LEVEL + 1):
            needs_comparison = self._needs_equal_states(level) and not self._late_members(level)
            patience = timeout / 2 if needs_comparison else _ANNOUNCE_SECONDS
            if obstacle := await self.enable(level, timeout, by_operator=True, patience=patience):
                return obstacle
        return ""

    def _needs_equal_states(self, level: int) -> bool:
        """Whether a level begins to log statements, with which a leader would spread its own difference."""
        return level >= Since.STATEMENTS and self._machine.executor is not None

    async def enable(
        self, level: int, timeout: float, *, by_operator: bool = False, patience: float = _ANNOUNCE_SECONDS
    ) -> str:
        """Raise the cluster to a level, if all members have it. Return the obstacle, or ""."""
        await self._runtime.barrier(timeout)
        deadline = self._clock() + min(timeout, patience)
        while self._machine.extensions.level < level:
            if not (obstacle := self.obstacle(level, by_operator)):
                await self._runtime.submit(encode_enable(level), None, timeout)
            elif self._clock() + _POLL_SECONDS >= deadline:
                return obstacle
            else:
                await asyncio.sleep(_POLL_SECONDS)
        return ""

    async def enable_for(self, rejection: NotEnabled, timeout: float, patience: float) -> None:
        """Return once the cluster has the level that a call needs. Raises `WrongVersion`."""
        if not rejection.waits:
            obstacle = await self.enable(rejection.level, timeout, patience=patience)
        else:
            await self._runtime.barrier(timeout)  # This member may not have applied the upgrade yet.
            is_enabled = self._machine.extensions.level >= rejection.level
            obstacle = "" if is_enabled else _UPGRADE
        if obstacle:
            raise WrongVersion(f"{rejection}: {obstacle}") from None

    def require_latest(self) -> int:
        """Return the cluster's level. Raises `WrongVersion` with the obstacle if it is not this release's."""
        if (level := self._machine.extensions.level) < LEVEL:
            missing = max(level + 1, OLDEST_PEER_LEVEL)
            obstacle = self.obstacle(missing, by_operator=True) or "try again"
            raise WrongVersion(f"the features of Oarlock {RELEASES[missing]} are not enabled: {obstacle}")
        return level

    def could_begin_at(self, level: int) -> bool:
        """Whether no command has run yet, and no member is known to lack a level."""
        return self._machine.is_unused and self._common_level() >= level

    def obstacle(self, needed: int, by_operator: bool = False) -> str:
        """Return what keeps the cluster from a level, or ""."""
        older = RELEASES[max(needed - 1, 1)]
        if needed > OLDEST_PEER_LEVEL:  # Several releases have the level below.
            older = f"a release before {RELEASES[needed]}"
        if late := self._late_members(needed):
            return f"these members are down or run {older}: {', '.join(late)}"
        if self._rollout.manual and not by_operator:
            rollback = f"the option to roll back to {older}"
            words = wording()
            return f"with {words.manual_upgrade_setting}, {words.how_to_upgrade} first, which ends {rollback}"
        if self._needs_equal_states(needed):
            self._compared_from = self._compared_from or self._machine.applied_index
            if not self.have_agreed_since(self._compared_from):
                return (
                    "the members' checksums do not show equal databases yet: finish any deployment, and try "
                    "again. Comparing a large database takes a while"
                )
        return ""

    def _late_members(self, needed: int) -> list[str]:
        raft, up = self._runtime.raft, self._rollout.versions()
        levels = {member_name(raft, member): level for member, level in self._rollout.levels().items()}
        return sorted(name for name, level in levels.items() if level < needed or not up[name])

    def _common_level(self) -> int:
        """Return the lowest level that is announced."""
        return min(filter(None, self._rollout.levels().values()), default=LEVEL)

    async def _await_announcements(self, are_needed: Callable[[], bool]) -> None:
        """Wait once for the members of a new cluster to announce their code, but not long for absent ones.

        Args:
            are_needed: Returns False once another member has decided. This one may reach only the leader.
        """
        if self._has_waited:
            return
        began = self._clock()
        while silent := [member for member, level in self._rollout.levels().items() if not level]:
            if not are_needed():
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
