"""The simulated transport fulfils the contract of the port on virtual time, and adds some behaviour."""

import asyncio
import inspect
from collections.abc import Callable, Iterator
from functools import wraps
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from oarlock.raft.messages import Message, Propose
from oarlock.raft.types import Member, NodeId
from oarlock.sim.engine.loop import ProcessLoop
from oarlock.sim.engine.network import Network
from oarlock.sim.engine.transport import SimTransport, url_of
from oarlock.sim.plan import LinkQuality
from oarlock.testing import transport_suite
from oarlock.testing.transport_suite import GROUP, FakeSnapshotStore, TransportSuite, pattern, probe
from tests.sim.worlds import new_process, new_world, run_in


def on_virtual_time(test: Callable[..., Any]) -> Callable[..., None]:
    """Run a test of the suite in a process of its own world instead of pytest's event loop."""

    @wraps(test)
    def run(self: Any) -> None:
        run_in(self.loop, lambda: test(self))

    return run


class TestContract(TransportSuite):
    """All members share one process here, because the suite talks to each of them."""

    @pytest.fixture(autouse=True)
    def world(self, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
        self.network_world = new_world()
        self.loop = new_process(self.network_world)
        self.networks: dict[int, Network] = {}
        # Blocking jobs are threads only within the simulation: tell the suite which "thread" it is in, and
        # let its disk use the virtual clock.
        thread = SimpleNamespace(get_ident=lambda: "job" if self.loop.in_job else "loop")
        monkeypatch.setattr(transport_suite, "threading", thread)
        monkeypatch.setattr(transport_suite, "time", SimpleNamespace(sleep=lambda seconds: None))
        yield
        self.network_world.end()

    async def make(self, cluster_id: int, node_id: NodeId) -> SimTransport:
        if cluster_id not in self.networks:
            chance = self.network_world.stream(f"network/{cluster_id}")
            self.networks[cluster_id] = Network(self.network_world, LinkQuality(), chance)
        network = self.networks[cluster_id]
        host = network.host(f"n{node_id}")
        host.process = self.loop

        transport = SimTransport(
            network, host, node_id, lambda _: None, cluster_id=cluster_id, chunk_bytes=256 << 10
        )
        await transport.start()
        return transport

    def member(self, transport: SimTransport, node_id: NodeId) -> Member:
        return Member(node_id, f"n{node_id}", (url_of(f"n{node_id}"),))


for _name, _test in inspect.getmembers(TransportSuite, inspect.iscoroutinefunction):
    if _name.startswith("test_"):
        setattr(TestContract, _name, on_virtual_time(_test))


# ── what the contract does not say ─────────────────────────────────────────────────────────────────────


class Peers:
    """Members 1, 2, … of a group, each with its own process."""

    def __init__(self, count: int = 2, **quality: Any) -> None:
        self.world = new_world()
        self.network = Network(
            self.world, msgspec.structs.replace(LinkQuality(), **quality), self.world.stream("network")
        )
        self.transports: dict[NodeId, SimTransport] = {}
        self.lost: dict[NodeId, list[NodeId]] = {}
        self.removed: dict[NodeId, list[NodeId]] = {}
        self.got: dict[NodeId, list[Message]] = {}
        self.ids = range(1, count + 1)
        for node_id in self.ids:
            self.boot(node_id)
        self.run(0.5)

    def boot(self, node_id: NodeId) -> SimTransport:
        host = self.network.host(f"n{node_id}")
        host.powered = True
        host.process = process = new_process(self.world, host.name)
        self.transports[node_id] = transport = SimTransport(
            self.network, host, node_id, lambda _: None, chunk_bytes=100
        )
        for notes in (self.lost, self.removed):
            notes.setdefault(node_id, [])
        self.got[node_id] = []

        async def begin() -> None:
            await transport.start()
            transport.register(
                GROUP,
                self.got[node_id].extend,
                on_lost=self.lost[node_id].append,
                on_removed=self.removed[node_id].append,
            )
            transport.set_members(
                GROUP, [Member(peer, f"n{peer}", (url_of(f"n{peer}"),)) for peer in self.ids]
            )

        process.enter(lambda: process.create_task(begin()))
        return transport

    def process(self, node_id: NodeId) -> ProcessLoop:
        process = self.network.hosts[f"n{node_id}"].process
        assert process is not None
        return process

    def kill(self, node_id: NodeId, *, power: bool = False) -> None:
        host = self.network.hosts[f"n{node_id}"]
        self.process(node_id).end()
        host.ports.clear()
        host.powered = not power
        if not power:
            self.network.ended(host.name)

    def send(self, message: Message) -> None:
        self.process(message.sender).enter(self.transports[message.sender].send, GROUP, [message])

    def run(self, seconds: float) -> None:
        self.world.run(lambda: False, self.world.now + seconds)


def test_a_killed_process_is_reported_lost_at_once_and_only_once() -> None:
    peers = Peers(3)
    peers.kill(2)
    peers.run(0.1)
    assert peers.lost == {1: [2], 2: [], 3: [2]}
    peers.run(10)
    assert peers.lost[1] == [2]


def test_a_process_that_is_back_before_it_is_missed_is_not_lost() -> None:
    peers = Peers(latency=0.01)
    peers.kill(2)
    peers.boot(2)
    peers.run(10)
    assert peers.lost[1] == []
    peers.kill(2)
    peers.run(10)
    assert peers.lost[1] == [2]


def test_machines_without_power_or_connection_report_nothing() -> None:
    peers = Peers(3)
    peers.kill(2, power=True)
    peers.network.cut("n3", "n1")
    peers.kill(3)
    peers.run(10)
    assert peers.lost[1] == []
    peers.network.repair("n3", "n1")
    peers.run(1.5)
    assert peers.lost[1] == [3], "the next greeting reveals it"


def test_a_late_refusal_does_not_affect_the_next_process() -> None:
    peers = Peers(jitter=0.0)
    peers.kill(2)
    peers.network.slow("n2", "n1", 0.5)
    peers.send(probe(1, 2, 1))
    peers.run(0.01)
    peers.network.slow("n2", "n1", 0.0)
    peers.network.quality = msgspec.structs.replace(peers.network.quality, in_order=False)
    peers.boot(2)
    peers.run(0.2)
    peers.send(probe(2, 1, 1))
    peers.run(3.0)
    assert peers.got[1] == [probe(2, 1, 1)]
    assert peers.lost[1] == []


def test_a_paused_process_is_not_lost() -> None:
    peers = Peers()
    peers.process(2).pause()
    peers.send(probe(1, 2, 1))
    peers.run(30)
    assert peers.lost[1] == []
    peers.process(2).resume()
    peers.run(1)
    assert peers.got[2] == [probe(1, 2, 1)]


def test_a_removed_member_that_was_cut_off_is_told_even_if_it_sends_nothing() -> None:
    peers = Peers()
    peers.network.cut("n1", "n2")

    def remove() -> None:
        peers.transports[1].set_members(GROUP, [])
        peers.transports[1].set_removed(GROUP, [2])

    peers.process(1).enter(remove)
    peers.run(10)
    assert peers.removed[2] == []
    peers.network.repair("n1", "n2")
    peers.run(1.5)
    assert set(peers.removed[2]) == {1}


def test_proposals_are_never_duplicated_but_other_messages_are() -> None:
    peers = Peers(duplication=0.5)
    for number in range(1, 101):
        peers.send(Propose(1, 1, 2, number, (b"x",)))
        peers.send(probe(1, 2, number))
    peers.run(10)
    proposals = [message for message in peers.got[2] if isinstance(message, Propose)]
    assert [message.batch for message in proposals] == list(range(1, 101))
    assert len(peers.got[2]) > 220


def fetching(peers: Peers, shelf: FakeSnapshotStore, got: bytearray, offset: int = 0) -> asyncio.Task[None]:
    """Let member 2 fetch snapshot 7 from member 1."""
    peers.transports[1].serve_snapshots(GROUP, shelf)

    async def work() -> None:
        async for chunk in peers.transports[2].fetch_snapshot(GROUP, 1, 7, offset):
            got.extend(chunk)

    tasks: list[asyncio.Task[None]] = []
    peers.process(2).enter(lambda: tasks.append(peers.process(2).create_task(work())))
    return tasks[0]


@pytest.mark.parametrize("how", ["killed", "power", "cut"])
def test_a_broken_transfer_resumes_where_it_stopped(how: str) -> None:
    peers, data, got = Peers(latency=0.01), pattern(5000), bytearray()
    shelf = FakeSnapshotStore({7: data})
    first = fetching(peers, shelf, got)
    peers.run(0.4)
    assert 0 < len(got) < len(data)
    if how == "cut":
        peers.network.cut("n1", "n2")
    else:
        peers.kill(1, power=how == "power")
    peers.run(5.0)
    assert isinstance(first.exception(), OSError)
    if how == "cut":
        peers.network.repair("n1", "n2")
    else:
        peers.boot(1)
    peers.run(1.0)
    second = fetching(peers, shelf, got, len(got))
    peers.run(5.0)
    assert second.exception() is None
    assert bytes(got) == data


def test_a_transfer_succeeds_on_a_lossy_network() -> None:
    peers, data, got = Peers(loss=0.3), pattern(5000), bytearray()
    task = fetching(peers, FakeSnapshotStore({7: data}), got)
    peers.run(60.0)
    assert task.exception() is None
    assert bytes(got) == data
