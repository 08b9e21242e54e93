"""Whose state a member takes, and when it keeps its own, in scripted runs on virtual time."""

import asyncio
import enum
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from oarlock.errors import Busy, IncompatibleCode, OarlockError
from oarlock.library.consistency.repair import Repair
from oarlock.library.consistency.replica_check import ReplicaCheck
from oarlock.machine import CaptureFailed, Machine, StateMachine, command
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.values.calls import encode_call
from oarlock.raft.types import Change
from oarlock.runtime.runtime import Runtime
from oarlock.sim.checks.history import HistoryVerdict, Recorder
from oarlock.sim.engine.cluster import Cluster
from oarlock.sim.plan import Parameters, Plan
from oarlock.sim.simulation import Simulation
from oarlock.sim.workloads.library_member import LibraryMember, running_host
from oarlock.sim.workloads.safeguards import Ledger, SafeguardsWorkload
from oarlock.sim.workloads.workload import Client
from tests.raft.mutation import Mutation, broken
from tests.sim.planting import quiet

HOSTS = ("n1", "n2", "n3")


class Biased(Ledger):
    @command
    def is_on(self, host: str) -> bool:
        return running_host() == host


class Derived(StateMachine):
    """Its snapshots are derived, which needs a feature level."""

    total: int

    def __init__(self) -> None:
        self.total = 0

    @command
    def pay(self, amount: int, drift: bool) -> None:
        self.total += amount


class Scene(SafeguardsWorkload):
    """Runs a script on a healthy cluster of three, once the usual clients have stopped."""

    def __init__(self, script: Callable[[Scene], Awaitable[None]], make: Callable[[], Any] = Biased) -> None:
        super().__init__()
        self._script, self._make = script, make
        self.machines: dict[str, Any] = {}
        self.members = self._members
        self._error: BaseException | None = None

    def make_machine(self, directory: Path) -> Machine:
        name = running_host()
        self.machines[name] = self._make()
        adapter = MachineAdapter(self.machines[name])
        self.members[name] = LibraryMember(adapter, lambda _: None, is_comparable=False)
        return self.members[name]

    async def final(self, client: Client) -> None:
        self.cluster = client.cluster
        try:
            await self._script(self)
        except (Exception, pytest.fail.Exception) as error:  # The simulator would drop the traceback.
            self._error = error

    def judge(self, recorder: Recorder, cluster: Cluster) -> HistoryVerdict:
        return HistoryVerdict()

    def play(self) -> None:
        parameters = Parameters(workload="safeguards", clients=1, safety_seconds=3.0, election_timeout=1.0)
        with quiet():
            failure = Simulation(Plan(seed=1, parameters=parameters), workload=self).run().failure
        if self._error is not None:
            raise self._error
        assert failure is None

    def runtime(self, host: str) -> Runtime:
        return self.cluster.members[host].runtime

    async def submit(self, method: Any, *arguments: Any) -> None:
        await self.runtime_call("n1", lambda runtime: runtime.submit(encode_call(method, arguments, {})))

    async def runtime_call(self, host: str, call: Callable[[Runtime], Awaitable[Any]]) -> None:
        done = []

        async def work() -> None:
            done.append(await call(self.runtime(host)))

        process = self.cluster.members[host].host.process
        self.cluster.world.after(0.0, lambda: process.enter(lambda: process.create_task(work())))
        await until(lambda: done)

    def is_readable(self, host: str) -> bool:
        try:
            self.members[host].components.frontend.reads.check_readable()
        except Busy:
            return False
        return True

    async def dispute(self) -> None:
        """Give each member another state, so that no comparison of the states can clear a suspect."""
        for number, host in enumerate(HOSTS):
            self.machines[host].account.balance += number
        await self.submit(Ledger.pay, 0, False)

    async def outvote(self, host: str) -> None:
        await self.submit(Biased.is_on, host)
        await until(lambda: not self.is_readable(host))
        await asyncio.sleep(1.0)


async def until(condition: Callable[[], object], seconds: float = 15.0) -> None:
    for _ in range(round(seconds / 0.05)):
        if condition():
            return
        await asyncio.sleep(0.05)
    raise TimeoutError


@pytest.mark.slow
def test_a_suspect_member_provides_no_snapshot() -> None:
    async def script(scene: Scene) -> None:
        await scene.dispute()
        await scene.outvote("n3")
        assert scene.runtime("n3").halted is None
        assert scene.runtime("n3").raft.unverified
        with pytest.raises(CaptureFailed, match="being verified"):
            scene.members["n3"].capture()
        await until(lambda: scene.is_readable("n3"))
        assert scene.machines["n3"].error in (0, 1)
        assert not scene.runtime("n3").raft.unverified
        scene.members["n3"].capture().close()

    Scene(script).play()


@pytest.mark.slow
def test_a_suspect_member_is_no_source() -> None:
    async def script(scene: Scene) -> None:
        await scene.dispute()
        await scene.outvote("n3")
        await scene.outvote("n2")
        await until(lambda: scene.is_readable("n3") and scene.is_readable("n2"))
        assert [scene.machines[host].error for host in HOSTS] == [0, 0, 0]
        await scene.submit(Ledger.pay, 0, False)

    Scene(script).play()


@pytest.mark.slow
def test_members_that_are_all_suspect_do_not_wait_for_each_other() -> None:
    async def script(scene: Scene) -> None:
        await scene.dispute()
        for host in HOSTS:
            await scene.outvote(host)
        assert not any(map(scene.is_readable, HOSTS))
        await until(lambda: all(map(scene.is_readable, HOSTS)))
        assert all(scene.runtime(host).difference for host in HOSTS)

    Scene(script).play()


@pytest.mark.slow
def test_a_member_is_repaired_after_its_sources_were_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    async def refuse(self: Repair) -> None:
        raise OarlockError("no space")

    async def script(scene: Scene) -> None:
        wrong, messages = scene.runtime("n3"), set()
        with monkeypatch.context() as patch:
            patch.setattr(Repair, "_quarantine", refuse)
            scene.machines["n3"].account.balance += 1
            await scene.submit(Ledger.pay, 0, False)
            await until(lambda: "no space" in str(wrong.halted))
            for _ in range(2):
                new = scene.cluster.add()
                scene.cluster.world.after(0.0, scene.cluster.members[f"n{new.id}"].start)
                await scene.runtime_call(
                    "n1", lambda each, new=new: each.change_membership(Change(add=(new,)))
                )
                await until(lambda new=new: new.id in wrong.configuration.voters)
            await scene.runtime_call("n4", lambda each: each.change_membership(Change(remove=(1, 2)), 10.0))
            await until(lambda: set(wrong.configuration.ids) == {3, 4, 5})
        await until(lambda: messages.add(str(wrong.halted)) or scene.is_readable("n3"))
        assert scene.machines["n3"].error == 0
        assert any("Fetching" in each for each in messages)

    Scene(script).play()


@pytest.mark.slow
def test_a_member_that_halts_before_snapshots_were_enabled_takes_a_peers_state() -> None:
    async def script(scene: Scene) -> None:
        # As in the log of a cluster that began on an earlier release, the level is too low at this index.
        scene.members["n3"].adapter.extensions.level = 1
        assert [scene.members[host].adapter.snapshots_enabled for host in HOSTS] == [True, True, False]
        scene.runtime("n3").halt(IncompatibleCode("an old entry"))
        await until(lambda: scene.runtime("n3").halted is None)

    Scene(script, Derived).play()


@pytest.mark.slow
def test_equal_bytes_do_not_hide_a_difference_from_a_renumbered_member() -> None:
    def make() -> Any:
        Status = enum.Enum("Status", "NEW CANCELLED DONE" if running_host() == "n3" else "NEW DONE")

        def put(self: Any, code: int) -> None:
            self.orders[1] = Status(code)

        def create(self: Any) -> None:
            self.orders = {}

        def pay(self: Any, amount: int, drift: bool) -> None:
            pass

        members = {"__init__": create, "put": command(put), "pay": command(pay)}
        return type("Orders", (StateMachine,), members | {"__annotations__": {"orders": dict[int, Status]}})()

    async def script(scene: Scene) -> None:
        await scene.submit(type(scene.machines["n1"]).put, 2)
        await until(lambda: scene.runtime("n3").difference and scene.is_readable("n3"))
        await asyncio.sleep(5.0)
        assert [scene.machines[host].orders[1].name for host in HOSTS] == ["DONE"] * 3
        assert scene.runtime("n3").difference.settled

    Scene(script, make).play()


@pytest.mark.slow
def test_results_from_before_a_renumbering_are_no_difference(monkeypatch: pytest.MonkeyPatch) -> None:
    old_hosts = {"n3"}

    def make() -> Any:
        Status = enum.Enum("Status", "NEW DONE" if running_host() in old_hosts else "NEW CANCELLED DONE")

        def finish(self: Any) -> Any:
            self.orders[1] = Status.DONE
            return Status.DONE

        def create(self: Any) -> None:
            self.orders = {}

        def pay(self: Any, amount: int, drift: bool) -> None:
            pass

        finish.__annotations__["return"] = Status
        members = {"__init__": create, "finish": command(finish), "pay": command(pay)}
        return type("Orders", (StateMachine,), members | {"__annotations__": {"orders": dict[int, Status]}})()

    async def script(scene: Scene) -> None:
        with monkeypatch.context() as patch:  # The restart fits between two comparisons.
            patch.setattr(ReplicaCheck, "_compare_results", lambda *_, **__: None)
            await scene.submit(type(scene.machines["n1"]).finish)
            await asyncio.sleep(5.0)
            old_hosts.clear()
            scene.cluster.members["n3"].kill()
            scene.cluster.world.after(0.1, scene.cluster.members["n3"].start)
            await asyncio.sleep(5.0)
        await asyncio.sleep(5.0)
        assert [scene.runtime(host).difference for host in HOSTS] == [None] * 3

    Scene(script, make).play()


@pytest.mark.mutations
def test_a_check_that_ignores_results_is_caught() -> None:
    mutation = Mutation("results_ignored", "", ReplicaCheck._compare_results, "if found is None:", "if True:")
    with broken(mutation), pytest.raises(TimeoutError):
        test_a_suspect_member_is_no_source()


@pytest.mark.mutations
def test_suspects_that_wait_for_each_other_are_caught() -> None:
    mutation = Mutation("all_halt", "", ReplicaCheck._conclude, "if not all(", "if True or all(")
    with broken(mutation), pytest.raises(TimeoutError):
        test_members_that_are_all_suspect_do_not_wait_for_each_other()
