"""Compare remote calls with a durable Redis: three servers each, which fsync every write.

Oarlock runs ready members, and redis-py waits for one replica's fsync with WAITAOF. The systems take turns.
It needs `redis-server` 7.2 or later, which conda-forge has.

`--checkout` measures another version in the same run. If that is older than 0.3, it has no ready members. To
compare like with like, both versions then run a class in an `oarlock.sync.Replica`, without TLS.

    .venv/bin/python benchmarks/against_redis.py write-12 --rounds 1
    .venv/bin/python benchmarks/against_redis.py --checkout ../before     # another version of Oarlock, too
"""

import argparse
import json
import shutil
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from statistics import median
from typing import Any

import redis
from harness import peers
from harness.report import machine, print_table, ratio_of_rounds, rounded, warn_if_unoptimized
from harness.systems import checkout, in_checkout, in_turn

import oarlock.sync
from oarlock.server.processes import HOST, PortReservation
from oarlock.tls.authority import Authority

TODAY, WITH_A_CLASS = "Oarlock", "with a class"
CLIENTS = (sys.executable, str(Path(__file__).parent / "harness/remote_loads.py"))
LOADS = {
    "write-1": ("writes, one blocking client", "write", 1, 0),
    "write-12": ("writes, 12 blocking processes", "write", 12, 0),
    "write-tasks": ("writes, 100 tasks", "write", 1, 100),
    "lock-1": ("a free lock, one client", "lock", 1, 0),
    "lock-12": ("free locks, 12 processes", "lock", 12, 0),
    "read-1": ("linearizable reads, one client", "read", 1, 0),
    "read-12": ("linearizable reads, 12 processes", "read", 12, 0),
    "flag": ("a flag, with `stale(1.0)`", "flag", 1, 0),
    "queue-12": ("put, take and acknowledge, 12 processes", "queue", 12, 0),
    "consumer-12": ("the same with a consumer, 12 processes", "consumer", 12, 0),
    "write-tls": ("writes with TLS, 12 processes", "write", 12, 0),
    "lock-tls": ("free locks with TLS, 12 processes", "lock", 12, 0),
}


class Servers:
    """Three servers, which run until the stack is closed."""

    def __init__(self, stack: ExitStack, tls: bool) -> None:
        self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=peers.data_directory())))
        self.ports = stack.enter_context(closing(PortReservation()))
        self.tls = Authority(self.directory / "tls").issue("server") if tls else None
        self.stack, self.clients, self.target = stack, CLIENTS, ""
        self.pids: list[int] = []

    def spawn(self, *command: Any) -> None:
        process = subprocess.Popen(list(map(str, command)), stdout=subprocess.DEVNULL)
        self.stack.callback(process.wait)
        self.stack.callback(process.kill)
        self.pids.append(process.pid)

    def oarlock(self, source: Path, ready: bool = True) -> Servers:
        scheme, token, pem = "https" if self.tls else "http", "t" * 32, {}
        urls = {name: f"{scheme}://{HOST}:{self.ports.take()}" for name in "abc"}
        cluster = ",".join(f"{name}={scheme}://{HOST}:{self.ports.take()}" for name in urls)
        self.clients, self.target = in_checkout(source, CLIENTS), ",".join(urls.values())
        if ready:
            files = (self.tls or Authority(self.directory / "unused").issue("server")).files
            texts = [Path(each).read_text() for each in files]
            pem = {"tls": "".join(texts), "client_tokens": [token], "admin_tokens": ["a" * 32]}
            self.target = self.toml("client", endpoints=list(urls.values()), token=token, tls=texts[-1])
        for name, url in urls.items():
            data = str(self.directory / name)
            if ready:
                file = self.toml(name, name=name, data_dir=data, initial_cluster=cluster, serve=url, **pem)
                self.spawn(
                    *in_checkout(source, (sys.executable, "-m", "oarlock")),
                    "replica",
                    "serve",
                    "--config",
                    file,
                    "--log-level",
                    "error",
                )
            else:
                self.spawn(*self.clients, "member", json.dumps([name, data, cluster, url]))
        if ready:
            self.until_serving()
        return self

    def until_serving(self) -> None:
        """Wait for the members, whose start may outlast the timeout of a client's call."""
        with oarlock.sync.connect(self.target, request_timeout=60) as client:
            client.wait_for_leader()

    def toml(self, stem: str, /, **keys: Any) -> str:
        lines = [
            f'tls = """\n{each}"""' if key == "tls" else f"{key} = {json.dumps(each)}"
            for key, each in keys.items()
        ]
        (path := self.directory / f"{stem}.toml").write_text("\n".join(lines))
        return str(path)

    def redis(self, program: str) -> Servers:
        ports, tls = [self.ports.take() for _ in range(3)], self.tls
        for port in ports:
            (data := self.directory / str(port)).mkdir()
            flags = f"--bind {HOST} --appendonly yes --appendfsync always --repl-diskless-sync-delay 0"
            flags += (
                f" --port 0 --tls-port {port} --tls-replication yes --tls-auth-clients no"
                if tls
                else f" --port {port}"
            )
            flags += f" --replicaof {HOST} {ports[0]}" * (port != ports[0])
            files = zip(
                ("--tls-cert-file", "--tls-key-file", "--tls-ca-cert-file"),
                tls.files if tls else (),
                strict=False,
            )
            self.spawn(program, "--dir", data, *flags.split(), *(word for pair in files for word in pair))
        self.target = (
            f"rediss://{HOST}:{ports[0]}?ssl_ca_certs={tls.trusted_ca_file}"
            if tls
            else f"redis://{HOST}:{ports[0]}"
        )
        with redis.Redis.from_url(self.target) as client:
            for _ in range(30):
                with suppress(redis.ConnectionError):
                    if client.set("n", 0) and client.waitaof(1, 2, 1000)[1] == 2:
                        client.xgroup_create("jobs", "workers", mkstream=True)
                        return self
                time.sleep(0.2)
        sys.exit("benchmark: Redis has not started")

    def measure(self, load: str, seconds: float) -> list[float]:
        arguments = json.dumps([self.target, *LOADS[load][1:], seconds, self.pids])
        return json.loads(
            subprocess.check_output([*self.clients, "measure", arguments], timeout=seconds + 60)
        )


def has_ready_members(source: Path) -> bool:
    return any(source.glob("src/oarlock/**/ready/member.py"))


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("loads", nargs="*", metavar="LOAD", help=f"{', '.join(LOADS)} (default: all)")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2.0, help="for each load in each round")
    parser.add_argument(
        "--checkout", type=checkout, action="append", default=[], help="also measure this one"
    )
    parser.add_argument("--redis", default=shutil.which("redis-server"), help="the program redis-server")
    options = parser.parse_args()
    if unknown := set(options.loads) - set(LOADS):
        parser.error(f"unknown load {min(unknown)!r}")
    if not options.redis:
        print("warning: there is no redis-server, so only Oarlock is measured", file=sys.stderr)
    warn_if_unoptimized()
    sources = {TODAY: Path(__file__).resolve().parents[1]}
    if not all(map(has_ready_members, options.checkout)):
        sources[WITH_A_CLASS] = sources[TODAY]
    sources |= {each.name: each for each in options.checkout}
    ready = {name for name, source in sources.items() if name != WITH_A_CLASS and has_ready_members(source)}
    names, loads = [*sources, *["Redis"] * bool(options.redis)], options.loads or list(LOADS)
    results: dict[tuple[str, str], list[list[float]]] = defaultdict(list)
    for number in range(options.rounds):
        for tls in sorted({each.endswith("tls") for each in loads}):
            for name in in_turn(names, number):
                if tls and name in sources and name not in ready:
                    continue
                with ExitStack() as stack:
                    servers = Servers(stack, tls)
                    if name in sources:
                        servers.oarlock(sources[name], ready=name in ready)
                    else:
                        servers.redis(options.redis)
                    for load in [each for each in loads if each.endswith("tls") == tls]:
                        results[load, name].append(figures := servers.measure(load, options.seconds))
                        print(f"  {load:12}{name:9}", *map(rounded, figures), file=sys.stderr)

    others = [name for name in reversed(names) if name not in (TODAY, WITH_A_CLASS)]
    pairs = [(TODAY if name in ready or name == "Redis" else WITH_A_CLASS, name) for name in others]
    if options.redis:
        pairs += [(name, "Redis") for name in others if name in ready]

    def row(load: str) -> list[str]:
        rates, *cpus = (
            [[each[place] for each in results[load, name]] for name in names] for place in range(3)
        )
        cells = [
            " / ".join(rounded(median(each) if each else None) for each in one) for one in (rates, *cpus)
        ]
        ratios = [ratio_of_rounds(*(rates[names.index(name)] for name in pair)) for pair in pairs]
        return [LOADS[load][0], cells[0], *ratios, *cells[1:]]

    print(f"\n{machine()}; medians of {options.rounds} rounds, as {' / '.join(names)}")
    titles = ["load", "per second", *map(" / ".join, pairs), "client's CPU, µs", "servers' CPU, µs"]
    print_table(titles, map(row, loads))


if __name__ == "__main__":
    main()
