"""Three real members on slow links, or with a name whose lookups hang. It prints what happened, as JSON.

    unshare -r --net --mount --pid --mount-proc --kill-child python -m tests.integration.bad_network ready

In these namespaces it needs no special rights, reaches no other network, and leaves no process behind.
"""

import argparse
import asyncio
import json
import os
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path

import oarlock
from oarlock.cli.tools.doctor import gather
from oarlock.client import Client
from oarlock.monitoring.doctor import diagnose
from oarlock.ready.statuses import gather_statuses
from oarlock.runtime.status import Status
from tests.polling import PATIENCE, comes_true

OARLOCK = (sys.executable, "-m", "oarlock")
HOSTS = {"a": "10.9.0.1", "b": "10.9.0.2", "c": "10.9.0.3"}


def run(command):
    subprocess.run(command.split(), check=True, stdout=subprocess.DEVNULL)


def make_hosts():
    """Give each member a namespace with one link to a bridge, on which this process is the client."""
    run("mount -t tmpfs none /run")
    for command in ("link add hub type bridge", "address add 10.9.0.100/24 dev hub", "link set hub up"):
        run(f"ip {command}")
    for name, address in HOSTS.items():
        run(f"ip netns add {name}")
        run(f"ip link add to-{name} type veth peer name uplink netns {name}")
        run(f"ip link set to-{name} master hub up")
        for command in (f"address add {address}/24 dev uplink", "link set uplink up", "link set lo up"):
            run(f"ip -n {name} {command}")


def limit_uplinks(rate, queue):
    """Limit what each member sends. The leader's two followers therefore share its bandwidth."""
    for name in HOSTS:
        run(f"tc -n {name} qdisc replace dev uplink root tbf rate {rate} burst 32k latency {queue}")


class Cluster:
    """What the scenarios need of three members."""

    def __init__(self):
        self.processes = {}

    def start(self, name):
        with open(f"{name}.log", "a") as log:
            command = ("ip", "netns", "exec", name, *OARLOCK, *self.arguments(name))
            self.processes[name] = subprocess.Popen(command, stdout=log, stderr=log)

    def kill(self, name):
        process = self.processes.pop(name)
        process.kill()
        process.wait()

    async def answers(self):
        """Return the result of `statuses`, and assert that all running members have answered in time."""
        statuses = await self.statuses()
        assert sum(isinstance(each, Status) for each in statuses.values()) == len(self.processes), statuses
        return statuses

    async def leader(self):
        """Return the leader's status, once all running members follow it and have applied its log."""

        async def settled():
            statuses = [each for each in (await self.answers()).values() if isinstance(each, Status)]
            leaders = [each for each in statuses if each.role == "leader"]
            assert len(leaders) == 1
            assert {(each.leader, each.applied_index) for each in statuses} == {
                (leaders[0].id, leaders[0].last_index)
            }
            return leaders[0]

        return await comes_true(settled)


class Servers(Cluster):
    largest = (3 << 19) - 100

    def __init__(self, election_timeout):
        super().__init__()
        self._flags = (f"--election-timeout={round(1000 * election_timeout)}",) if election_timeout else ()

    def arguments(self, name):
        peers = ",".join(f"{each}=http://{address}:2380" for each, address in HOSTS.items())
        peer, client = f"http://{HOSTS[name]}:2380", f"http://{HOSTS[name]}:2379"
        return (
            *("serve", f"--name={name}", f"--data-dir={name}", f"--initial-cluster={peers}", *self._flags),
            *(f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"),
            *(f"--listen-client-urls={client}", f"--advertise-client-urls={client}"),
        )

    def statuses(self):
        return gather(tuple(f"{HOSTS[name]}:2379" for name in self.processes), 2.0)

    async def write(self, name, size):
        async with Client(f"{HOSTS[name]}:2379", timeout=PATIENCE) as client:
            await client.put("large", os.urandom(size))

    async def read(self, name):
        async with Client(f"{HOSTS[name]}:2379", timeout=PATIENCE) as client:
            await client.get("other")


class ReadyMembers(Cluster):
    largest = (2 << 20) - 300

    def __init__(self, election_timeout, hosts=HOSTS):
        super().__init__()
        self._hosts = hosts
        self._timeout = PATIENCE if election_timeout else 25.0  # a fifth of it is the timeout of an attempt
        places = (f"{name}={host}" for name, host in hosts.items())
        subprocess.run((*OARLOCK, "replica", "init", "files", *places), check=True, stdout=subprocess.DEVNULL)
        for file in (Path(f"files/{name}.toml") for name in hosts if election_timeout):
            file.write_text(f"election_timeout = {election_timeout}\n{file.read_text()}")

    def arguments(self, name):
        return "replica", "serve", "--config", f"files/{name}.toml"

    def statuses(self):
        return gather_statuses(Path("files/admin.toml"), 2.0)

    def _connect(self, name):
        lines = Path("files/client.toml").read_text().splitlines()
        endpoints = f'endpoints = ["https://{self._hosts[name]}:7101"]'
        own = Path(f"files/client-of-{name}.toml")
        own.write_text("\n".join(endpoints if line.startswith("endpoints") else line for line in lines))
        own.chmod(0o600)
        return oarlock.connect(own, request_timeout=self._timeout)

    async def write(self, name, size):
        async with self._connect(name) as cluster:
            await cluster.queue("large", bytes).put(os.urandom(size))

    async def read(self, name):
        async with self._connect(name) as cluster:
            await cluster.counter("other").get("key")


async def timed(work):
    began = time.monotonic()
    await work
    return time.monotonic() - began


async def slow_links(cluster, rate, queue):
    """Write the largest command through a follower, and then kill the leader in the middle of another one."""
    for name in HOSTS:
        cluster.start(name)
    await cluster.leader()
    await cluster.write("a", cluster.largest)  # the sockets' buffers grow while the links are fast
    before = await cluster.leader()
    limit_uplinks(rate, queue)
    follower, other = (name for name in HOSTS if name != before.name)
    writing = asyncio.create_task(timed(cluster.write(follower, cluster.largest)))
    reads = []
    while not writing.done():
        reads += await asyncio.gather(*(timed(cluster.read(name)) for name in HOSTS))
        await asyncio.wait([writing], timeout=0.2)
    found = {"write_seconds": await writing, "reads": len(reads), "longest_read_seconds": max(reads)}
    after = await cluster.leader()
    found["new_terms"] = after.term - before.term
    found["copies_per_follower"] = round((bytes_sent(after) - bytes_sent(before)) / cluster.largest / 2)

    writing = asyncio.create_task(cluster.write(after.name, cluster.largest))

    async def is_sending():
        [now] = [each for each in (await cluster.answers()).values() if each.name == after.name]
        assert bytes_sent(now) > bytes_sent(after) + cluster.largest

    await comes_true(is_sending)
    cluster.kill(after.name)
    writing.cancel()
    found["failover_seconds"] = await timed(comes_true(lambda: cluster.read(other), oarlock.OarlockError))
    with suppress(asyncio.CancelledError, oarlock.OarlockError):
        await writing
    return found


def bytes_sent(status):
    return sum(peer.connection.sent_bytes for peer in status.peers)


def resolve(*names):
    Path("hosts").write_text("".join(f"{HOSTS[name]} {name}.test\n" for name in names))


def use_own_names():
    resolve(*HOSTS)
    Path("resolv.conf").write_text("nameserver 10.9.0.100\noptions timeout:30 attempts:5\n")
    for file in ("hosts", "resolv.conf"):
        run(f"mount --bind {file} /etc/{file}")


async def dead_name(election_timeout):
    """Let host a vanish together with its name, and restart b. The name server never answers."""
    use_own_names()
    cluster = ReadyMembers(election_timeout, {name: f"{name}.test" for name in HOSTS})
    with socket.socket(type=socket.SOCK_DGRAM) as name_server:
        name_server.bind(("10.9.0.100", 53))
        for name in HOSTS:
            cluster.start(name)
        await cluster.leader()
        await cluster.write("a", 1)
        resolve("b", "c")
        cluster.kill("a")

        async def is_logged():
            assert "the lookup of the name a.test hangs" in Path("c.log").read_text()  # noqa: ASYNC240

        await comes_true(is_logged)
        cluster.kill("b")
        cluster.start("b")
        seconds = await timed(cluster.write("b", 1))
        findings = [each.text for each in diagnose(await comes_true(cluster.answers))]
    return {"restart_seconds": seconds, "findings": findings}


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("scenario", choices=["server", "ready", "dead-name"])
    parser.add_argument("--rate", default="4mbit")
    parser.add_argument("--queue", default="50ms", help="how long a packet may wait at an uplink")
    parser.add_argument("--election-timeout", type=float, help="in seconds")
    given = parser.parse_args()
    run("ip link set lo up")
    make_hosts()
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory:
        os.chdir(directory)
        if given.scenario == "dead-name":
            work = dead_name(given.election_timeout)
        else:
            kind = Servers if given.scenario == "server" else ReadyMembers
            work = slow_links(kind(given.election_timeout), given.rate, given.queue)
        try:
            print(json.dumps(asyncio.run(work)))
        finally:
            for log in sorted(Path().glob("*.log")):
                print(f"{log}:\n{log.read_text()}", file=sys.stderr)


if __name__ == "__main__":
    main()
