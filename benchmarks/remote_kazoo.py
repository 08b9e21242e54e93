"""Lock handovers and queue items per second: remote clients beside kazoo on three ZooKeeper servers.

    apt-get install zookeeper && pip install kazoo
    python benchmarks/remote_kazoo.py --workers 4 --seconds 10 --rounds 3

Both clusters run on this machine, and fsync their logs. Each worker is a process with a blocking client. The
workers contend for one lock, or each adds an item to one queue, takes an item and acknowledges it. kazoo's
queue is `LockingQueue`, which like ours does not lose the item of a worker that dies.
"""

import argparse
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from harness.report import print_table, ratio_of_rounds, rounded
from remote_members import members

from oarlock.server.processes import HOST, PortReservation

CLASS_PATH = "/usr/share/java/zookeeper.jar:/usr/share/java/slf4j-nop.jar"
PROGRAMS = {
    ("lock", "oarlock"): """
from oarlock.sync import connect
from harness.report import print_table, ratio_of_rounds, rounded
from remote_members import Bench
client = connect(Bench, endpoints)
def step():
    with client.lock("door"):
        pass
""",
    ("lock", "kazoo"): """
from kazoo.client import KazooClient
client = KazooClient(endpoints)
client.start(120)
lock = client.Lock("/door")
def step():
    with lock:
        pass
""",
    ("queue", "oarlock"): """
from oarlock.sync import connect
from harness.report import print_table, ratio_of_rounds, rounded
from remote_members import Bench, Queue
client = connect(Bench, endpoints)
queue = client.part(client.machine.items)
def step():
    queue.submit(Queue.put, b"item")
    with queue.take():
        pass
""",
    ("queue", "kazoo"): """
from kazoo.client import KazooClient
client = KazooClient(endpoints)
client.start(120)
queue = client.LockingQueue("/items")
def step():
    queue.put(b"item")
    queue.get()
    queue.consume()
""",
}
WORKER = """
import logging, sys, time
logging.disable()
endpoints, seconds = sys.argv[1], float(sys.argv[2])
{program}
step()
print(flush=True)
input()
count, end = 0, time.monotonic() + seconds
while time.monotonic() < end:
    step()
    count += 1
print(count, flush=True)
"""


@contextmanager
def zookeeper(directory: Path, ports: PortReservation) -> Iterator[str]:
    """Run three servers with the default durability, and yield their addresses."""
    servers = "".join(f"server.{number}={HOST}:{ports.take()}:{ports.take()}\n" for number in (1, 2, 3))
    addresses = []
    with ExitStack() as stack:
        for number in (1, 2, 3):
            (data := directory / f"zookeeper-{number}").mkdir()
            (data / "myid").write_text(str(number))
            addresses.append(f"{HOST}:{(port := ports.take())}")
            (data / "zoo.cfg").write_text(
                f"tickTime=2000\ninitLimit=10\nsyncLimit=5\ndataDir={data}\nclientPort={port}\n"
                f"clientPortAddress={HOST}\nadmin.enableServer=false\nforceSync=yes\n{servers}"
            )
            main_class = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
            process = subprocess.Popen(["java", "-Xmx512m", "-cp", CLASS_PATH, main_class, data / "zoo.cfg"])
            stack.enter_context(process)
            stack.callback(process.kill)
        yield ",".join(addresses)


def rate(program: str, endpoints: str, workers: int, seconds: float) -> float:
    command = [sys.executable, "-c", WORKER.format(program=program), endpoints, str(seconds)]
    with ExitStack() as stack:
        pipes = []
        for _ in range(workers):
            process = subprocess.Popen(
                command, cwd=Path(__file__).parent, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
            )
            stack.enter_context(process)
            stack.callback(process.kill)
            pipes.append((process.stdin, process.stdout))
        for _, output in pipes:
            output.readline()
        for input_, _ in pipes:
            print(file=input_, flush=True)
        return sum(int(output.readline()) for _, output in pipes) / seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--workers", type=int, default=4)
    parser.add_argument("--seconds", type=float, default=10)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--warm-up", type=float, default=20, help="seconds per load, for Java's compiler")
    parser.add_argument("--loads", nargs="+", default=["lock", "queue"], choices=["lock", "queue"])
    parser.add_argument("--directory", help="for the data of both clusters")
    options = parser.parse_args()
    rows = []
    with (
        tempfile.TemporaryDirectory(dir=options.directory) as directory,
        closing(PortReservation()) as ports,
        members(Path(directory), ports) as ours,
        zookeeper(Path(directory), ports) as theirs,
    ):
        endpoints = {"oarlock": ",".join(ours), "kazoo": theirs}
        for load in options.loads:
            rate(PROGRAMS[load, "kazoo"], theirs, options.workers, options.warm_up)
            rates: dict[str, list[float]] = {name: [] for name in endpoints}
            for _ in range(options.rounds):
                for name, where in endpoints.items():
                    rates[name].append(rate(PROGRAMS[load, name], where, options.workers, options.seconds))
            medians = (rounded(statistics.median(each), "/s") for each in rates.values())
            rows.append([load, *medians, ratio_of_rounds(rates["oarlock"], rates["kazoo"])])
    print_table(["load", "Oarlock", "kazoo", "ratio"], rows)


if __name__ == "__main__":
    main()
