"""Deploys equal containers under one DNS name, and checks that there is one cluster, which loses nothing.

Each member is a process in a network namespace of its own, on a bridge without a way out. It finds the others
through the C library's resolver. The run takes about five minutes, and needs user namespaces and `ip`.
"""

import argparse
import itertools
import json
import os
import socket
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

import dns.message
import dns.rdatatype
import dns.rrset

PROGRAM = Path(__file__).with_name("orchestrator_member.py")
GATEWAY = "10.77.0.1"
EQUAL = {"join": "http://shop.internal:7001", "bootstrap_expect": 3}
PATIENCE = 300


def shell(script):
    subprocess.run(["sh", "-ec", script], check=True)


def until(condition):
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.1)


class Container:
    """One process at one address. `said` has the latest of what it has printed."""

    def __init__(self, number, python, arguments, on_line):
        self.address, self.link, self.said = f"10.77.0.{number}", f"veth{number}", {}
        script = (
            f"echo; read _; ip link set lo up; ip address add {self.address}/24 dev eth0; "
            f'ip link set eth0 up; ip route add default via {GATEWAY}; exec "$@"'
        )
        command = ["unshare", "-n", "sh", "-ec", script, "sh", python, PROGRAM]
        command.append(json.dumps(arguments).replace("OWN", f"http://{self.address}:7001"))
        with open(f"{arguments['data_dir']}.log", "a") as log:
            self.process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log
            )
        self.process.stdout.readline()
        shell(f"ip link add {self.link} up master bridge0 type veth peer name eth0 netns {self.process.pid}")
        os.write(self.process.stdin.fileno(), b"\n")
        threading.Thread(target=self._read, args=[on_line], daemon=True).start()

    def _read(self, on_line):
        for line in self.process.stdout:
            if line.endswith(b"\n"):
                self.said.update(said := json.loads(line))
                on_line(said)


class Orchestrator:
    """Starts and stops containers, lists them in DNS, and keeps the ledger of acknowledged writes."""

    def __init__(self, directory):
        self.running, self.ledger, self.clusters = {}, [], set()
        self._directory, self._numbers = directory, itertools.count(10)
        (directory / "resolv.conf").write_text(f"nameserver {GATEWAY}\n")
        shell("ip link add bridge0 up address 02:00:00:00:00:01 type bridge")
        shell(f"ip address add {GATEWAY}/24 dev bridge0")
        subprocess.run(["mount", "--bind", directory / "resolv.conf", "/etc/resolv.conf"], check=True)
        threading.Thread(target=self._serve_names, daemon=True).start()

    def _serve_names(self):
        with socket.socket(type=socket.SOCK_DGRAM) as server:
            server.bind((GATEWAY, 53))
            while True:
                data, caller = server.recvfrom(512)
                response = dns.message.make_response(dns.message.from_wire(data), recursion_available=True)
                question, addresses = response.question[0], [it.address for it in list(self.running.values())]
                if question.rdtype == dns.rdatatype.A and addresses:
                    response.answer.append(dns.rrset.from_text(question.name, 0, "IN", "A", *addresses))
                server.sendto(response.to_wire(), caller)

    def _on_line(self, said):
        if "acknowledged" in said:
            self.ledger.append(said["acknowledged"])
        if "cluster" in said:
            self.clusters.add(said["cluster"])

    def start(self, *names, python=sys.executable, place=EQUAL, number=None):
        """Start containers, by default at new addresses, and wait until they are healthy."""
        for name in names:
            arguments = {"name": name, "data_dir": str(self._directory / name), "secret": "s" * 32, **place}
            arguments |= {
                "election_timeout": 3,
                "heartbeat_interval": 0.5,
                "request_timeout": 60,
            }  # The host is busy.
            self.running[name] = Container(number or next(self._numbers), python, arguments, self._on_line)
        until(lambda: all(self.running[name].said.get("healthy") for name in names))

    def kill(self, *names):
        for container in [self.running.pop(name) for name in names]:
            subprocess.run(["ip", "link", "delete", container.link], check=False, capture_output=True)
            container.process.kill()
            container.process.wait()

    def terminate(self, *names):
        for name in names:
            self.running[name].process.terminate()
        assert [self.running[name].process.wait(PATIENCE) for name in names] == [0] * len(names)
        self.kill(*names)

    def check(self, what):
        """Wait until exactly the running members form the cluster, and compare each with the ledger."""
        ledger = list(self.ledger)
        last = max((index for index, _ in ledger), default=0)
        for said in (each.said for each in self.running.values()):
            until(lambda said=said: said["members"].keys() == self.running.keys() and said["healthy"])
            until(
                lambda said=said: sum(said["members"].values()) == 3 and len(said.get("entries", ())) > last
            )
            assert all(said["entries"][index] == entry for index, entry in ledger)
        assert len(self.clusters) == 1
        print(
            f"{time.strftime('%X')} {what}: one cluster has all {len(ledger)} acknowledged writes", flush=True
        )


def deploy(fleet, members):
    first = [str(number) for number in range(members)]
    fleet.start(*first)
    fleet.check(f"{members} start at once")
    fleet.start(*"abc")
    fleet.terminate(*first)
    fleet.check("blue-green")
    for old, new in zip("abc", "def", strict=True):
        fleet.start(new)
        fleet.terminate(old)
    fleet.check("rolling")
    for old, new in zip("def", "ghi", strict=True):
        fleet.kill(old)
        fleet.start(new)
    fleet.check("each is killed and replaced")
    fleet.kill(*"ghi")
    fleet.start(*"ghi")
    fleet.check("all restart at new addresses")
    fleet.start("j")
    shell(f"ip link set {fleet.running['g'].link} nomaster")
    until(lambda: "g" not in fleet.running["h"].said["members"])
    assert not fleet.running["g"].said["healthy"]
    shell(f"ip link set {fleet.running['g'].link} master bridge0")
    fleet.check("a partition outlasts the healing")


def roll_back(fleet, python):
    place = EQUAL | {"pause": 0.05, "leaves": False, "auto_upgrade": False}
    fleet.start(*"abcd", python=python, place=place)
    fleet.check("the previous release founds")
    for what, release in (("upgrade", sys.executable), ("rollback", python)):
        for name in "abcd":
            fleet.terminate(name)
            fleet.start(name, python=release, place=place)
        fleet.check(f"rolling {what}, to new addresses")
    for what, release, old, new in (
        ("upgrade", sys.executable, "abcd", "efg"),
        ("rollback", python, "efg", "hij"),
    ):
        fleet.start(*new, python=release, place=place)
        for name in old:
            fleet.terminate(name)
        fleet.check(f"blue-green {what}")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--roll-back", metavar="PYTHON", help="instead upgrade from its Oarlock, and go back")
    parser.add_argument("--members", type=int, default=10, help="how many start at once")
    options = parser.parse_args()
    if os.getpid() != 1:  # The namespace of processes ends all members together with this one.
        namespaces = ["unshare", "-rnmpf", "--mount-proc", "--kill-child"]
        os.execvp("unshare", [*namespaces, sys.executable, "-m", __spec__.name, *sys.argv[1:]])
    directory = Path(tempfile.mkdtemp(prefix="oarlock-orchestrator-"))
    print(f"the logs are in {directory}", flush=True)
    if options.roll_back:
        roll_back(Orchestrator(directory), options.roll_back)
    else:
        deploy(Orchestrator(directory), options.members)


if __name__ == "__main__":
    main()
