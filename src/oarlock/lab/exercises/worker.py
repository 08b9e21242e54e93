"""The subprocess that runs a learner's code for `oarlock.lab.exercises.process`.

Each line of standard input is a JSON list with the arguments of `check`, and is answered with a `Verdict` on
one line. If the code hangs outside a loop of its own, as in `time.sleep`, the process prints a traceback and
exits.
"""

import faulthandler
import io
import os
import sys
from contextlib import suppress

import msgspec

from oarlock.lab.exercises.check import check

MEMORY_MAX = 2 << 30
"""Bytes of address space. A loop that doubles a list gets a `MemoryError` before the machine swaps."""


def main(seconds: float) -> None:
    """Answer requests. `seconds` limits the time between two signs of life from the check."""
    if sys.platform != "win32":
        import resource

        with suppress(ValueError, OSError):  # the limit is already lower, or the system has none
            resource.setrlimit(resource.RLIMIT_AS, (MEMORY_MAX, MEMORY_MAX))
    # Keep the learner's `input` and `os.write` away from the requests and verdicts.
    requests, sys.stdin = sys.stdin.buffer, io.StringIO()
    with os.fdopen(os.dup(1), "wb") as verdicts, open(os.devnull, "wb") as nowhere:
        os.dup2(nowhere.fileno(), 1)

        def tick() -> None:
            faulthandler.dump_traceback_later(seconds, exit=True, file=2)

        for request in requests:
            tick()
            source, name, passed = msgspec.json.decode(request)
            verdict = check(source, name, passed, tick)
            faulthandler.cancel_dump_traceback_later()
            verdicts.write(msgspec.json.encode(verdict) + b"\n")
            verdicts.flush()
    os._exit(0)  # a thread that the learner's code has started must not keep the process alive


if __name__ == "__main__":
    main(float(sys.argv[1]))
