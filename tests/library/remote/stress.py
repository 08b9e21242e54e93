"""Shares clients among threads, event loops and forks while members are killed, and checks every result.

    python -m tests.library.remote.stress --seconds 600 --seed 7

Members a and b are programs of their own, and c is a shared member. The callers use one remote client and one
shared `Replica` of each colour. Calls are cancelled, time out, and are interrupted by a signal handler. The
blocking remote client has fewer lanes than threads, so that its calls run on both drivers. Its threads also
compete for a lock.
"""

import argparse
import asyncio
import collections
import os
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from random import Random

import oarlock
from oarlock import sync
from oarlock.batteries import Counter, Parts
from oarlock.library.remote import pool as lanes
from oarlock.server.processes import HOST, PortReservation
from tests.polling import PATIENCE
from tests.shared_member import member_in


class Ledger(Parts):
    def __init__(self) -> None:
        self.runs = Counter[tuple[str, int]]()
        self.totals = Counter[str]()

    @oarlock.command
    def add(self, caller: str, number: int) -> tuple[str, int, int]:
        self.runs.add((caller, number))
        return caller, number, self.totals.add("all")

    @oarlock.command
    def enter(self, token: int) -> int:
        return self.totals.add("token", max(token - self.totals["token"], 0))

    @oarlock.query
    def total(self, caller: str, number: int) -> tuple[str, int, int]:
        return caller, number, self.totals["all"]


class Interrupted(Exception):
    """Raised by a signal handler, like Celery's soft time limit."""


UNFINISHED = (
    Interrupted,
    TimeoutError,
    oarlock.RequestTimeout,
    oarlock.OutcomeUnknown,
    oarlock.Busy,
    oarlock.Stopped,
)
seen = collections.defaultdict(int)
"""A total that each client has returned. Racing threads may store an older one, which is still a bound."""


class Caller:
    """Makes one call at a time, and appends the outcomes of its commands to a file."""

    def __init__(self, name, seed, directory):
        self.name, self.random, self.number, self.armed = name, Random(f"{seed} {name}"), 0, False
        self.file = os.open(directory / "outcomes", os.O_WRONLY | os.O_APPEND | os.O_CREAT)

    @contextmanager
    def call(self, clients):
        """Yield a function that makes a random call, and a list for its result."""
        client, random, results = self.random.choice(clients), self.random, []
        self.number += 1
        before, writes, own = seen[client], random.random() < 0.6, (self.name, self.number)
        limited = client.within(random.choice((0.002, 0.05, 5, 5, 5, 5)))
        request, method = (limited.submit, Ledger.add) if writes else (limited.stale(60).query, Ledger.total)
        try:
            yield lambda: request(method, *own), results
        except UNFINISHED as error:
            outcome = "unknown" if getattr(error, "outcome_unknown", True) else "refused"
        else:
            [(*echo, outcome)] = results
            assert tuple(echo) == own, f"{own} got the result of {echo}"
            assert outcome >= before + writes, f"{own} saw {outcome} after {before}"
            seen[client] = max(seen[client], outcome)
        if writes:
            os.write(self.file, f"{self.name} {self.number} {outcome}\n".encode())

    def block(self, clients, interrupt=False):
        with self.call(clients) as (request, results):
            try:
                if interrupt:
                    self.armed = True
                    signal.setitimer(signal.ITIMER_REAL, 10 ** self.random.uniform(-5, -1.5))
                results.append(request())
            finally:
                self.armed = False

    def hold(self, client):
        """Check that holders get the lock one after another, with rising tokens."""
        with suppress(*UNFINISHED, oarlock.LockLost), client.lock("door", ttl=2, timeout=0.05) as held:
            latest = client.submit(Ledger.enter, held.token)
            held.check()
            assert latest == held.token, f"token {held.token} is held after {latest}"

    def on_alarm(self, *_):
        if self.armed:
            self.armed = False
            raise Interrupted

    async def wait(self, clients):
        with self.call(clients) as (request, results):
            async with asyncio.timeout(self.random.choice((0, 0.001, 0.01, None, None, None))):
                results.append(await request())


def call_until(finished, name, seed, directory, blocking, awaitable, between=lambda: None):
    """Run threads, short-lived loops and a long-lived loop, and interrupted calls in the main thread."""

    def thread(caller):
        while not finished():
            caller.block(blocking)
            if caller.random.random() < 0.1:
                caller.hold(blocking[0])

    def short_loops(caller):
        while not finished():
            asyncio.run(caller.wait(awaitable))

    async def task(caller):
        while not finished():
            await caller.wait(awaitable)

    async def tasks(callers):
        await asyncio.gather(*map(task, callers))

    main, *callers = (Caller(f"{name}/{number}", seed, directory) for number in range(11))
    signal.signal(signal.SIGALRM, main.on_alarm)
    with ThreadPoolExecutor(7) as pool:
        running = [pool.submit(thread, each) for each in callers[:3]]
        running += [pool.submit(short_loops, each) for each in callers[3:6]]
        running.append(pool.submit(asyncio.run, tasks(callers[6:])))
        while not finished():
            main.block(blocking, interrupt=True)
            between()
    signal.setitimer(signal.ITIMER_REAL, 0)
    for each in running:
        each.result()


def check(directory, runs, total):
    lines = [line.split() for line in (directory / "outcomes").read_text().splitlines()]
    for caller, number, outcome in lines:
        allowed = {"unknown": (0, 1), "refused": (0,)}.get(outcome, (1,))
        assert (count := runs.get((caller, int(number)), 0)) in allowed, (caller, number, outcome, count)
    results = [outcome for *_, outcome in lines if outcome.isdecimal()]
    assert len(set(results)) == len(results) > 0
    assert total == sum(runs.get((caller, int(number)), 0) for caller, number, _ in lines) == len(runs)
    return dict(collections.Counter("returned" if each.isdecimal() else each for *_, each in lines))


def run(directory, ports, seconds, seed):
    random, urls = Random(seed), {name: f"http://{HOST}:{ports.take()}" for name in "abc"}
    peers = ",".join(f"{name}=http://{HOST}:{ports.take()}" for name in "abc")
    own = {"name": "c", "data_dir": directory / "c", "initial_cluster": peers, "serve": urls["c"]}
    blocking, awaitable = (
        [each.connect(Ledger, list(urls.values())), each.Replica(Ledger(), shared=True, **own)]
        for each in (sync, oarlock)
    )
    lanes.LANES_MAX = 2
    children, counts, due = [], collections.Counter(), 0.0

    def start(name):
        arguments = ("--member", name, directory / name, peers, urls[name])
        return subprocess.Popen([sys.executable, "-m", __spec__.name, *arguments], stdin=subprocess.PIPE)

    def fork():
        counts["forks"] += 1
        if child := os.fork():
            return children.append(child)
        try:
            end = time.monotonic() + 1.5
            call_until(lambda: time.monotonic() > end, counts["forks"], seed, directory, blocking, awaitable)
        except BaseException:
            traceback.print_exc()
            os._exit(1)
        os._exit(0)

    def disturb():
        nonlocal due
        if time.monotonic() < due or seen[blocking[0]] < counts["total at the last kill"] + 50:
            return
        due, counts["total at the last kill"] = time.monotonic() + random.uniform(1, 4), seen[blocking[0]]
        counts["kills"] += 1
        fork()
        if (name := random.choice("abc")) != "c":
            members[name].kill()
            members[name].communicate()
            members[name] = start(name)
        elif process := member_in(directory / "c"):
            os.kill(process, signal.SIGKILL)

    members = {name: start(name) for name in "ab"}
    try:
        reader = blocking[1].within(PATIENCE)
        reader.part(reader.machine.runs).submit(Counter.limit, 10**8)
        end = time.monotonic() + seconds

        def finished():
            return time.monotonic() > end + (PATIENCE if counts["kills"] < 3 else 0)

        sys.setswitchinterval(1e-5)
        call_until(finished, "parent", seed, directory, blocking, awaitable, disturb)
        while children:
            assert os.waitpid(children.pop(), 0)[1] == 0, "a forked child has failed"
        assert counts["kills"] >= 3, "the clients have stopped making progress"
        reader.part(reader.machine.runs).submit(Counter.limit, 0)  # abandoned commands fail from now on
        runs = reader.part(reader.machine.runs).query(Counter.copy)
        print(check(directory, runs, reader.query(Ledger.total, "", 0)[2]), dict(counts))
    finally:
        blocking[1].close()
        with suppress(oarlock.UsageError):
            asyncio.run(awaitable[1].close())
        for process in filter(None, (*children, member_in(directory / "c"))):
            os.kill(process, signal.SIGKILL)
        for each in members.values():
            each.kill()
            each.communicate()


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--seconds", type=float, default=60)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--member", nargs=4, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.member:
        name, directory, peers, url = arguments.member
        with sync.Replica(Ledger(), name=name, data_dir=directory, initial_cluster=peers, serve=url):
            sys.stdin.read()
        return
    with (
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory,
        closing(PortReservation()) as ports,
    ):
        run(Path(directory), ports, arguments.seconds, arguments.seed)


if __name__ == "__main__":
    main()
