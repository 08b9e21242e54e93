"""Keeps opening the files below the current directory, as a virus scanner or an indexer does on Windows.

It holds each file for a moment, and often in a way that keeps others from writing, renaming or deleting it.
A line of input starts it, and the next one pauses it: it releases all files, and prints how many it has held.
It exits at the end of its input.
"""

import _winapi
import os
import random
import sys
import threading
import time
from contextlib import suppress

SHARE_READ, SHARE_WRITE, SHARE_DELETE = 1, 2, 4
MODES = (SHARE_READ, SHARE_READ | SHARE_WRITE, SHARE_READ | SHARE_WRITE | SHARE_DELETE)
HOLD_SECONDS_MAX = 0.2


def modification_times() -> dict[str, int]:
    found = {}
    for directory, _, names in os.walk("."):
        for path in (os.path.join(directory, name) for name in names):
            with suppress(OSError):
                found[path] = os.stat(path).st_mtime_ns
    return found


def scan_until_input(known: dict[str, int]) -> int:
    """Hold files until a line of input arrives, and return how many. `known` has their latest times."""
    reader = threading.Thread(target=sys.stdin.readline)
    reader.start()
    held, count = {}, 0
    while reader.is_alive():
        for path, modified in modification_times().items():
            if known.get(path) != modified or random.random() < 0.05:
                with suppress(OSError):
                    mode, access = random.choice(MODES), _winapi.GENERIC_READ
                    handle = _winapi.CreateFile(path, access, mode, 0, _winapi.OPEN_EXISTING, 0, 0)
                    held[handle], count = time.monotonic() + random.uniform(0, HOLD_SECONDS_MAX), count + 1
            known[path] = modified
        time.sleep(0.05)
        for handle in [handle for handle, until in held.items() if until < time.monotonic()]:
            _winapi.CloseHandle(handle)
            del held[handle]
    for handle in held:
        _winapi.CloseHandle(handle)
    return count


def main() -> None:
    known: dict[str, int] = {}
    print("ready", flush=True)
    while sys.stdin.readline():
        print(scan_until_input(known), flush=True)


if __name__ == "__main__":
    main()
