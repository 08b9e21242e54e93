"""Three members in their own processes, which accept remote clients, for the benchmarks `remote_*.py`."""

import collections
import json
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from oarlock.batteries import Dict, Parts, Queue
from oarlock.server.processes import HOST, PortReservation


class Bench(Parts):
    def __init__(self) -> None:
        self.keys = Dict[str, int]()
        self.items = Queue[bytes]()


@contextmanager
def members(directory: Path, ports: PortReservation) -> Iterator[dict[str, subprocess.Popen[str]]]:
    """Run the members with fsync, and yield their processes by URL. They exit when their input is closed."""
    peers = ",".join(f"{name}=http://{HOST}:{ports.take()}" for name in "abc")
    with ExitStack() as stack:
        started = {}
        for name in "abc":
            url = f"http://{HOST}:{ports.take()}"
            command = [sys.executable, __file__, name, str(directory / name), peers, url]
            process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            started[url] = stack.enter_context(process)
        for process in started.values():
            usage(process)
        yield started


def usage(process: Any) -> tuple[float, dict[str, int]]:
    """Return a member's CPU seconds and log entries by command since the last call. "": of a session."""
    print(file=process.stdin, flush=True)
    seconds, entries = json.loads(process.stdout.readline())
    return seconds, entries


def _serve(name: str, data_dir: str, peers: str, url: str) -> None:
    from oarlock.sync import Replica

    with Replica(Bench(), name=name, data_dir=data_dir, initial_cluster=peers, serve=url) as replica:
        replica.wait_for_leader(120)
        results, index, seconds = replica._replica._adapter.fingerprints, 0, 0.0
        for _ in sys.stdin:
            last, used = results.last, time.process_time() - seconds
            indexes = range(max(index + 1, results.first), last + 1)
            entries = collections.Counter("".join(results.names(each, each)) for each in indexes)
            print(json.dumps([used, entries]), flush=True)
            index, seconds = last, time.process_time()


if __name__ == "__main__":
    _serve(*sys.argv[1:])
