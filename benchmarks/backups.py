"""Measure the time and memory needed to restore and to create an etcd snapshot, in separate processes.

Usage: python benchmarks/backups.py [--keys 1000000] [--rounds 4]
"""

import argparse
import hashlib
import os
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median

from oarlock.rpc.etcd_pb import kv_pb2
from oarlock.server.kv.bbolt import write_database

VALUE_BYTES = 256
EXPORT = """
import sys
from pathlib import Path
from oarlock.server.kv.file.to_etcd import export_store
with open(sys.argv[2], "w+b") as file:
    export_store(Path(sys.argv[1]), file)
"""


def changes(keys: int) -> Iterator[tuple[bytes, bytes]]:
    """Yield one put per key, in shuffled order."""
    for number in range(keys):
        revision = number + 2
        key = b"/registry/%09d" % int.from_bytes(hashlib.sha256(b"%d" % number).digest()[:3], "big")
        key += b"/%07d" % number
        pair = kv_pb2.KeyValue(
            key=key,
            value=os.urandom(VALUE_BYTES),
            create_revision=revision,
            mod_revision=revision,
            version=1,
        )
        yield struct.pack(">QcQ", revision, b"_", 0), pair.SerializeToString()


def measured(*command: str) -> tuple[float, float, float]:
    """Run a command, and return its wall time and CPU time in seconds, and its peak memory in MB."""
    began = time.monotonic()
    process = subprocess.Popen([sys.executable, *command], stdout=subprocess.DEVNULL)
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    if process.returncode:
        raise SystemExit(f"{command[0]}: exit code {process.returncode}")
    return time.monotonic() - began, usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=4)
    options = parser.parse_args()
    figures: dict[str, list[tuple[float, float, float]]] = {"restore": [], "backup": []}
    with tempfile.TemporaryDirectory() as name:
        backup = Path(name) / "backup"
        with backup.open("w+b") as file:
            write_database(file, [(b"key", changes(options.keys))])
        for number in range(options.rounds):
            data = f"{name}/{number}"
            restore = ("-m", "oarlock.cli", "snapshot", "restore", str(backup), "--data-dir", data)
            figures["restore"].append(measured(*restore))
            figures["backup"].append(measured("-c", EXPORT, f"{data}/kv", f"{name}/again"))
            subprocess.run(["rm", "-r", data], check=True)
    for what, rounds in figures.items():
        seconds, cpu, memory = (median(column) for column in zip(*rounds, strict=True))
        print(f"{what:8} {seconds:6.1f} s, CPU {cpu:5.1f} s, memory {memory:4.0f} MB")


if __name__ == "__main__":
    main()
