"""Work for NumPy and gRPC, and a program that writes snapshots of a large state beside them.

The program's arguments are a peer URL and some words: see `main`. In its working directory, it appends a line
to the file `forks` for each fork.
"""

import logging
import os
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import uvloop

import oarlock

SNAPSHOTS = 2


def multiplication(size: int = 600) -> Callable[[], object]:
    """Return a function that multiplies matrices in OpenBLAS's threads."""
    # Idle threads would otherwise spin, and take the cores from the other processes of a test.
    os.environ.update(OPENBLAS_NUM_THREADS="2", OPENBLAS_THREAD_TIMEOUT="4")
    import numpy

    matrix = numpy.ones((size, size))
    return lambda: (matrix @ matrix).sum()


class Echo:
    """A gRPC server on loopback. Calling this object calls the server."""

    def __init__(self) -> None:
        import grpc

        methods = {"Say": grpc.unary_unary_rpc_method_handler(lambda request, context: request)}
        self._server = grpc.server(
            ThreadPoolExecutor(1), [grpc.method_handlers_generic_handler("Echo", methods)]
        )
        port = self._server.add_insecure_port("127.0.0.1:0")
        self._server.start()
        self._channel = grpc.insecure_channel(f"127.0.0.1:{port}", [("grpc.enable_http_proxy", 0)])

    def __call__(self) -> None:
        assert self._channel.unary_unary("/Echo/Say")(b"hello", timeout=60) == b"hello"


class Repeater(threading.Thread):
    """Repeats some work in a thread, for a limited time."""

    def __init__(self, work: Callable[[], object], seconds: float = 60, rest: float = 0.0) -> None:
        super().__init__(daemon=True)
        self._work, self._end, self._rest = work, time.monotonic() + seconds, rest
        self.rounds = 0
        self.start()

    def run(self) -> None:
        while time.monotonic() < self._end:
            self._work()
            self.rounds += 1
            time.sleep(self._rest)


class Scores(oarlock.StateMachine):
    numbers: list[int]

    def __init__(self) -> None:
        self.numbers = []

    @oarlock.command
    def extend(self, count: int) -> None:
        self.numbers += range(10**12, 10**12 + count)

    @oarlock.command
    def multiply(self) -> None:
        import numpy

        matrix = numpy.ones((300, 300))
        self.numbers.append(int((matrix @ matrix).sum()))


def note_fork() -> None:
    with open("forks", "a") as file:
        file.write("fork\n")


async def main(url: str, *words: str) -> None:
    async with oarlock.Replica(
        Scores(),
        name="a",
        data_dir="a",
        initial_cluster={"a": url},
        request_timeout=60,
        shared="shared" in words,
        snapshots=oarlock.SnapshotPolicy(fork=True) if "insist" in words else None,
    ) as replica:
        # These start after the member, so a single look at the start would miss them.
        if "numpy" in words:
            Repeater(multiplication())
        if "grpc" in words:
            Repeater(Echo(), rest=0.001)
        if "commands" in words:
            await replica.submit(Scores.multiply)
        await replica.submit(Scores.extend, 60_000)
        for _ in range(SNAPSHOTS):
            if "commands" in words:
                await replica.submit(Scores.multiply)
            await replica.submit(Scores.extend, 1)
            print(await replica.snapshot(), flush=True)
    os._exit(0)


if __name__ in ("__main__", "__mp_main__"):  # The second is the process of a shared member.
    logging.basicConfig()
    os.register_at_fork(before=note_fork)
    if "on-import" in sys.argv:
        Repeater(multiplication(), rest=0.05)
if __name__ == "__main__":
    uvloop.run(main(*sys.argv[1:]))
