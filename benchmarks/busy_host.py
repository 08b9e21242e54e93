"""Measure three members with default settings whose processes are busy with other work.

    python benchmarks/busy_host.py writes      # the latency of writes beside 0 to 8 busy threads
    python benchmarks/busy_host.py jobs        # how often a job starts whose steps hold the GIL
    python benchmarks/busy_host.py pauses      # the elections if the leader pauses again and again
    python benchmarks/busy_host.py threads     # the elections with eight busy threads in every process
    python benchmarks/busy_host.py records     # the elections while the state grows to a million records
    python benchmarks/busy_host.py failover    # the time to a new leader; needs root and nftables

Run it with the interpreter of another installation to measure that release.
"""

import argparse
import ctypes
import multiprocessing
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass

import oarlock
import oarlock.sync
from oarlock.server.processes import PortReservation

RECORDS = 1_000_000
RECORDS_PER_COMMAND = 1000
PATIENCE_SECONDS = 60


@dataclass
class Record:
    name: str
    tags: list[str]


class Shop(oarlock.StateMachine):
    records: dict[int, Record]

    def __init__(self) -> None:
        self.records = {}

    @oarlock.command
    def add(self, count: int) -> int:
        for number in range(len(self.records), len(self.records) + count):
            self.records[number] = Record(str(number), ["new"])
        return len(self.records)


# ---- In a member's process


def serve(pipe, **arguments):
    with oarlock.sync.Replica(Shop(), **arguments) as replica, suppress(EOFError):
        replica.wait_for_leader(PATIENCE_SECONDS)
        while True:
            function, *more = pipe.recv()
            pipe.send(function(replica, *more))


def view(replica):
    return replica.leader, replica.status().term


def hold_gil(replica, seconds):
    """Hold the GIL as a large `json.loads` does, but equally long on every machine."""
    ctypes.PyDLL(None).usleep(int(seconds * 1e6))


def pause_repeatedly(replica, seconds, gap, count):
    for _ in range(count):
        hold_gil(replica, seconds)
        time.sleep(gap)


def set_switch_interval(replica, seconds):
    sys.setswitchinterval(seconds)


def start_threads(replica, count, seconds):
    deadline = time.monotonic() + seconds

    def compute():
        while time.monotonic() < deadline:
            sum(len(str(number)) for number in range(1000))

    for _ in range(count):
        threading.Thread(target=compute, daemon=True).start()


def write(replica, seconds, records=0):
    """Write for some time, add the records at an even pace, and describe the latencies."""
    start, latencies, failures, size = time.monotonic(), [], 0, 0
    while (began := time.monotonic()) < start + seconds:
        is_behind = size < records * min((began - start) / (0.8 * seconds), 1)
        try:
            size = replica.submit(Shop.add, RECORDS_PER_COMMAND if is_behind else 0)
        except oarlock.RequestError:
            failures += 1
        latencies.append(1000 * (time.monotonic() - began))
        time.sleep(0.02)
    text = f"median {statistics.median(latencies):.1f} ms, slowest {max(latencies):.0f} ms, {failures} failed"
    return f"{text}, {size:,} records" if records else text


job_events = []


def offer_job(replica, seconds):
    def job(leading):
        job_events.append("started")
        for _ in range(3):
            hold_gil(replica, seconds)
            leading.check()
        job_events.append("finished")

    def run():
        with suppress(oarlock.Stopped):
            replica.leadership().run(job)

    threading.Thread(target=run, daemon=True).start()


def events_of_job(replica):
    return job_events


# ---- In the benchmark's process


class Member:
    def __init__(self, name, ports, directory, shared, has_own_group):
        self.name, self.port = name, ports[name]
        context = multiprocessing.get_context("spawn")
        self.pipe, other_end = context.Pipe()
        peers = {each: f"http://127.0.0.1:{port}" for each, port in ports.items()}
        arguments = {"name": name, "data_dir": f"{directory}/{name}", "initial_cluster": peers}
        self.process = context.Process(target=serve, args=[other_end], kwargs=arguments | {"shared": shared})
        if has_own_group:  # The firewall recognizes a member's packets by the group of its sockets.
            os.setgid(self.port)
        self.process.start()
        other_end.close()

    def call(self, function, *arguments):
        self.pipe.send((function, *arguments))
        return self.pipe.recv()


@contextmanager
def cluster(*, shared=False, own_groups=False):
    """Start three members. A shared member outlives its program for a while, and may still write files."""
    with (
        closing(PortReservation()) as reservation,
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory,
    ):
        ports = {name: reservation.take() for name in "abc"}
        members = [Member(name, ports, directory, shared, own_groups) for name in ports]
        try:
            leader_of(members).call(write, 1)
            yield members
        finally:
            for member in members:
                member.process.kill()
                member.process.join()


def leader_of(members):
    """Wait until these members agree that one of them leads."""
    deadline = time.monotonic() + PATIENCE_SECONDS
    while time.monotonic() < deadline:
        names = {member.call(view)[0] for member in members}
        for member in members:
            if names == {member.name}:
                return member
        time.sleep(0.01)
    raise SystemExit("no leader was elected")


def term_of(members):
    return max(member.call(view)[1] for member in members)


def measure_writes(seconds=6):
    for way in ("default", "switch interval of 0.5 ms", "shared"):
        with cluster(shared=way == "shared") as members:
            for threads in (0, 1, 4, 8):
                leader, term = leader_of(members), term_of(members)
                if way.startswith("switch"):
                    leader.call(set_switch_interval, 0.0005)
                leader.call(start_threads, threads, seconds + 1)
                latencies = leader.call(write, seconds)
                print(f"{way}, {threads} busy threads: {latencies}, {term_of(members) - term} elections")
                time.sleep(1)


def measure_jobs(seconds=40):
    for pause in (1.5, 4, 5):
        with cluster() as members:
            term, deadline, events = term_of(members), time.monotonic() + seconds, []
            for member in members:
                member.call(offer_job, pause)
            while "finished" not in events and time.monotonic() < deadline:
                time.sleep(0.5)
                events = [event for member in members for event in member.call(events_of_job)]
            counts = f"{events.count('started')} started, {events.count('finished')} finished"
            print(f"three steps of {pause} s: {counts}, {term_of(members) - term} elections")


def measure_pauses(seconds=5, count=6):
    with cluster() as members:
        for gap in (0.1, 0.02, 0.005, 0):
            leader, term = leader_of(members), term_of(members)
            leader.call(pause_repeatedly, seconds, gap, count)
            print(f"{count} pauses of {seconds} s, {gap} s apart: {term_of(members) - term} elections")


def count_elections(seconds, threads, records):
    with cluster() as members:
        leader, term = leader_of(members), term_of(members)
        for member in members:
            member.call(start_threads, threads, seconds + 5)
        print(f"{leader.call(write, seconds, records)}, {term_of(members) - term} elections in {seconds:g} s")


def drop_packets(member):
    rules = f"meta skgid {member.port} drop; tcp dport {member.port} drop;"
    table = f"table inet cut {{ chain output {{ type filter hook output priority 0; {rules} }}; }}"
    subprocess.run(("nft", "-f", "-"), input=table, text=True, check=True)


def time_failover(fault, pauses):
    with cluster(own_groups=True) as members:
        for _ in range(pauses):
            leader_of(members).call(hold_gil, 1.5)
            time.sleep(0.3)
        fault(leader := leader_of(members))
        began = time.monotonic()
        leader_of([member for member in members if member is not leader])
        return time.monotonic() - began


FAULTS = {
    "kill -9": lambda member: member.process.kill(),
    "dropped packets": drop_packets,
    "SIGSTOP": lambda member: os.kill(member.process.pid, signal.SIGSTOP),
}


def measure_failover(faults, pause_counts, rounds):
    new_network = 0x40000000  # CLONE_NEWNET keeps the rules away from the machine's own firewall.
    if ctypes.CDLL(None).unshare(new_network):
        raise SystemExit("cannot create a network namespace: run this as root")
    subprocess.run(("ip", "link", "set", "lo", "up"), check=True)
    for name in faults:
        for pauses in pause_counts:
            times = []
            for _ in range(rounds):
                times.append(time_failover(FAULTS[name], pauses))
                subprocess.run(("nft", "flush", "ruleset"), check=True)
            spread = f"{min(times):.2f} to {max(times):.2f}"
            print(f"{name}, after {pauses} pauses: {statistics.median(times):.2f} s ({spread})")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("what", choices=["writes", "jobs", "pauses", "threads", "records", "failover"])
    parser.add_argument("--seconds", type=float, default=300, help="the duration of `threads` and `records`")
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=FAULTS, help="of `failover`")
    parser.add_argument("--pauses", nargs="+", type=int, default=[0, 2], help="how many precede a fault")
    parser.add_argument("--rounds", type=int, default=5, help="how often each fault happens")
    arguments = parser.parse_args()
    match arguments.what:
        case "writes":
            measure_writes()
        case "jobs":
            measure_jobs()
        case "pauses":
            measure_pauses()
        case "threads":
            count_elections(arguments.seconds, threads=8, records=0)
        case "records":
            count_elections(arguments.seconds, threads=0, records=RECORDS)
        case "failover":
            measure_failover(arguments.faults, arguments.pauses, arguments.rounds)


if __name__ == "__main__":
    main()
