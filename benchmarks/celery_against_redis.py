"""Run one Celery app on three ready members, and on three Redis servers with Sentinel that fsync every write.

It counts the accepted tasks that a failover loses, times the return of a killed worker's tasks, and measures
the rate with 12 producers. It runs in a network namespace of its own, and needs `redis-server`, `nft` and
the packages of `celery[redis]`.

    .venv/bin/python benchmarks/celery_against_redis.py rate --rounds 1
    .venv/bin/python benchmarks/celery_against_redis.py rate --queues 50
"""

import argparse
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from statistics import median
from typing import Any
from urllib.request import urlopen

import redis
from harness import peers
from harness.meters import cpu_seconds
from harness.report import machine, print_table, ratio_of_rounds, rounded, warn_if_unoptimized
from harness.systems import in_turn

import oarlock.sync

HOST, REPLICAS_HOST = "127.0.0.1", "127.0.0.2"
APP = Path(__file__).parent / "harness/celery_app.py"
PATIENCE = 60.0
PRODUCERS = 12


def until(condition: Callable[[], object], seconds: float = PATIENCE) -> bool:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.02)
    return True


class System:
    """Three servers, with workers and producers, which all run until the stack is closed.

    Attributes:
        servers: The servers' processes, with the primary or the leader first.
        cut: The rules of nftables that keep the servers from reaching each other.
    """

    def __init__(self, stack: ExitStack) -> None:
        self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=peers.data_directory())))
        self.stack = stack
        self.servers: list[subprocess.Popen[bytes]] = []
        self.settings: dict[str, Any] = {}
        self.cut: list[str] = []
        for name in ("accepted", "started", "ran"):
            (self.directory / name).touch()

    def spawn(self, *command: Any, **options: Any) -> subprocess.Popen[bytes]:
        variables = {"SETTINGS": json.dumps(self.settings), "PYTHONPATH": str(APP.parent)}
        variables["PYTHONWARNINGS"] = "ignore"  # Celery warns of the root user of the namespace.
        options = {"stdout": subprocess.DEVNULL, "env": os.environ | variables, **options}
        process = subprocess.Popen(
            list(map(str, command)), cwd=self.directory, start_new_session=True, **options
        )
        self.stack.callback(kill, self.stack.enter_context(process))
        return process

    def start_oarlock(self) -> None:
        subprocess.run(
            [sys.executable, "-m", "oarlock", "replica", "init", ".", *(f"{name}={HOST}" for name in "abc")],
            cwd=self.directory,
            stdout=subprocess.DEVNULL,
            check=True,
        )
        serve = sys.executable, "-m", "oarlock", "replica", "serve", "--log-level", "error", "--config"
        members = [self.spawn(*serve, f"{name}.toml") for name in "abc"]
        with oarlock.sync.connect(self.directory / "client.toml", request_timeout=PATIENCE) as cluster:
            cluster.wait_for_leader()

        def is_follower(member: subprocess.Popen[bytes]) -> bool:
            with suppress(OSError), urlopen(f"http://{HOST}:720{members.index(member) + 1}/status") as page:
                return json.load(page)["role"] != "leader"
            return True

        self.servers = sorted(members, key=is_follower)
        url = f"oarlock://{self.directory / 'client.toml'}"
        self.settings = {"broker_url": url, "result_backend": url}
        self.cut = ["tcp dport 7001-7003 drop", "tcp sport 7001-7003 drop"]

    def start_redis(self) -> None:
        flags = "--appendonly yes --appendfsync always --repl-diskless-sync-delay 0"
        for port in (6379, 6380, 6381):
            (data := self.directory / str(port)).mkdir()
            role = f"--bind {HOST} --replica-announce-ip {HOST} --bind-source-addr {REPLICAS_HOST}"
            role += f" --replicaof {HOST} 6379" * (port != 6379)
            self.servers.append(
                self.spawn("redis-server", "--dir", data, "--port", port, *f"{flags} {role}".split())
            )

        def is_ready(port: int, condition: Callable[[redis.Redis], object]) -> object:
            with suppress(redis.ConnectionError), redis.Redis(HOST, port) as client:
                return condition(client)
            return False

        assert until(
            lambda: is_ready(6379, lambda each: each.set("n", 0) and each.waitaof(1, 2, 1000)[1] == 2)
        )
        sentinels = (26379, 26380, 26381)
        for port in sentinels:
            (file := self.directory / f"{port}.conf").write_text(
                f"port {port}\nbind {HOST}\nsentinel monitor main {HOST} 6379 2\n"
                "sentinel down-after-milliseconds main 1000\nsentinel failover-timeout main 5000\n"
            )
            self.spawn("redis-server", file, "--sentinel")

        def knows_all(client: redis.Redis) -> bool:
            return len(client.sentinel_slaves("main")) == len(client.sentinel_sentinels("main")) == 2

        assert until(lambda: all(is_ready(port, knows_all) for port in sentinels))
        url, options = ";".join(f"sentinel://{HOST}:{port}" for port in sentinels), {"master_name": "main"}
        self.settings = {"broker_url": url, "broker_transport_options": options}
        self.settings |= {"result_backend": url, "result_backend_transport_options": options}
        self.cut = [f"ip saddr {REPLICAS_HOST} drop", f"ip daddr {REPLICAS_HOST} drop"]

    def worker(self, concurrency: int) -> subprocess.Popen[bytes]:
        options = f"--concurrency {concurrency} --without-gossip --without-mingle --loglevel critical"
        return self.spawn(sys.executable, "-m", "celery", "-A", "celery_app", "worker", *options.split())

    def producers(
        self, number: int, count: int, pause: float, seconds: float
    ) -> list[subprocess.Popen[bytes]]:
        """Start producers, and let them begin once a worker has run a first task of each."""
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        producers = [
            self.spawn(sys.executable, APP, json.dumps([str(each), count, pause, seconds]), **pipes)
            for each in range(number)
        ]
        assert all(each.stdout.readline() for each in producers), "a producer has failed"
        assert until(lambda: len(self.lines("ran")) == number), "the worker does not run tasks"
        for each in producers:
            each.stdin.close()
        return producers

    def lines(self, ledger: str) -> list[str]:
        return (self.directory / ledger).read_text().split()

    def missing(self) -> set[str]:
        return set(self.lines("accepted")) - set(self.lines("ran"))


def kill(process: subprocess.Popen[bytes]) -> None:
    if process.returncode is None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def failover(system: System) -> str:
    """Send 50 tasks a second, of which 40 run. Cut the servers apart for a second, and kill the first."""
    system.settings["task_ignore_result"] = True
    system.worker(2)
    [producer] = system.producers(1, 600, 0.02, 0.05)
    assert until(lambda: len(system.lines("accepted")) >= 300)
    rules = (
        f"table inet cut {{ chain out {{ type filter hook output priority 0; {'; '.join(system.cut)}; }}; }}"
    )
    subprocess.run(["nft", rules], check=True)
    time.sleep(1)
    kill(system.servers[0])
    subprocess.run(["nft", "delete table inet cut"], check=True)
    assert producer.wait(5 * PATIENCE) == 0
    until(lambda: not system.missing())
    return f"{len(system.missing())} of {len(system.lines('accepted'))}"


def killed_worker(system: System) -> str:
    """Kill a worker that runs 8 tasks, and start another one."""
    worker = system.worker(8)
    system.producers(1, 8, 0, 3600)
    assert until(lambda: len(system.lines("started")) == 8)
    kill(worker)
    began = time.monotonic()
    (system.directory / "hurry").touch()
    system.worker(8)
    if until(lambda: not system.missing()):
        return f"all had run after {time.monotonic() - began:.0f} s"
    return f"{8 - len(system.missing())} had run after {PATIENCE:.0f} s"


def rate(system: System, tasks: int, queues: int, *, results: bool) -> list[float]:
    """Return the tasks that are sent and run per second, and the servers' CPU time for each."""
    system.settings["task_ignore_result"] = not results
    system.settings["queue_count"] = queues
    system.worker(4)
    count = tasks // PRODUCERS
    system.producers(PRODUCERS, count, 0, 0)
    began, used = time.monotonic(), sum(cpu_seconds(each.pid) for each in system.servers)
    assert until(lambda: len(system.lines("ran")) >= PRODUCERS * (count + 1), 10 * PATIENCE)
    took, used = time.monotonic() - began, sum(cpu_seconds(each.pid) for each in system.servers) - used
    return [PRODUCERS * count / took, used / (PRODUCERS * count) * 1e6]


def on(name: str, load: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
    with ExitStack() as stack:
        system = System(stack)
        (system.start_redis if name == "Redis" else system.start_oarlock)()
        outcome = load(system, *arguments, **options)
    print(f"  {load.__name__} {options or ''} on {name}: {outcome}", file=sys.stderr)
    return outcome


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("loads", nargs="*", metavar="LOAD", help="failover, worker or rate (default: all)")
    parser.add_argument("--rounds", type=int, default=3, help="of the rate")
    parser.add_argument("--tasks", type=int, default=3600, help="in each round")
    parser.add_argument("--queues", type=int, default=1, help="over which the rate's tasks are spread")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if unknown := set(options.loads) - {"failover", "worker", "rate"}:
        parser.error(f"unknown load {min(unknown)!r}")
    if missing := [each for each in ("redis-server", "nft") if not shutil.which(each)]:
        sys.exit(f"{missing[0]} is not in the PATH")
    if not options.inside:
        os.execvp("unshare", ["unshare", "--map-root-user", "--net", sys.executable, *sys.argv, "--inside"])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    warn_if_unoptimized()
    names, loads = ["Oarlock", "Redis"], options.loads or ["failover", "worker", "rate"]
    faults = {
        "failover": ("accepted tasks that never ran, after a failover", failover),
        "worker": ("the 8 tasks of a killed worker", killed_worker),
    }
    rows = [
        [title, *(on(name, load) for name in names), ""]
        for key, (title, load) in faults.items()
        if key in loads
    ]
    for results in (False, True) if "rate" in loads else ():
        figures: dict[str, list[list[float]]] = defaultdict(list)
        for number in range(options.rounds):
            for name in in_turn(names, number):
                figures[name].append(on(name, rate, options.tasks, options.queues, results=results))
        kind = "with results" if results else "without results"
        for place, title in enumerate([f"tasks a second, {kind}", "the servers' CPU time for each, µs"]):
            ours, theirs = ([each[place] for each in figures[name]] for name in names)
            rows.append(
                [title, rounded(median(ours)), rounded(median(theirs)), ratio_of_rounds(ours, theirs)]
            )
    print(f"\n{machine()}; medians of {options.rounds} rounds; queues: {options.queues}")
    print_table(["", *names, "ratio"], rows)


if __name__ == "__main__":
    main()
