"""Simulated members that run the previous release in some of their processes.

Each time that a member starts, the seed determines the release of its new process. So members are upgraded
and go back all the time, with their data, and under every fault. There are exceptions:

- All members found their cluster with the same release.
- A new member starts with this release, and goes back only when it has a log.
- A member whose data are lost or damaged returns with this release, because only this one can do that, and
  goes back only when it has its seat. Meanwhile, one other member runs this release, because it has to help.
"""

from __future__ import annotations

from contextlib import AsyncExitStack
from types import SimpleNamespace
from typing import Any
from weakref import WeakKeyDictionary

from oarlock.errors import DataDirError
from oarlock.node.ports import GROUP
from oarlock.node.rules import State
from oarlock.runtime.replacement import complete_replacement
from oarlock.sim.engine.disk import DiskWorker
from oarlock.sim.engine.loop import ProcessLoop
from oarlock.sim.engine.member import CLUSTER_ID, SimMember
from oarlock.sim.engine.world import World
from oarlock.sim.workloads.kv import MAP_BYTES
from oarlock.transport.joining import STARTING
from oarlock.wire.handshake import HelloRejected, Join, JoinResponse
from tests.sim.releases.package import before
from tests.sim.releases.translation import View, earlier, today

_clusters: WeakKeyDictionary[World, list[MixedMember]] = WeakKeyDictionary()


class MixedMember(SimMember):
    """A member of the simulated cluster whose processes run either release."""

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self.earlier = False
        """Whether the current process runs the previous release."""
        self.upgraded = False
        """Whether the member has to run this release from now on."""
        self.settled_as = 0
        """The ID with which the member has a log, and no seat to take. The previous release can neither find
        the other members without a log, nor take a seat."""
        self._cluster = _clusters.setdefault(self.world, [])
        self._cluster.append(self)

    def _make_node(self, loop: ProcessLoop) -> Any:
        self.earlier = self._runs_earlier_release()
        if self.damaged:
            self._upgrade_another()
        if not self.earlier:
            return super()._make_node(loop)
        self.log("start", "with the previous release")
        return _EarlierNode(self, loop)

    def _runs_earlier_release(self) -> bool:
        """Whether the current process runs the previous release."""
        founds = self.founding is not None and not self.participated and self.id == self.number
        if not (founds or self.settled_as == self.id) or self.damaged or self.upgraded:
            return False
        if any(each.damaged for each in self._cluster) and all(each.earlier for each in self._helpers()):
            return False
        process = "founders" if founds else f"{self.name}/{self.starts}"
        return self.world.stream(f"release of {process}").random() < 0.5

    def _clean_up(self) -> None:
        if self.runtime is not None:
            known = today(self.runtime.committed_configuration)
            seated = self.id in known.ids and complete_replacement(known, self.id) is None
            self.settled_as = self.id if seated and self.runtime.raft.log.stored_index > 0 else 0
        super()._clean_up()

    def _helpers(self) -> list[MixedMember]:
        """The other members that a returning one can ask: a founding member only knows the other founders."""
        others = [each for each in self._cluster if each is not self and each.founding]
        return [each for each in others if each.alive and not each.damaged]

    def _upgrade_another(self) -> None:
        others = self._helpers()
        if others and all(member.earlier for member in others):
            others[0].upgraded = True
            others[0].kill()
            self.world.after(0.1, others[0].start)

    async def _assemble_earlier(self, loop: ProcessLoop, parts: AsyncExitStack) -> Any:
        """Do the same as `Opening.open`, with the parts of the previous release."""
        storage, replica = before("storage"), before("replica")
        parameters = self.parameters
        files = self._mount.files
        found = storage.DataDir.identity(self.directory, files)
        self.id = self.number if found is None else found.ids[1]
        founds = self.founding is not None and self.id in self.founding.voters
        self._parts = parts
        self.openings += 1
        boot = self.world.stream(f"{self.name}/boot {self._boots}").getrandbits(128)
        data_dir = storage.DataDir.open(
            self.directory, cluster_id=CLUSTER_ID, member_id=self.id, boot_id=f"{boot:032x}", files=files
        )
        parts.push(lambda kind, error, traceback: data_dir.close(clean=error is None))
        self.machine = machine = self.observer.watch(self, View(self._open_earlier_machine(data_dir)))
        parts.callback(self._close_machine)
        snapshots = storage.DiskSnapshots(data_dir.snapshots_dir, files=files)
        parts.callback(snapshots.close)
        self.storage = log = storage.DiskStorage(
            data_dir.wal_dir,
            durable_index=machine.applied_index,
            snapshot_index=snapshots.newest_index(),
            segment_bytes=parameters.segment_bytes,
            files=files,
            worker=DiskWorker(loop, self.disk),
            random=self.world.stream(f"{self.name}/{self.starts}/storage"),
        )
        transport = before("simulated_transport").SimTransport(
            self.network,
            self.host,
            self.id,
            lambda _: self.observer.stepped(self),
            cluster_id=CLUSTER_ID,
        )
        self.transport = _Transport(transport)
        await transport.start()
        parts.push_async_callback(transport.close)
        position = int(self.name[1:]) - 1
        priority = parameters.priorities[position] if position < len(parameters.priorities) else None
        runtime = replica.Runtime(
            machine,
            config=before("raft").Config(
                id=self.id,
                election_timeout=parameters.election_timeout,
                heartbeat_interval=parameters.heartbeat_interval,
                lease_reads=parameters.lease_reads,
            ),
            initial=earlier(self.founding) if founds else None,
            storage=log,
            transport=transport,
            snapshots=snapshots,
            own=replica.OwnEntry(name=self.name, priority=priority),
            policy=replica.SnapshotPolicy(
                entries=parameters.snapshot_entries, trailing_entries=parameters.trailing_entries, ratio=1.0
            ),
            group=GROUP,
            random=self.world.stream(f"{self.name}/{self.starts}/replica"),
            limits=replica.RuntimeLimits(request_timeout=parameters.request_timeout),
            trace=lambda event: self.observer.traced(self, today(event)),
        )
        parts.push_async_callback(runtime.close)
        await runtime.start()

        def answer(join: Join) -> JoinResponse | HelloRejected:
            known = runtime.committed_configuration
            return (
                today(before("server.joining").answer(known, CLUSTER_ID, join)) if known.voters else STARTING
            )

        transport.answer_join = answer
        return runtime

    def _open_earlier_machine(self, data_dir: Any) -> Any:
        self._store_synced = False
        if self.parameters.workload == "sessions":
            return before("machine").MachineAdapter(before("vault").Vault())
        store = before("kv").Store
        try:
            return store.open(data_dir.kv_dir, map_bytes=MAP_BYTES)
        except DataDirError as error:
            self.log("disk", f"{error}; rebuilding it from the log")
            store.destroy(data_dir.kv_dir)
            return store.open(data_dir.kv_dir, map_bytes=MAP_BYTES)


class _EarlierNode:
    """Stands in for `Node`, which the previous release does not have."""

    def __init__(self, member: MixedMember, loop: ProcessLoop) -> None:
        self.on_state: Any = None
        self.instance: Any = None
        self._member, self._loop, self._parts = member, loop, AsyncExitStack()

    async def start(self) -> Any:
        try:
            runtime = View(await self._member._assemble_earlier(self._loop, self._parts))
        except Exception as error:
            await self._parts.__aexit__(type(error), error, None)
            raise
        admission = SimpleNamespace(fork="")
        self.instance = SimpleNamespace(runtime=runtime, storage=self._member.storage, admission=admission)
        self.on_state(State.SERVING)
        return runtime

    async def recover(self, error: BaseException) -> None:
        await self._member.diagnose(error)

    def stop(self) -> None:
        pass

    async def close(self) -> None:
        if not self.instance.runtime.removed.done():
            await self.instance.runtime.hand_over()
        await self._parts.aclose()


class _Transport(View):
    """Reports the messages that a transport of the previous release sends."""

    def __setattr__(self, name: str, value: Any) -> None:
        assert name == "on_sent"
        super().__setattr__(name, lambda messages: value(today(list(messages))))
