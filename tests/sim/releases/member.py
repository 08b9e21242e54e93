"""Simulated members that run the previous release in some of their processes.

Each time that a member starts, the seed determines the release of its new process. So members are upgraded
and go back all the time, with their data, and under every fault.
"""

from contextlib import AsyncExitStack
from functools import partial
from typing import Any

from msgspec.structs import replace

from oarlock.sim.engine.loop import ProcessLoop
from oarlock.sim.engine.member import SimMember
from oarlock.sim.workloads.kv import MAP_BYTES
from tests.sim.releases.package import before
from tests.sim.releases.translation import View, earlier, today


class MixedMember(SimMember):
    """A member of the simulated cluster whose processes run either release."""

    is_earlier = False

    def _make_node(self, loop: ProcessLoop) -> Any:
        node = super()._make_node(loop)
        self.is_earlier = self.world.stream(f"release of {self.name}/{self.starts}").random() < 0.5
        if not self.is_earlier:
            return node
        self.log("start", "with the previous release")
        kind, given = before("node.node").Node, node._environment

        def host() -> Any:
            made = given.host()
            return earlier(replace(made, trace=lambda event: made.trace(today(event))))

        old = kind(earlier(node._settings), self, earlier(replace(given, host=host)))
        old.on_state = self.on_state
        return View(old)

    async def _make_transport(self, cluster_id: int, member_id: int, on_round_trip: Any) -> Any:
        transport = await super()._make_transport(cluster_id, member_id, on_round_trip)
        if self.is_earlier:
            transport = before("sim.engine.transport").SimTransport(
                self.network, self.host, member_id, transport._on_delivered, cluster_id=cluster_id
            )
            transport.handshaker.unlogged_renewals = self.parameters.unlogged_renewals
            self.transport = _Transport(transport)
        return transport

    def on_state(self, state: Any) -> None:
        super().on_state(today(state))

    def open(self, directory: Any, parts: AsyncExitStack) -> Any:
        if not self.is_earlier:
            return super().open(directory, parts)
        self._parts, self._store_synced = parts, False
        self.openings += 1
        if self._setting.has_store:
            self._store_manager = (
                self._store_manager or before("server.api.background.store_manager").StoreManager()
            )
            open_store = partial(before("server.kv").Store.open, map_bytes=MAP_BYTES)
            machine = self._store = self._store_manager.open(directory, open_store)
        else:
            machine = before("machine.adapter").MachineAdapter(before("vault").Vault())
        self.machine = self.observer.watch(self, View(machine))
        parts.callback(self._close_machine)
        return self.machine

    def report_watchers(self, has_watchers: Any) -> None:
        super().report_watchers(has_watchers)
        if self.is_earlier:
            self.runtime.is_watched = has_watchers

    def abilities(self, machine: Any) -> Any:
        if not self.is_earlier:
            return super().abilities(machine)
        return before("runtime.abilities").Abilities.of_plain(machine)


class _Transport(View):
    """Reports the messages that a transport of the previous release sends."""

    def __setattr__(self, name: str, value: Any) -> None:
        assert name == "on_sent"
        super().__setattr__(name, lambda messages: value(today(list(messages))))
