"""`Frontend`: validates and replicates the commands of local and remote callers."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

from oarlock.errors import WrongVersion
from oarlock.library.member.proposer import Proposer
from oarlock.library.member.reads import Reads
from oarlock.library.member.waits import Waits
from oarlock.machine import MachineAdapter
from oarlock.machine.bytes_adapter import BytesAdapter
from oarlock.machine.extensions import ENABLE, NotEnabled
from oarlock.runtime import Runtime
from oarlock.runtime.rollout import Rollout

_SWITCH_SECONDS = 2.0
"""How long a command that needs a newer state machine version waits for the cluster to upgrade."""
_POLL_SECONDS = 0.02


class Frontend:
    """Executes the requests to one running member. `waits.run` has to run in the background.

    Args:
        trusted: Cleared while the state must not be read, because it is being verified.
    """

    def __init__(
        self, runtime: Runtime, machine: MachineAdapter, rollout: Rollout, trusted: asyncio.Event
    ) -> None:
        self.runtime = runtime
        self.machine = machine
        self.reads = Reads(runtime, machine, trusted)
        self.waits = Waits(self.reads)
        self.proposer = Proposer(runtime, machine, self.waits)
        self._rollout = rollout
        self._loop = asyncio.get_running_loop()

    async def send(self, command: bytes, timeout: float) -> Any:
        """Validate and replicate an encoded command, and return its result."""
        deadline = self._loop.time() + timeout
        while True:
            try:
                command = self.machine.commands.admit(command, self.machine.version)
            except NotEnabled as rejection:
                if obstacle := await self.await_extensions(timeout):
                    raise WrongVersion(f"{rejection}: {obstacle}") from None
            except WrongVersion as rejection:
                if not rejection.needed:
                    raise
                await self._await_version(rejection, timeout)
            else:
                return await self.proposer.submit(command, timeout)
            timeout = max(deadline - self._loop.time(), 0.001)

    async def enable_extensions(self, timeout: float, *, by_operator: bool = False) -> str:
        """Enable the features added after 0.1 if all members support them. Return the obstacle, or ""."""
        if self.machine.extensions.enabled or isinstance(self.machine, BytesAdapter):  # which has none
            return ""
        # compat: 0.1. Every member that announces a version has the extensions.
        if silent := sorted(name for name, version in self._rollout.versions().items() if not version):
            return f"these members are down or run 0.1: {', '.join(silent)}"
        if self._rollout.manual and not by_operator:
            return "with auto_upgrade=False, call `upgrade` first, which ends the option to roll back to 0.1"
        await self.runtime.submit(ENABLE, None, timeout)
        return ""

    async def await_extensions(self, timeout: float, *, by_operator: bool = False) -> str:
        """Like `enable_extensions`, but first wait briefly for the members to announce their support."""
        await self.runtime.barrier(timeout)
        deadline = self._loop.time() + min(timeout, _SWITCH_SECONDS)
        while obstacle := await self.enable_extensions(timeout, by_operator=by_operator):
            if self._loop.time() + _POLL_SECONDS >= deadline:
                break
            await asyncio.sleep(_POLL_SECONDS)
        return obstacle

    async def _await_version(self, rejection: WrongVersion, timeout: float) -> None:
        """Wait for a version upgrade that is committed or imminent. Raises `WrongVersion`."""
        rollout, needed = self._rollout, rejection.needed
        await self.runtime.barrier(timeout)

        def decided() -> bool:
            older = any(0 < version < needed for version in rollout.versions().values())
            return self.machine.version >= needed or older or rollout.manual

        with suppress(TimeoutError):
            await asyncio.wait_for(self.runtime.until(decided), min(timeout, _SWITCH_SECONDS))
        if self.machine.version < needed:
            obstacle = rollout.obstacle(needed) or "the switch is in progress"
            raise WrongVersion(f"{rejection}: {obstacle}", needed)
