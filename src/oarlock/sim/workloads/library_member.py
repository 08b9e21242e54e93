"""`LibraryMember`: runs the production `Components` of a library member in a simulated process.

The checksum files and the quarantine are not simulated, so a replay is not verified.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial
from typing import Any, cast

from oarlock.library.member.components import Components, TimerOptions
from oarlock.library.security import ServeSettings
from oarlock.library.versions.features import Restored
from oarlock.machine import Capture, Command
from oarlock.machine.adapter import MachineAdapter
from oarlock.node.source import SOURCE, read_source
from oarlock.runtime.abilities import Abilities
from oarlock.runtime.owner import Services
from oarlock.runtime.runtime import Runtime
from oarlock.sim.checks.machines import AdapterWrapper
from oarlock.sim.engine.loop import ProcessLoop
from oarlock.sim.engine.member import SimMember

_WALL_CLOCK = 1.8e9
"""The Unix time at which a run begins."""


def running_host() -> str:
    """Return the name of the host whose process is calling."""
    return cast(ProcessLoop, asyncio.get_running_loop()).name


class LibraryMember(AdapterWrapper):
    """The state machine and the components of one process. Implements `oarlock.machine.Machine`.

    Args:
        on_install: Called when a snapshot has replaced the state, with whether that is a repair.

    Attributes:
        runtime: The member's runtime, once its components serve requests.
    """

    def __init__(
        self,
        adapter: MachineAdapter,
        on_install: Callable[[bool], None],
        *,
        serving: ServeSettings | None = None,
        is_comparable: bool = True,
        build: str = "",
    ) -> None:
        self.adapter = adapter
        self.is_comparable = is_comparable
        self.runtime: Runtime | None = None
        self.components = Components(adapter, None, build=build, serving=serving, cpu_time=lambda: 0.0)
        self._machine = self.components.machine
        self.tracker = self._machine.tracker
        self._on_install = on_install

    @property
    def is_halted(self) -> bool:
        return self._machine.halted() is not None

    async def run(self, member: SimMember, runtime: Runtime, timers: TimerOptions | None = None) -> None:
        """Start the components, and stop them when cancelled."""
        components, restored = self.components, _restored(member, runtime)
        self._machine.directory = member.data_dir
        try:
            await components.start(
                runtime, AsyncExitStack(), restored=restored, admin=None, admin_handlers={}, timers=timers
            )
            self.runtime = runtime
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            # The exit stack would wait for the tasks, and the process may be killed meanwhile.
            for task in components.tasks.running:
                task.cancel()
            if components.service is not None:
                components.service.close()

    def abilities(self) -> Abilities:
        # Without a data directory, a member has no record of its earlier code.
        return replace(self._machine.abilities(unload=None), same_code=None)

    def services(self) -> Services:
        return self.components

    # ---- Machine

    @property
    def applied_index(self) -> int:
        return self._machine.applied_index

    @property
    def can_snapshot(self) -> bool:
        return self._machine.can_snapshot

    def apply(self, commands: Sequence[Command], applied_index: int) -> list[Any]:
        return self._machine.apply(commands, applied_index)

    def capture(self) -> Capture:
        return self._machine.capture()

    def prepare(self, chunks: Iterable[bytes]) -> Any:
        return self._machine.prepare(chunks)

    def install(self, prepared: Any, applied_index: int) -> None:
        self._machine.install(prepared, applied_index)
        self._on_install(self.is_halted)

    def close(self) -> None:
        self._machine.close()


def _restored(member: SimMember, runtime: Runtime) -> Restored | None:
    files = member.disk.files
    source = read_source(files, member.directory, runtime.cluster_id)
    forget = partial(files.remove, member.directory / SOURCE)
    return None if source is None else Restored(source, lambda: _WALL_CLOCK + member.world.now, forget)
