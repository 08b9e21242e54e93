"""Simulates equal containers under one DNS name: production `Node`s that found, move and heal.

An orchestrator kills, moves, pauses and cuts off containers at any time. It gives up a member's data only
while all members are healthy, and in no other way waits for the cluster. Run more seeds with
`python -m tests.sim.fleet FIRST LAST`, and add `--log` to see what happens.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import logging
import socket
from contextlib import suppress
from pathlib import Path

from oarlock.errors import OarlockError, RequestError, StorageError, UsageError
from oarlock.monitoring.health import catch_up, problem_of
from oarlock.node.node import Node
from oarlock.node.ports import Application, Environment, NodeSettings
from oarlock.node.self_adding import Callers
from oarlock.raft import Config, Member
from oarlock.raft.types import Change
from oarlock.runtime.leaving import leave
from oarlock.runtime.settings import Host, MemberAttributes, SnapshotPolicy
from oarlock.runtime.startup import Step
from oarlock.sim.engine.disk import Disk, DiskWorker
from oarlock.sim.engine.event_log import EventLog
from oarlock.sim.engine.loop import ProcessLoop
from oarlock.sim.engine.network import Network
from oarlock.sim.engine.transport import asking, url_of
from oarlock.sim.engine.world import World
from oarlock.sim.plan import DiskQuality, LinkQuality
from tests.runtime.cluster import Journal
from tests.sim.moving_transport import MovingTransport

VOTERS = 3
ADDRESSES = [f"10.0.0.{number}" for number in range(1, 13)]
"""There are few, so that members get each other's."""
PATIENCE = 150.0
CONFIG = Config(id=1, election_timeout=2.0, heartbeat_interval=0.4)


class Failure(Exception):
    """A check of the fleet has failed."""


class Container(Application):
    """A named member with its volume. Like a `Replica`, it exits after a failure, and is restarted."""

    def __init__(self, fleet, name):
        self.fleet, self.name = fleet, name
        self.disk = Disk(
            DiskQuality(), fleet.world.stream(f"{name}/{fleet.world.now}"), lambda: fleet.world.now
        )
        self.host = self.node = self.runtime = self.journal = None
        self.is_wanted = True

    @property
    def can_reopen(self):
        return not self.journal.commands

    def open(self, directory, parts):
        return self.journal

    def start(self):
        fleet = self.fleet
        if self.host.alive or not self.is_wanted:
            return
        self.host.process = loop = ProcessLoop(
            fleet.world,
            self.name,
            job_seconds=self.disk.work_seconds,
            on_error=lambda message, error: fleet.fail(f"{self.name}: {message}: {error!r}"),
        )
        self.journal, self._mount = Journal(), self.disk.mount()
        loop.enter(lambda: loop.create_task(self._run(loop)))

    def kill(self):
        if self.host.alive:
            self.host.process.end(self._mount.cut_short)
            self._mount.end()
            self.disk.lose_power()
            self.host.ports.clear()
            self.node = self.runtime = None
            self.fleet.network.ended(self.host.name)

    def spawn(self, work):
        self.host.process.enter(lambda: self.host.process.create_task(work()))

    def problem(self):
        """Return what `Replica.health` would."""
        if self.runtime is None and self.node is None:
            return "it is not running"
        found = []
        self.host.process.enter(lambda: found.append(self.node.status()))
        if not found:
            return "it is paused"
        return problem_of(found[0]) or ("its promotion is due" if Step.PROMOTION in found[0].starting else "")

    async def _run(self, loop):
        self.node = self._make_node(loop)
        try:
            self.runtime = runtime = await self.node.start()
            for work in (catch_up(runtime, 0.5), self._write(runtime)):
                runtime.spawn(work)
            raise await runtime.failed
        except (StorageError, UsageError) as error:
            self.fleet.note(f"{self.name} exits: {error}")
        loop.world.soon(self._restart, loop)

    def _restart(self, loop):
        if self.host.process is loop:
            self.kill()
            loop.world.after(1.0, self.start)

    async def _write(self, runtime):
        while True:
            await asyncio.sleep(self.fleet.random.expovariate(0.2))
            data = str(next(self.fleet.numbers)).encode()
            with suppress(RequestError):
                self.fleet.acknowledge(runtime.cluster_id, await runtime.submit(data), data)

    def _make_node(self, loop):
        fleet, url = self.fleet, url_of(self.host.name)
        random = fleet.world.stream(f"process {next(fleet.numbers)}")
        settings = NodeSettings(
            name=self.name,
            peer_urls=(url,),
            peers=(Member(0, self.name, (url,)),),
            data_dir=Path("/data") if fleet.has_disks else None,
            bootstrap=None,
            join=(url_of("shop"),),
            config=CONFIG,
            own=MemberAttributes(client_urls=(f"http://{self.name}:80",)),
            policy=SnapshotPolicy(entries=30, trailing_entries=10),
            add_self=True,
            max_voters=fleet.max_voters,
            bootstrap_expect=VOTERS,
            callers=Callers.AUTHENTICATED,
        )
        environment = Environment(
            make_transport=self._make_transport,
            ask=asking(fleet.network, self.host.name),
            look_up=fleet.look_up,
            surveys=True,
            files=self._mount.files,
            host=lambda: Host(random=random),
            random=random,
            date=lambda: 1 + fleet.world.now,
            boot_id=f"{random.getrandbits(128):032x}",
            segment_bytes=8192,
            log_options=lambda: {"worker": DiskWorker(loop, self.disk), "random": random},
        )
        return Node(settings, self, environment)

    async def _make_transport(self, cluster_id, member_id, on_round_trip):
        self.host.listened = next(self.fleet.numbers)  # A member's processes are ordered across hosts.
        return MovingTransport(
            self.fleet.network,
            self.host,
            member_id,
            lambda messages: self.fleet.check_voters(self),
            cluster_id=cluster_id,
            silence_max=CONFIG.election_timeout,
        )


class Fleet:
    """One run. `run` raises `Failure`."""

    def __init__(self, seed, show=None):
        self.world = World(seed, EventLog(sink=show))
        self.random = self.world.stream("orchestrator")
        self.network = Network(
            self.world, LinkQuality(latency=0.002, jitter=0.005), self.world.stream("network")
        )
        self.has_disks = self.random.random() < 0.8
        self.max_voters = self.world.stream("voters").choice([VOTERS, VOTERS, VOTERS + 2])
        self.numbers = itertools.count(1)
        self.containers = []
        self.ledger, self._cluster_id = {}, 0
        self._records = [(-1.0, [])]
        """Since when DNS has listed which addresses."""
        self._lag = self.random.choice([0.0, 1.0, 5.0])
        self._voters_min = VOTERS
        self._failure = ""
        for address in ADDRESSES:
            self.network.host(address)

    def run(self, steps=6):
        try:
            self._found()
            for _ in range(steps):
                self.random.choice(self._faults())()
                self.wait(self.random.choice([0.05, 0.5, 3.0, 10.0]))
            self.settle()
            self._check_ledger()
        finally:
            self.world.end()

    # ---- Called by the containers

    def note(self, text):
        self.world.note("-", "fault", text)

    def fail(self, why):
        self._failure = self._failure or why
        self.world.halt()

    async def look_up(self, name, port):
        hosts = [name]
        if name == "shop":
            as_of = max(self.world.now - self.random.uniform(0.0, self._lag), 0.0)
            hosts = next(listed for since, listed in reversed(self._records) if since <= as_of)
        if not hosts:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (host, port)) for host in hosts]

    def acknowledge(self, cluster_id, position, data):
        self._cluster_id = self._cluster_id or cluster_id
        if cluster_id != self._cluster_id:
            self.fail("two clusters have acknowledged writes")
        elif self.ledger.setdefault(position, data) != data:
            self.fail(f"two writes were acknowledged at position {position}")

    def check_voters(self, container):
        runtime = container.runtime
        if (
            runtime
            and runtime.leader_id == runtime.node_id
            and len(runtime.configuration.voters) < self._voters_min
        ):
            self.fail(f"{container.name} has let the number of voters fall")

    # ---- What the orchestrator does

    def _faults(self):
        planned = [self._replace, self._wipe, self._roll, self._drain, self._remove]
        return [self._isolate, self._pause, *planned, *[self._crash, self._move] * 2 * self.has_disks]

    def _found(self):
        spread = self.random.choice([0.0, 0.3, 5.0])
        for _ in range(self.random.randint(VOTERS, 6)):
            self.add()
            self.wait(spread)
        if self.has_disks:
            self.wait(0.5)
            self.restart([self.random.choice(self.containers)], move=self.random.random() < 0.5)
        # Until its voters have stored their IDs, a crash of a majority is the loss of that majority.
        self.until(lambda: "" if any(not each.problem() for each in self.containers) else "none is healthy")

    def _crash(self):
        self.restart(self._some(), move=False)

    def _move(self):
        self.restart(self._some(), move=True)

    def restart(self, containers, move):
        self.note(f"{'move' if move else 'crash'} {' '.join(each.name for each in containers)}")
        for container in containers:
            container.kill()
        if move:
            self._place(containers)
        for container in containers:
            self.world.after(self.random.choice([0.0, 0.2, 5.0, 40.0]), container.start)

    def _isolate(self):
        inside = [each.host.name for each in self._some()]
        links = [(one, other) for one in inside for other in ADDRESSES if other not in inside]
        seconds = self.random.choice([3.0, 31.0, 45.0])
        self.note(f"isolate {' '.join(inside)} for {seconds} s")
        for link in (*links, *(link[::-1] for link in links)):
            self.network.cut(*link)
            self.world.after(seconds, self.network.repair, *link)

    def _pause(self):
        seconds = self.random.choice([3.0, 45.0])
        for container in self._some():
            if container.host.alive:
                self.note(f"pause {container.name} for {seconds} s")
                container.host.process.pause()
                self.world.after(seconds, container.host.process.resume)

    def _replace(self):
        self._until_healthy()
        old, next_one = self.random.sample(self.containers, 2)
        self.delete(old)
        self.add()
        if self.random.random() < 0.5:  # A deployment waits only for the member that it has just started.
            self.until(self.containers[-1].problem)
            self.delete(next_one)
            self.add()

    def _wipe(self):
        self._until_healthy()
        self.delete(old := self.random.choice(self.containers))
        self.add(old.name)

    def _roll(self):
        old = self.random.choice(self.containers)
        self.add()
        self.settle()
        runtime = old.runtime

        async def configuration():
            return runtime.committed_configuration

        self._operate(old, lambda: leave(runtime.status, configuration, runtime.change_membership, 30.0))
        self.delete(old)

    def _drain(self):
        """Replace two members that shut down without leaving, as soon as both new ones are healthy."""
        self.settle()
        going = self.random.sample(self.containers, 2)
        self.add()
        self.add()
        self.settle()
        for old in going:
            self._operate(old, old.node.close)
            self.delete(old)

    def _remove(self):
        self.add()
        self.settle()
        old, operator = self.random.sample(self.containers, 2)
        member_id = old.runtime.node_id
        old.kill()
        self._operate(operator, lambda: operator.runtime.change_membership(Change(remove=(member_id,)), 30.0))
        if self.has_disks:
            self.restart([old], move=self.random.random() < 0.5)
            self.wait(60.0)
            if old.runtime and old.runtime.node_id in operator.runtime.configuration.ids:
                raise Failure(f"{old.name} was removed, and has returned")
        self.delete(old)

    def _operate(self, container, change):
        """Make a change that may cost a voter, and wait for its outcome."""
        done = []

        async def operate():
            try:
                await change()
            except OarlockError as error:
                self.fail(f"a change at {container.name} has failed: {error}")
            done.append(True)

        self._voters_min = VOTERS - 1
        container.spawn(operate)
        self.until(lambda: "" if done else "a change has not ended")

    def _some(self):
        count = self.random.choice([1, 1, 2, len(self.containers)])
        return self.random.sample(self.containers, count)

    def add(self, name=None):
        self.containers.append(container := Container(self, name or f"m{next(self.numbers)}"))
        self._place([container])
        container.start()

    def delete(self, container):
        self.note(f"delete {container.name}")
        container.kill()
        container.is_wanted = False
        self.containers.remove(container)
        self._place([])

    def _place(self, containers):
        taken = {each.host.name for each in self.containers if each not in containers}
        free = [address for address in ADDRESSES if address not in taken]
        for container, address in zip(containers, self.random.sample(free, len(containers)), strict=True):
            self.note(f"{container.name} gets {address}")
            container.host = self.network.hosts[address]
            container.host.process = None
        self._records.append((self.world.now, [each.host.name for each in self.containers]))

    # ---- Waiting and checking

    def wait(self, seconds):
        self.world.run(lambda: False, self.world.now + self.random.uniform(0.5, 1.0) * seconds)
        if failure := self._failure or next(self.world.unretrieved(), ""):
            raise Failure(failure)

    def until(self, problem):
        deadline = self.world.now + PATIENCE
        while why := problem():
            if self.world.now > deadline:
                raise Failure(f"after {PATIENCE} s, {why}")
            self.wait(0.5)

    def _health_problem(self):
        return "; ".join(f"{each.name}: {why}" for each in self.containers if (why := each.problem()))

    def _until_healthy(self):
        self.until(self._health_problem)

    def settle(self):
        """Wait until exactly the containers form the cluster, at their addresses, with enough voters."""
        wanted = {each.name: (url_of(each.host.name), f"http://{each.name}:80") for each in self.containers}

        def membership_problem():
            for container in self.containers:
                configuration = container.runtime.committed_configuration
                found = {each.name: each.peer_urls + each.client_urls for each in configuration.members}
                if found != wanted or len(configuration.voters) != min(len(wanted), self.max_voters):
                    return f"{container.name} has {configuration}"
            return ""

        self.until(lambda: self._health_problem() or membership_problem())
        self._voters_min = VOTERS

    def _check_ledger(self):
        self.until(lambda: "" if self.ledger else "no write was acknowledged")
        ledger = dict(self.ledger)

        def missing():
            for container in self.containers:
                if not ledger.items() <= dict(enumerate(container.journal.commands, 1)).items():
                    return f"{container.name} lacks an acknowledged write"
            return ""

        self.until(missing)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("first", type=int)
    parser.add_argument("last", type=int)
    parser.add_argument("--log", action="store_true")
    options = parser.parse_args()
    failed = 0
    for seed in range(options.first, options.last + 1):
        fleet = Fleet(seed, print if options.log else None)
        logging.getLogger("oarlock").handlers = [
            _Notes(fleet.world) if options.log else logging.NullHandler()
        ]
        logging.getLogger("oarlock").setLevel(logging.INFO)
        try:
            fleet.run()
        except Failure as failure:
            failed += 1
            print(f"seed {seed} fails at {fleet.world.now:.1f} s: {failure}", flush=True)
    print(f"{options.last + 1 - options.first - failed} passed, {failed} failed")
    return bool(failed)


class _Notes(logging.Handler):
    """Writes the members' log lines into the event log."""

    def __init__(self, world):
        super().__init__()
        self._world = world

    def emit(self, record):
        with suppress(RuntimeError):  # No process is running when the world ends.
            self._world.note(asyncio.get_running_loop().name, "admin", record.getMessage())


if __name__ == "__main__":
    raise SystemExit(main())
