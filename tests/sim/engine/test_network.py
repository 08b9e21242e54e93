"""The simulated network: the fate of packets and requests, and the reports of ended processes."""

from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from oarlock.sim.engine.loop import ProcessLoop
from oarlock.sim.engine.network import ENDED_PORT, ConnectionRefused, ConnectionReset, Network, Reply
from oarlock.sim.plan import LinkQuality
from tests.sim.worlds import new_process, new_world, run_in


def never() -> bool:
    return False


class Net:
    """Hosts a and b, each with a process; b collects the packets to its port "x"."""

    def __init__(self, **quality: Any) -> None:
        self.world = new_world()
        self.network = Network(
            self.world, msgspec.structs.replace(LinkQuality(), **quality), self.world.stream("network")
        )
        self.got: list[Any] = []
        self.times: list[float] = []
        self.a, self.b = (self.boot(name) for name in "ab")

    def boot(self, name: str) -> ProcessLoop:
        """Start a new process that listens."""
        host = self.network.host(name)
        host.process = process = new_process(self.world, name)
        host.listen({"x": self.receive})
        return process

    def receive(self, source: str, value: Any, answer: Reply) -> None:
        self.got.append(value)
        self.times.append(self.world.now)
        answer(f"{value} answered")

    def send(self, value: Any, **options: Any) -> None:
        self.network.send("a", "b", "x", value, **options)

    def run(self, seconds: float = 10.0) -> None:
        self.world.run(never, self.world.now + seconds)

    def call(self, value: Any = "call", timeout: float = 1.0, **options: Any) -> Any:
        return run_in(self.a, lambda: self.network.call("a", "b", "x", value, timeout, **options))


def test_packets_take_time_and_arrive_in_order() -> None:
    net = Net(latency=0.01, jitter=0.05)
    for number in range(200):
        net.send(number)
    net.run()
    assert net.got == list(range(200))
    assert min(net.times) >= 0.01


def test_packets_overtake_each_other_on_links_without_order() -> None:
    net = Net(jitter=0.05, in_order=False)
    for number in range(200):
        net.send(number)
    net.run()
    assert net.got != list(range(200))
    assert sorted(net.got) == list(range(200))


def test_some_packets_are_lost_and_some_are_duplicated_if_allowed() -> None:
    net = Net(loss=0.3, duplication=0.3)
    for number in range(1000):
        net.send(number, may_double=number < 500)
    net.run()
    low = [number for number in net.got if number < 500]
    high = [number for number in net.got if number >= 500]
    assert 250 < len(set(low)) < 480
    assert len(low) - len(set(low)) > 40
    assert 280 < len(high) == len(set(high)) < 420


def test_a_cut_link_carries_nothing_in_that_direction_and_loses_packets_in_flight() -> None:
    net = Net(latency=1.0, jitter=0.0)
    net.send("on its way")
    net.run(0.5)
    net.network.cut("a", "b")
    net.network.cut("a", "b")
    net.send("in vain")
    net.network.repair("a", "b")
    net.run()
    assert net.got == []
    net.network.repair("a", "b")
    net.send("through")
    net.run()
    assert net.got == ["through"]


def test_healing_the_network_ends_slow_links() -> None:
    net = Net(latency=0.001, jitter=0.0)
    net.network.slow("a", "b", 3.0)
    net.send(1)
    net.run()
    assert net.times == [pytest.approx(3.001)]
    net.network.cut("a", "b")
    net.network.heal()
    net.send(2)
    net.run()
    assert net.times[1] == pytest.approx(10.001)


@pytest.mark.parametrize(("bytes_per_second", "in_order"), [(0.0, False), (2e5, True)])
def test_healing_ends_reordering_if_the_bandwidth_is_limited(bytes_per_second: float, in_order: bool) -> None:
    net = Net(jitter=0.05, in_order=False)
    net.network.heal(bytes_per_second)
    for number in range(200):
        net.send(number)
    net.run()
    assert sorted(net.got) == list(range(200))
    assert (net.got == sorted(net.got)) is in_order


def test_bandwidth_and_queue_of_a_link_are_limited() -> None:
    net = Net(latency=0.0, jitter=0.0, bytes_per_second=1000.0, queue_bytes=2500)
    for number in range(10):
        net.send(number, size=1000)
    net.network.send("a", "b", "y", "another port has a queue of its own", size=1000)
    net.run()
    assert net.got == [0, 1]
    assert net.times == [pytest.approx(1.0), pytest.approx(2.0)]
    net.send("large", size=100_000)
    net.run(200.0)
    assert net.got[2:] == ["large"], "a packet of any size gets through an empty queue"


def test_a_paused_process_reads_its_buffers_later() -> None:
    net = Net(queue_bytes=3000)
    net.b.pause()
    for number in range(10):
        net.send(number, size=1000)
    net.run()
    assert net.got == []
    net.b.resume()
    net.run()
    assert net.got == [0, 1, 2]
    net.b.pause()
    net.send("again", size=1000)
    net.run()
    net.b.resume()
    net.run()
    assert net.got[3:] == ["again"], "reading frees room in the queue"


def test_a_request_is_answered() -> None:
    assert Net().call("hello") == "hello answered"


def test_a_request_is_refused_without_a_listener_and_unanswered_without_power() -> None:
    net = Net()
    net.b.end()
    with pytest.raises(ConnectionRefused):
        net.call()
    net.network.hosts["b"].powered = False
    with pytest.raises(TimeoutError) as raised:
        net.call()
    assert not isinstance(raised.value, ConnectionReset)
    assert net.world.now > 1.0


def silent(source: str, value: Any, answer: Reply) -> None:
    """Accept a request without answering it."""


def test_a_request_to_a_process_that_dies_fails_at_once_with_an_unknown_outcome() -> None:
    net = Net()
    net.network.hosts["b"].ports["x"] = silent

    def die() -> None:
        net.b.end()
        net.network.ended("b")

    net.world.at(0.5, die)
    with pytest.raises(ConnectionReset):
        net.call(timeout=100.0)
    assert net.world.now < 0.6
    assert net.network.hosts["b"].calls == {}


def test_a_request_to_a_process_that_loses_power_times_out() -> None:
    net = Net()
    net.network.hosts["b"].ports["x"] = silent
    net.world.at(0.5, net.b.end)
    with pytest.raises(TimeoutError):
        net.call(timeout=3.0)
    assert net.world.now == pytest.approx(3.0)


@pytest.mark.parametrize("resent", [False, True])
def test_lost_requests_are_resent_only_if_that_is_requested(resent: bool) -> None:
    net = Net(loss=0.5)
    lost = 0
    for _ in range(40):
        try:
            net.call(timeout=5.0, resent=resent)
        except TimeoutError:
            lost += 1
    assert (lost == 0) == resent


def test_the_refusal_of_a_packet_names_the_last_process_that_listened() -> None:
    net, refused = Net(), list[int]()
    net.boot("b").end()
    net.send("anybody?", refused=refused.append)
    net.run()
    assert refused == [2]
    net.network.hosts["b"].powered = False
    net.send("anybody?", refused=refused.append)
    net.run()
    assert refused == [2]


def test_the_end_of_a_process_is_reported_to_all_reachable_hosts() -> None:
    net = Net()
    told: list[tuple[str, str, int]] = []

    def listener(name: str) -> Callable[[str, Any, Reply], None]:
        return lambda source, number, answer: told.append((name, source, number))

    for name in "acd":
        if name != "a":
            net.boot(name)
        net.network.hosts[name].ports[ENDED_PORT] = listener(name)
    net.network.cut("b", "d")
    net.b.end()
    net.network.ended("b")
    net.run()
    assert told == [("a", "b", 1), ("c", "b", 1)]
