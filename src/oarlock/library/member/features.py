"""`Features`: logs the feature level and the epoch, before the commands that depend on them.

A new cluster starts at this release's level, and a restored or recovered one with a new epoch. A cluster that
has run 0.2 stays at that level, and can roll back, until a call needs more or an operator calls `upgrade`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import NamedTuple

import msgspec

from oarlock.machine import MachineAdapter
from oarlock.machine.built_in.extensions import BEGIN_EPOCH, ENABLE, LEVEL, LOCKS, encode_enable
from oarlock.machine.versions import SWITCH
from oarlock.runtime import Runtime
from oarlock.runtime.leader_changes import member_name
from oarlock.runtime.rollout import Rollout

_log = logging.getLogger("oarlock.library")

_ANNOUNCE_SECONDS = 2.0
"""How long to wait for the members to announce their releases, which they do every second."""
_ABSENT_SECONDS, _STARTING_SECONDS = 1.0, 10.0
"""How long a new cluster waits for a member to connect, and for a connected one to announce its release."""
_NOTICE_SECONDS = 1.5
"""How long a new epoch accepts no commands, so that clients learn of their loss before others get their
locks. A client tries each member about twice a second."""
_POLL_SECONDS = 0.02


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
        self.had_data = False
        """Whether this member has started with a log, which 0.2 may have written."""
        self._prepared = False
        self._clock = asyncio.get_running_loop().time

    @property
    def logged(self) -> bool:
        """Whether this member has applied all that has to precede the first command."""
        return (self._prepared or self._machine.extensions.level > 0) and self._restored is None

    async def prepare(self) -> None:
        """Return once commands may be proposed. After a `RequestError`, call this method again."""
        runtime, machine, extensions = self._runtime, self._machine, self._machine.extensions
        if self.logged:
            return
        await runtime.barrier()
        if (restored := self._restored) is None:
            is_new = not (self.had_data or machine.replaced_at) and machine.last_run.keys() <= {
                ENABLE,
                SWITCH,
            }
            level = (
                LEVEL
                if is_new and extensions.level < LEVEL and await self._none_is_older()
                else machine.commands.lowest_level
            )
            if extensions.level < level:
                await runtime.submit(encode_enable(level))
            self._prepared = True
            return
        if extensions.epoch.cluster_id != runtime.cluster_id:
            await self._begin_epoch(restored)
        restored.forget()
        self._restored, self._prepared = None, True
        await asyncio.sleep(_NOTICE_SECONDS)

    async def enable(self, timeout: float, *, by_operator: bool = False) -> str:
        """Raise the level to this release's, if all members have it. Return the obstacle, or ""."""
        await self._runtime.barrier(timeout)
        deadline = self._clock() + min(timeout, _ANNOUNCE_SECONDS)
        while self._machine.extensions.level < LEVEL:
            if not (obstacle := self._obstacle(by_operator)):
                await self._runtime.submit(encode_enable(LEVEL), None, timeout)
            elif self._clock() + _POLL_SECONDS >= deadline:
                return obstacle
            else:
                await asyncio.sleep(_POLL_SECONDS)
        return ""

    def _obstacle(self, by_operator: bool) -> str:
        raft, up = self._runtime.raft, self._rollout.versions()
        levels = {member_name(raft, member): level for member, level in self._rollout.levels().items()}
        if late := sorted(name for name, level in levels.items() if level < LEVEL or not up[name]):
            return f"these members are down or run 0.2: {', '.join(late)}"
        if self._rollout.manual and not by_operator:
            return "with auto_upgrade=False, call `upgrade` first, which ends the option to roll back to 0.2"
        return ""

    async def _none_is_older(self) -> bool:
        """Return whether no member is known to run 0.2. A new cluster does not wait for absent members."""
        began = self._clock()
        while silent := [member for member, level in self._rollout.levels().items() if not level]:
            connected = any(map(self._runtime.is_connected, silent))
            if self._clock() >= began + (_STARTING_SECONDS if connected else _ABSENT_SECONDS):
                break
            await asyncio.sleep(_POLL_SECONDS)
        return not any(0 < level < LEVEL for level in self._rollout.levels().values())

    async def _begin_epoch(self, restored: Restored) -> None:
        runtime, encode = self._runtime, msgspec.msgpack.encode
        known, microseconds = await self._none_is_older(), int(restored.wall_clock() * 1e6)
        if known:
            await runtime.submit(encode((BEGIN_EPOCH, (runtime.cluster_id, restored.source, microseconds))))
            return
        if not self._machine.commands.lowest_level:
            return
        _log.warning(
            "a member of this restored cluster runs Oarlock 0.2, so the fencing tokens of queues and Locks "
            "may repeat, and clients have to be restarted"
        )
        await runtime.submit(encode_enable(1))
        await runtime.submit(encode((f"{LOCKS}skip_tokens", (microseconds,))))
