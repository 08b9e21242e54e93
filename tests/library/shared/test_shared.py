"""`Replica(…, shared=True)`: several processes of one machine use one member."""

import asyncio
import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any, Literal

import pytest

import oarlock
from oarlock.batteries import Dict, Full, Parts
from oarlock.library import type_reference
from oarlock.library.changes import StateChanges
from oarlock.library.member import handover
from oarlock.library.remote.failures import Failure
from oarlock.library.serving.connection import REQUESTS_MAX
from oarlock.library.shared import service
from oarlock.library.type_reference import TypeReference
from oarlock.server.processes import PortReservation
from tests.polling import PATIENCE, eventually, until, until_started
from tests.shared_member import has_ended, member_in

if type_reference.in_member:  # its process imports this file
    handover.HANDOVER_SECONDS = 0.1
    if "LINGERS_FOR_LONG" in os.environ:
        service.LINGER_SECONDS = 2 * PATIENCE
    if "SWITCH_INTERVAL" in os.environ:
        sys.setswitchinterval(float(os.environ["SWITCH_INTERVAL"]))


class OutOfStock(Exception):
    """An exception with an attribute of its own."""

    def __init__(self, item: str, wanted: int) -> None:
        super().__init__(f"{wanted} of {item} are not there")
        self.wanted = wanted


class Shop(Parts):
    """A state machine with values of many types."""

    def __init__(self) -> None:
        self.stock = Dict[str, int]()
        self.runs = Dict[str, int]()

    @oarlock.command
    def run(self, name: str) -> int:
        """Return how often a command with this name has run."""
        self.runs[name] = self.runs.get(name, 0) + 1
        return self.runs[name]

    @oarlock.command
    def take(self, item: str, count: int) -> tuple[str, int]:
        if self.stock.get(item, 0) < count:
            raise OutOfStock(item, count)
        self.stock[item] -= count
        return item, self.stock[item]

    @oarlock.command
    def announce(self, text: str) -> None:
        print(text, flush=True)

    @oarlock.command
    def repeat(self, text: str) -> str:
        return text

    @oarlock.query
    def switch_interval(self) -> float:
        return sys.getswitchinterval()

    @oarlock.query
    def price(self, item: str) -> dict[str, tuple[Decimal, datetime]]:
        if item not in self.stock:
            raise KeyError(item)
        return {item: (Decimal("1.50"), datetime(2026, 1, 2, tzinfo=timezone(timedelta(hours=5))))}


class Log(oarlock.StateMachine):
    """A state machine without parts."""

    def __init__(self, first: str = "") -> None:
        self.lines = [first]

    @oarlock.command
    def write(self, line: str) -> None:
        self.lines.append(line)

    @oarlock.query
    def read(self) -> list[str]:
        return self.lines


class Named(Log):
    """A state machine that cannot be created without arguments."""

    def __init__(self, name: str) -> None:
        super().__init__(name)


class Machine:
    """A directory whose member is shared, on one machine."""

    def __init__(self, directory: Path, ports: PortReservation) -> None:
        self.directory = directory
        self.peers = {"a": f"http://127.0.0.1:{ports.take()}"}
        self.nobody = f"http://127.0.0.1:{ports.take()}"
        """An address at which no member is."""

    def replica(self, **options: Any) -> oarlock.Replica[Shop]:
        settings = {"initial_cluster": self.peers, "election_timeout": 2.0, **options}
        return oarlock.Replica(
            Shop(), name="a", data_dir=self.directory, request_timeout=PATIENCE, shared=True, **settings
        )

    def kill(self) -> int:
        """Kill the member, and return its process."""
        process = member_in(self.directory)
        assert process is not None
        os.kill(process, signal.SIGKILL)
        return process

    async def has_ended(self) -> bool:
        return await has_ended(self.directory)


@pytest.fixture
async def machine(tmp_path: Path) -> AsyncIterator[Machine]:
    with contextlib.closing(PortReservation()) as ports:
        machine = Machine(tmp_path / "data", ports)
        yield machine
        if process := member_in(machine.directory):
            with contextlib.suppress(ProcessLookupError):
                os.kill(process, signal.SIGTERM)  # so that it does not wait for other workers
        await eventually(machine.has_ended)


@pytest.mark.slow
async def test_workers_share_a_member_and_get_its_answers_with_their_types(machine: Machine) -> None:
    async with machine.replica() as one, machine.replica() as other:
        await one.wait_for_leader()
        assert (one.leader, one.is_leader, [member.name for member in other.members]) == ("a", True, ["a"])
        assert other.status().role == "leader"
        for _ in range(2):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(one.removed, 0.01)
        await one.part(one.machine.stock).submit(Dict.set, "oar", 5)
        assert await one.part(one.machine.stock).stale(PATIENCE).query(Dict.get, "oar") == 5
        assert await other.submit(Shop.take, "oar", 2) == ("oar", 3)
        assert await one.part(one.machine.stock).stale(PATIENCE).query(Dict.get, "oar") == 3
        price = await one.within(PATIENCE).query(Shop.price, "oar")
        assert repr(price) == repr(Shop.price(_filled(), "oar"))

        with pytest.raises(oarlock.CommandFailed) as failed:
            await one.submit(Shop.take, "oar", 9)
        assert isinstance(failed.value.__cause__, OutOfStock)
        assert (str(failed.value.__cause__), failed.value.__cause__.wanted) == ("9 of oar are not there", 9)
        with pytest.raises(KeyError, match="sail"):
            await one.query(Shop.price, "sail")
        await one.part(one.machine.stock).submit(Dict.limit, 1)
        with pytest.raises(oarlock.CommandFailed) as failed:
            await one.part(one.machine.stock).submit(Dict.set, "sail", 1)
        assert isinstance(failed.value.__cause__, Full)

        large = [one.submit(Shop.repeat, "x" * 300_000) for _ in range(10)]  # above the limit of a session
        assert {len(result) for result in await asyncio.gather(*large)} == {300_000}

        many = [other.query(Shop.price, "oar") for _ in range(REQUESTS_MAX + 100)]
        assert await asyncio.gather(*many) == [price] * (REQUESTS_MAX + 100)
        reader, writer = await asyncio.open_unix_connection(machine.directory / "SOCKET")
        writer.write(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert await reader.read() == b""
        writer.close()

        session = await one.session()
        assert await session.submit(Shop.run, "in a session") == 1
        await session.leave()
        async with other.resume_session(session.id, session.next_serial - 1) as resumed:
            assert await resumed.submit(Shop.run, "in a session") == 1

        added = await one.add_member("b", machine.nobody, learner=True)
        assert {member.id for member in one.members} >= {added}
        await one.remove("b")
        assert [member.name for member in one.members] == ["a"]
        with pytest.raises(oarlock.ChangeRefused) as refused:
            await one.transfer_leadership()
        assert refused.value.reason is oarlock.ChangeReason.NO_TARGET
        with pytest.raises(oarlock.UsageError, match="no member 'z'"):
            await one.remove("z")

        later = machine.replica(cluster_token="other")
        with pytest.raises(oarlock.UsageError, match="another value of token"):
            await later.start()
        await later.close()
        different = oarlock.Replica(
            Log(), name="a", data_dir=machine.directory, initial_cluster=machine.peers, shared=True
        )
        with pytest.raises(oarlock.UsageError, match="state machine Shop, not Log"):
            await different.submit(Log.write, "x")
        await different.close()


def _filled() -> Shop:
    shop = Shop()
    shop.stock["oar"] = 3
    return shop


@pytest.mark.slow
async def test_commands_run_once_and_are_reported_although_the_member_is_killed(
    machine: Machine,
) -> None:
    machine.directory /= "x" * 100  # too long for the path of a socket
    socket = machine.directory / "SOCKET"
    async with machine.replica() as one, machine.replica() as other:
        changes = other.changes(after=0)
        told = asyncio.create_task(_until_told(changes, "stock.set"))
        running = []
        for number in range(300):
            running.append(asyncio.create_task((one, other)[number % 2].submit(Shop.run, str(number))))
            if number == 150:
                large = [asyncio.create_task(one.submit(Shop.repeat, "x" * 20_000)) for _ in range(300)]
                await large[0]
                first = machine.kill()
        assert await asyncio.gather(*running) == [1] * 300
        assert {len(result) for result in await asyncio.gather(*large)} == {20_000}
        assert await one.part(one.machine.runs).query(Dict.size) == 300
        assert not told.done()
        await one.part(one.machine.stock).submit(Dict.set, "oar", 5)
        await told
        waiting = asyncio.create_task(anext(changes))
        for _ in range(3):
            assert await asyncio.wait([waiting], timeout=0.01) == (set(), {waiting})
        assert member_in(machine.directory) != first
        place = socket.resolve()
        assert (place.stat().st_mode & 0o777, place.parent.stat().st_mode & 0o777) == (0o600, 0o700)
    with pytest.raises(oarlock.Stopped):
        await waiting
    await eventually(machine.has_ended)  # because no worker is connected
    assert '"closed":true' in (machine.directory / "LAST_USE").read_text()
    assert not place.parent.exists()


async def _until_told(changes: StateChanges, command: str) -> None:
    async for change in changes:
        if command in change.commands:
            return


@pytest.mark.slow
async def test_a_member_that_cannot_start_says_why(machine: Machine) -> None:
    async with oarlock.Replica(
        Log(), name="a", data_dir=machine.directory, initial_cluster=machine.peers
    ) as alone:
        with pytest.raises(oarlock.DataDirError, match="in use by process"):
            async with machine.replica():
                pytest.fail("it has started")
        assert "_stay_connected" not in str(asyncio.all_tasks())  # it does not try for ever
        assert await alone.submit(Log.write, "x") is None


@pytest.mark.slow
async def test_successive_event_loops_of_a_process_use_one_session(machine: Machine) -> None:
    replica = machine.replica()

    async def handle_request() -> int:
        await replica.submit(Shop.run, "x")
        return (await anext(replica.changes(after=0))).index

    async def start() -> None:
        """The entries of the startup steps would come between the commands."""
        await replica.wait_for_leader(60)
        await until_started([replica])

    await asyncio.to_thread(asyncio.run, start())
    first, *others = [await asyncio.to_thread(asyncio.run, handle_request()) for _ in range(3)]
    assert others == [first + 1, first + 2]


@pytest.mark.slow
async def test_commands_can_print_after_the_output_of_the_first_worker_was_closed(machine: Machine) -> None:
    reading, writing = os.pipe()
    own = os.dup(2)
    replica = machine.replica()
    os.dup2(writing, 2)
    try:
        await replica.start()
    finally:
        os.dup2(own, 2)
        os.close(own)
        os.close(writing)
    await replica.submit(Shop.announce, "somebody reads this")
    assert b"somebody reads this\n" in os.read(reading, 10_000)
    os.close(reading)
    assert await replica.submit(Shop.announce, "nobody reads this") is None
    await replica.close()


class Unprintable:
    """An object without a text."""

    def __repr__(self) -> str:
        raise RuntimeError("no text")


def _has_stopped_cleanly(machine: Machine) -> bool:
    """A killed member leaves its socket behind, and a small state has no snapshot before a stop."""
    return not os.path.lexists(machine.directory / "SOCKET") and any(machine.directory.rglob("*.snap"))


@pytest.mark.slow
async def test_one_of_the_workers_that_close_together_waits_for_the_stop(machine: Machine) -> None:
    workers = [machine.replica() for _ in range(4)]
    for worker in workers:
        await worker.start()
        await worker.submit(Shop.run, "job")
    await workers.pop().close()
    assert not _has_stopped_cleanly(machine)
    await asyncio.gather(*(worker.close() for worker in workers))
    assert _has_stopped_cleanly(machine)


@pytest.mark.slow
async def test_a_stop_that_cannot_be_recorded_is_reported_without_a_traceback(
    machine: Machine, capfd: pytest.CaptureFixture[str]
) -> None:
    async with machine.replica() as worker:
        await worker.submit(Shop.run, "job")
        (last_use := machine.directory / "LAST_USE").unlink()
        last_use.mkdir()  # Writing it now fails, as on a full disk.
    await eventually(machine.has_ended)
    output = capfd.readouterr().err
    assert "cannot record the clean shutdown" in output
    assert "Traceback" not in output


@pytest.mark.slow
async def test_a_worker_that_closes_while_its_member_restarts_waits_for_the_stop(machine: Machine) -> None:
    async with machine.replica() as worker:
        await worker.submit(Shop.run, "job")
        machine.kill()
        await until(lambda: not worker._access.link.is_connected)
    assert _has_stopped_cleanly(machine)


@pytest.mark.slow
async def test_the_last_worker_of_a_build_waits_until_that_build_has_stopped(machine: Machine) -> None:
    async with machine.replica(build="1") as old, machine.replica(build="2") as new:
        await old.submit(Shop.run, "job")
        before = set(machine.directory.rglob("*.snap"))
        await old.close()
        assert set(machine.directory.rglob("*.snap")) - before
        assert await new.submit(Shop.run, "job") == 2


@pytest.mark.slow
async def test_a_member_lingers_only_if_a_successor_can_start_meanwhile(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("LINGERS_FOR_LONG", "1")
    with monkeypatch.context() as patch:
        patch.setenv("SERVER_SOFTWARE", "gunicorn/27")
        reloaded = machine.replica()
    await reloaded.start()
    member = member_in(machine.directory)
    closing = asyncio.create_task(reloaded.close())
    await asyncio.wait([closing], timeout=0.3)
    assert not closing.done()
    async with asyncio.timeout(PATIENCE), machine.replica() as script:
        await closing
        await script.submit(Shop.run, "job")
        link = script._access.link
        link.loop.call_soon_threadsafe(link.channel.abort)  # To the member, this is a killed worker.
        await script.submit(Shop.run, "job")
        assert member_in(machine.directory) == member
    assert _has_stopped_cleanly(machine)


def test_an_exception_that_cannot_be_sent_completely_is_still_reported() -> None:
    with pytest.raises(oarlock.CommandFailed, match="StopIteration: early"):
        raise Failure.of(StopIteration("early")).exception()
    error = ValueError("wrong")
    error.value = Unprintable()  # type: ignore[attr-defined]
    with pytest.raises(ValueError, match="wrong"):
        raise Failure.of(error).exception()


def _local() -> oarlock.StateMachine:
    class Local(Log):
        pass

    return Local()


@pytest.mark.parametrize(
    ("make", "advice"),
    [
        (_local, "at the top level of a module"),
        (lambda: Dict[str, _local().__class__](), "at the top level of a module"),
        (lambda: Named("x"), "give the parameters defaults"),
        (lambda: Log("x"), "set the state with commands"),
        (_filled, "set the state with commands"),
    ],
)
def test_a_machine_that_another_process_cannot_build_is_refused(
    tmp_path: Path, make: Callable[[], oarlock.StateMachine], advice: str
) -> None:
    with pytest.raises(oarlock.UsageError, match=advice):
        oarlock.Replica(
            make(), name="a", data_dir=tmp_path, initial_cluster="a=http://127.0.0.1:32100", shared=True
        )
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    "kind",
    [
        Shop,
        Dict[str, int],
        Dict[str, list[tuple[int, ...]] | None],
        Dict[Literal["red", "green"], dict[str, Any]],
        Dict[int, TypeReference],
    ],
)
def test_a_blueprint_names_the_class_and_its_types(kind: Any) -> None:
    assert TypeReference.of(kind()).find() == kind


def test_the_state_cannot_be_read_in_a_worker(tmp_path: Path) -> None:
    shop, log = Shop(), Log()
    for machine in (shop, log):
        replica = oarlock.Replica(
            machine, name="a", data_dir=tmp_path, initial_cluster="a=http://127.0.0.1:32100", shared=True
        )
    uses: list[Callable[[], Any]] = [
        lambda: log.lines,
        log.read,
        lambda: shop.stock["oar"],
        lambda: len(shop.stock),
    ]
    for use in uses:
        with pytest.raises(oarlock.UsageError, match=r"use await replica\.query"):
            use()
    with pytest.raises(oarlock.UsageError, match=r"use await replica\.submit\(Log\.write, 'x'\)"):
        log.write("x")
    with pytest.raises(oarlock.UsageError, match=r"stale\(seconds\)\.query"):
        replica.peek(Log.read)
    with pytest.raises(oarlock.UsageError, match="data_dir"):
        oarlock.Replica(
            Log(), name="a", data_dir=None, initial_cluster="a=http://127.0.0.1:32100", shared=True
        )


PROGRAM = """
import os, sys
import oarlock
from oarlock.sync import Replica

class Refused(Exception):
    pass

class Log(oarlock.StateMachine):
    def __init__(self):
        self.lines = []

    @oarlock.command
    def write(self, line: str) -> int:
        if not line:
            raise Refused("an empty line")
        self.lines.append(line)
        return len(self.lines)

replica = Replica(
    Log(), name="a", data_dir="data", initial_cluster=sys.argv[1], shared=True, request_timeout=60
)
replica.start()

if __name__ == "__main__":
    print(replica.submit(Log.write, "parent"), flush=True)
    try:
        replica.submit(Log.write, "")
    except oarlock.CommandFailed as error:
        assert type(error.__cause__) is Refused, error
    child = os.fork()
    changes = replica.changes()
    print(replica.submit(Log.write, "both"), replica.leader, flush=True)
    while changes.poll(0) is None:
        pass
    if child:
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
        replica.close()
"""


@pytest.mark.processes
async def test_a_program_and_its_forked_child_use_the_member_without_more_ado(
    machine: Machine, tmp_path: Path
) -> None:
    (tmp_path / "program.py").write_text(PROGRAM)
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "program.py", f"a={machine.peers['a']}"]
    done = await asyncio.to_thread(
        subprocess.run, command, cwd=tmp_path, stdout=subprocess.PIPE, text=True, timeout=PATIENCE
    )
    assert done.returncode == 0
    assert sorted(done.stdout.splitlines()) == ["1", "2 a", "3 a"]


@pytest.mark.processes
@pytest.mark.parametrize("chosen", [None, 0.005])
async def test_the_member_shortens_its_switch_interval_unless_the_program_sets_one(
    machine: Machine, monkeypatch: pytest.MonkeyPatch, chosen: float | None
) -> None:
    if chosen:
        monkeypatch.setenv("SWITCH_INTERVAL", str(chosen))
    before = sys.getswitchinterval()
    async with machine.replica() as replica:
        assert await replica.query(Shop.switch_interval) == pytest.approx(chosen or 0.0005)
        assert sys.getswitchinterval() == before
