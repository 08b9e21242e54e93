"""`oarlock.sync` in programs that change Python: gevent, uWSGI, multiprocessing, freezegun."""

import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

import oarlock
from oarlock.server.processes import PortReservation
from oarlock.sync import Client, Replica
from tests.polling import PATIENCE
from tests.server.api.single import SingleMember

pytestmark = pytest.mark.processes

GEVENT = "from gevent import monkey; monkey.patch_all(); import gevent\n"


@pytest.fixture
def peers() -> Iterator[str]:
    with closing(PortReservation()) as ports:
        yield f"a=http://127.0.0.1:{ports.take()}"


def output_of(program: str, directory: Path, *arguments: str) -> list[str]:
    """Run a program, and wait until it has ended, and its shared member, which has the same pipes."""
    (directory / "program.py").write_text(program)
    command = [sys.executable, "program.py", *arguments]
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=PATIENCE)
    assert done.returncode == 0, done.stderr
    assert "Traceback" not in done.stderr
    return done.stdout.splitlines()


GREENLETS = """
import asyncio, sys, threading
from oarlock.sync import Client

client = Client(sys.argv[1].replace("127.0.0.1", "localhost"), timeout=60)
with client.watch("k") as watch:
    waiting = gevent.spawn(next, watch)  # it must not block the other greenlets
    gevent.sleep(0)
    puts = [gevent.spawn(client.put, "k", "v") for _ in range(50)]
    print(len({put.get().header.revision for put in puts}), waiting.get().type)
print(asyncio.run(asyncio.sleep(0, "own loop")))
lost = threading.Event()
try:
    with client.lock("l", on_lost=lost.set) as lock:
        client.delete(lock.key)
        lost.wait()
except Exception as error:
    print(type(error).__name__)
"""


def test_greenlets_share_a_client(member: SingleMember, tmp_path: Path) -> None:
    assert output_of(GEVENT + GREENLETS, tmp_path, member.endpoint) == ["50 PUT", "own loop", "LeaseLost"]


GREEN_REPLICA = """
import sys
import oarlock
from oarlock.batteries import Counter
from oarlock.sync import Replica

options = dict(request_timeout=60, shared=sys.argv[2] == "True", snapshots=oarlock.SnapshotPolicy(entries=10))
with Replica(Counter[str](), name="a", data_dir="data", initial_cluster=sys.argv[1], **options) as replica:
    adds = [gevent.spawn(replica.submit, Counter.add, "k") for _ in range(50)]
    print(sorted(add.get() for add in adds) == list(range(1, 51)), replica.status().applied_index > 0)
"""


@pytest.mark.sampled(1)
@pytest.mark.parametrize("shared", [False, True])
def test_greenlets_share_a_replica(shared: bool, peers: str, tmp_path: Path) -> None:
    assert output_of(GEVENT + GREEN_REPLICA, tmp_path, peers, str(shared)) == ["True True"]


GREEN_WORKER = """
import asyncio, time
from oarlock.host.concurrency.background import post

print(post(lambda: asyncio.to_thread(time.sleep, 0.01)).wait(30))
"""


def test_a_worker_in_a_greenlet_wakes_the_background_loop(tmp_path: Path) -> None:
    assert output_of(GEVENT + GREEN_WORKER, tmp_path) == ["True"]


GREEN_EXIT = """
import asyncio, atexit, greenlet, os, sys

# These run after Oarlock's handler. The sleep lets an idle loop return to gevent's hub.
atexit.register(gevent.sleep, 0.05)
atexit.register(lambda: print(background.post(trace_switches).wait(30), flush=True))

from oarlock.host.concurrency import background

background._PAUSE_SECONDS = background.EXIT_SECONDS = 60
places = []

async def trace_switches():
    main = greenlet.getcurrent()
    greenlet.settrace(lambda event, pair: places.append(b"main" if pair[1] is main else b"other"))
    while not places:
        await asyncio.sleep(0.01)

class Finalized:
    def __del__(self, write=os.write, places=places):
        write(1, places[-1])

sys.modules["finalized"] = Finalized()
"""


def test_the_background_thread_is_in_its_main_greenlet_when_python_finalizes(tmp_path: Path) -> None:
    """In any other greenlet, waking corrupts memory, which only sometimes crashes the process."""
    assert output_of(GEVENT + GREEN_EXIT, tmp_path) == ["True", "main"]


def test_the_background_loop_resumes_if_the_host_runs_the_exit_handlers_early(tmp_path: Path) -> None:
    program = GREEN_WORKER + "import atexit; atexit._run_exitfuncs()" + GREEN_WORKER
    program += "import os, sys; sys.stdout.flush(); os._exit(0)"  # No handler is left for a normal exit.
    assert output_of(GEVENT + program, tmp_path) == ["True", "True"]


FORK_IN_C = """
import ctypes, os, signal, sys
from oarlock.sync import Client

client = Client(sys.argv[1], timeout=30)
client.put("k", "parent")
ctypes.CDLL(None).usleep(100_000)  # so that the background thread does not wait for the interpreter lock
if (child := ctypes.PyDLL(None).fork()) == 0:
    signal.alarm(30)
    client.put("k", "child")
    os._exit(0)
os.waitpid(child, 0)
print(client.get("k").kvs[0].value.decode())
"""


def test_a_child_that_was_forked_without_pythons_hooks_opens_its_own_connection(
    member: SingleMember, tmp_path: Path
) -> None:
    assert output_of(FORK_IN_C, tmp_path, member.endpoint) == ["child"]


WORKERS = """
import multiprocessing, sys
import oarlock
from oarlock.sync import Replica

class Tally(oarlock.StateMachine):
    def __init__(self) -> None:
        self.count = 0

    @oarlock.command
    def add(self) -> int:
        self.count += 1
        return self.count

replica = Replica(
    Tally(), name="a", data_dir="data", initial_cluster=sys.argv[1], shared=True, request_timeout=30
)

def work() -> None:
    print(replica.submit(Tally.add), flush=True)

if __name__ == "__main__":
"""


def test_spawned_workers_share_a_class_from_the_main_script(peers: str, tmp_path: Path) -> None:
    program = f"""{WORKERS}
    for method in ("spawn", "forkserver"):
        worker = multiprocessing.get_context(method).Process(target=work)
        worker.start()
        worker.join()
    """
    assert output_of(program, tmp_path, peers) == ["1", "2"]


def test_a_shared_member_starts_if_sys_executable_is_a_web_server(peers: str, tmp_path: Path) -> None:
    program = f"{WORKERS}    sys.executable = '/bin/false'; work()"
    assert output_of(program, tmp_path, peers) == ["1"]


FROZEN = """
import asyncio, sys, time
from freezegun import freeze_time
import oarlock, oarlock.sync
from oarlock.batteries import Locks

async def check(submit):
    await submit(Locks.acquire, "long", "ann", 3600.0)
    with freeze_time("2024-02-29"):
        print(bool(await submit(Locks.acquire, "long", "bob", 3600.0)))
    await submit(Locks.acquire, "short", "ann", 0.6)
    await asyncio.sleep(0.7)  # longer than an election timeout, so the member needs its timers
    print(any([await submit(Locks.acquire, "short", "bob", 1.0) or await asyncio.sleep(0.6) for _ in "123"]))

async def main():
    options = dict(name="a", data_dir=None, initial_cluster=sys.argv[1], request_timeout=20)
    if sys.argv[2] == "asyncio":
        async with oarlock.Replica(Locks(), **options) as replica:
            await check(replica.submit)
    else:
        replica = oarlock.sync.Replica(Locks(), **options)
        await asyncio.to_thread(replica.start)
        await check(lambda *call: asyncio.to_thread(replica.submit, *call))

asyncio.run(main())
"""


@pytest.mark.sampled(1)
@pytest.mark.parametrize("kind", ["sync", "asyncio"])
def test_a_frozen_date_neither_expires_locks_nor_stops_the_clock(
    kind: str, peers: str, tmp_path: Path
) -> None:
    assert output_of(FROZEN, tmp_path, peers, kind) == ["False", "True"]


entered, released = threading.Event(), threading.Event()


class Slow(oarlock.StateMachine):
    @oarlock.command
    def block(self) -> None:
        entered.set()
        released.wait(20)


def test_no_wait_outlasts_its_timeout_while_a_command_blocks_the_background_thread(
    member: SingleMember, peers: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("oarlock.sync.background.GRACE_SECONDS", 0.05, raising=False)
    with (
        Replica(Slow(), name="a", data_dir=None, initial_cluster=peers, request_timeout=60) as replica,
        Client(member.endpoint, timeout=60) as client,
        client.watch("k") as watch,
    ):
        client.put("k", "1")
        blocking = threading.Thread(target=replica.submit, args=[Slow.block])
        blocking.start()
        entered.wait()
        try:
            for call in (
                lambda: replica.within(0.01).submit(Slow.block),
                lambda: replica.wait_for_leader(0.01),
                lambda: client.get("k", timeout=0.01),
                client.lock("l", timeout=0.01).__enter__,
            ):
                with pytest.raises(oarlock.RequestTimeout, match="background thread is blocked"):
                    call()
            assert watch.poll(0.01) is None
        finally:
            released.set()
            blocking.join()
        assert next(watch).kv.value == b"1"  # the poll that was given up has not taken it
        with client.lock("l", timeout=PATIENCE):
            pass


EVENTLET = """
# Its resolver would import httpx2, which eventlet then fails to patch.
import os; os.environ["EVENTLET_NO_GREENDNS"] = "yes"
import eventlet; eventlet.monkey_patch()
import sys
from oarlock import UsageError
from oarlock.sync import Client

try:
    Client(sys.argv[1], timeout=1).get("k")
except UsageError as error:
    print(error)
"""


def test_eventlet_is_refused_at_once(tmp_path: Path, peers: str) -> None:
    [said] = output_of(EVENTLET, tmp_path, peers.removeprefix("a="))
    assert said.endswith("does not work with eventlet's green threads: use gevent, or threads")
