"""The client and the member of `call_counts.py`, as a program that also runs with earlier releases.

The member is `oarlock replica serve`, with one more thread, which takes the client's orders from a pipe.
"""

import faulthandler
import json
import operator
import runpy
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import reduce
from pathlib import Path
from types import CodeType, FrameType
from typing import Any

COUNTED = 40
WARM_UP = 20
STUCK_SECONDS = 300


class Meter:
    """Counts the Python calls of this process. Resuming a coroutine or a generator is a call too.

    It sees the threads that start after it was created, and each that calls `watch_this_thread`.
    """

    def __init__(self) -> None:
        self._calls: list[CodeType] = []
        self._is_counting = True
        threading.setprofile(self._on_event)

    def watch_this_thread(self, *_: object) -> None:
        sys.setprofile(self._on_event)

    def _on_event(self, frame: FrameType, event: str, _: object) -> None:
        if not self._is_counting:
            sys.setprofile(None)
        elif event == "call":
            self._calls.append(frame.f_code)

    def calls(self) -> dict[str, int]:
        """Return how often each function was called since the last time."""
        codes, self._calls = self._calls, []
        counts: Counter[str] = Counter()
        for code, count in Counter(codes).items():
            if code.co_filename != __file__:
                counts[name_of(code)] += count
        self._calls = []
        return counts

    def stop_counting(self) -> None:
        self._is_counting = False

    def cpu(self) -> float:
        return time.process_time()


def name_of(code: CodeType) -> str:
    _, is_ours, path = code.co_filename.rpartition("/oarlock/")
    return f"{path if is_ours else '/'.join(Path(path).parts[-2:])}:{code.co_qualname}"


def member(config: str) -> None:
    def obey() -> None:
        sys.setprofile(None)
        for line in sys.stdin:
            print(json.dumps(getattr(meter, line.strip())()), flush=True)
        signal.raise_signal(signal.SIGKILL)  # The client has gone.

    meter = Meter()
    signal.signal(signal.SIGPROF, meter.watch_this_thread)  # Counting would slow the start down.
    threading.Thread(target=obey, daemon=True).start()
    sys.argv[1:] = ["replica", "serve", "--config", config, "--log-level", "error"]
    runpy.run_module("oarlock", run_name="__main__")


def start_member(stack: ExitStack) -> tuple[subprocess.Popen[str], str]:
    """Start a cluster of one member without TLS, and return its process and the client's file."""
    from oarlock.server.processes import HOST, PortReservation
    from oarlock.tls.authority import Authority

    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="oarlock-bench-")))
    ports = stack.enter_context(closing(PortReservation()))
    url, peer, token = f"http://{HOST}:{ports.take()}", f"http://{HOST}:{ports.take()}", "t" * 32
    pem = [Path(each).read_text() for each in Authority(directory / "tls").issue("server").files]

    def toml(stem: str, /, **keys: Any) -> str:
        path = directory / f"{stem}.toml"
        path.write_text("\n".join(f"{key} = {json.dumps(value)}" for key, value in keys.items()))
        return str(path)

    config = toml(
        "member",
        name="a",
        data_dir=str(directory / "data"),
        initial_cluster=f"a={peer}",
        serve=url,
        tls="".join(pem),
        client_tokens=[token],
        admin_tokens=["a" * 32],
    )
    command = [sys.executable, __file__, "member", json.dumps([config])]
    process = stack.enter_context(
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    )
    return process, toml("client", endpoints=[url], token=token, tls=pem[-1])


def loads_of(client: Any) -> dict[str, tuple[Callable[[], object], Callable[[int], object]]]:
    """Return each operation, and a function that prepares some number of them."""
    jobs, first, second = (client.queue(name, str) for name in ("jobs", "first", "second"))
    consumer, pipelining, held = client.consumer(first), client.consumer(second), []

    def with_a_job() -> None:
        with jobs.take():
            pass

    def with_a_consumer() -> None:
        consumer.ack(*consumer.take())

    def with_one_command() -> None:
        held[:] = pipelining.take(ack=held)

    def fill(queue: Any) -> Callable[[int], object]:
        return lambda count: [queue.put("item") for _ in range(count)]

    return {
        "put": (lambda: jobs.put("item"), lambda _: None),
        "job": (with_a_job, lambda _: None),  # It takes what "put" has left.
        "consumer": (with_a_consumer, fill(first)),
        "consumer-ack": (with_one_command, fill(second)),
    }


def common_calls(samples: list[dict[str, int]]) -> dict[str, int]:
    """Return the calls that all samples have, which leaves out those that timers add to some."""
    return reduce(operator.and_, map(Counter, samples))


def measure(operations: int) -> None:
    """Print the calls by function and the CPU time in microseconds, per operation, by load and process."""
    import oarlock.sync

    faulthandler.dump_traceback_later(STUCK_SECONDS + operations / 10, exit=True)
    with ExitStack() as stack:
        meter = Meter()
        process, file = start_member(stack)

        def ask(order: str) -> Any:
            """Give an order to the meters of both processes."""
            assert process.stdin
            assert process.stdout
            own = getattr(meter, order)()
            process.stdin.write(f"{order}\n")
            process.stdin.flush()
            return {"client": own, "member": json.loads(process.stdout.readline())}

        def count(operation: Callable[[], object]) -> Any:
            meter.watch_this_thread()
            operation()
            sys.setprofile(None)
            return ask("calls")

        client = stack.enter_context(oarlock.sync.connect(file, request_timeout=60))
        client.wait_for_leader()
        loads = loads_of(client)
        process.send_signal(signal.SIGPROF)
        results: dict[str, Any] = {name: {"client": {}, "member": {}} for name in loads}
        for name, (operation, prepare) in loads.items():
            prepare(WARM_UP + COUNTED)
            for _ in range(WARM_UP):
                operation()
            ask("calls")
            samples = [count(operation) for _ in range(COUNTED)]
            for side, result in results[name].items():
                result["calls"] = common_calls([sample[side] for sample in samples])
        ask("stop_counting")
        for name, (operation, prepare) in loads.items() if operations else ():
            prepare(operations)
            before = ask("cpu")
            for _ in range(operations):
                operation()
            for side, after in ask("cpu").items():
                results[name][side]["cpu"] = (after - before[side]) / operations * 1e6
    print(json.dumps(results))


if __name__ == "__main__":
    {"measure": measure, "member": member}[sys.argv[1]](*json.loads(sys.argv[2]))
