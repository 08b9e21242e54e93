"""Members with a large state: the forked child, its failures, and the slices that replace it."""

import asyncio
import atexit
import logging
import mmap
import os
import signal
import socket
import subprocess
import sys
import time
import urllib.request
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, closing, suppress
from http.client import HTTPException
from pathlib import Path
from typing import Any

import pytest

import oarlock
from oarlock.host import forked_work, native_threads
from oarlock.library import large_captures
from oarlock.library.backup_file import read_backup
from oarlock.library.consistency import replica_check
from oarlock.machine import CaptureFailed
from oarlock.machine.adapter import MachineAdapter
from oarlock.raft import snapshot_permits
from oarlock.server.processes import PortReservation
from tests.library.large_shop import LARGE, STAGES, Shop, faults
from tests.polling import PATIENCE, insist, until

pytestmark = [pytest.mark.processes, pytest.mark.skipif(sys.platform != "linux", reason="only Linux forks")]

_ROOT = Path(__file__).parents[2]
NO_FORK = oarlock.SnapshotPolicy(fork=False)


@pytest.fixture
def ports() -> Iterator[PortReservation]:
    with closing(PortReservation()) as reservation:
        yield reservation


@pytest.fixture
def children(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> list[int]:
    """Plant the faults, and collect the IDs of the children. Checksums are only taken on request."""
    faults.plant(monkeypatch.setattr, tmp_path / "child")
    monkeypatch.setattr(replica_check.ReplicaCheck, "_request_if_due", lambda self: None)
    pids, fork = [], forked_work._fork
    monkeypatch.setattr(forked_work, "_fork", lambda *given: pids.append(fork(*given)) or pids[-1])
    return pids


@pytest.fixture
async def start(tmp_path: Path, ports: PortReservation, children: list[int]) -> AsyncIterator[Any]:
    async def start(cls: Any = Shop, names: str = "a", count: int = LARGE, **options: Any) -> list[Any]:
        urls = {name: f"http://127.0.0.1:{ports.take()}" for name in names}
        options |= {"initial_cluster": urls, "request_timeout": PATIENCE}
        # Other tests may have left native threads in this process.
        options.setdefault("snapshots", oarlock.SnapshotPolicy(fork=True))
        members = [oarlock.Replica(cls(), name=name, data_dir=tmp_path / name, **options) for name in names]
        await asyncio.gather(*map(stack.enter_async_context, members))
        await members[0].submit(cls.fill, count)
        for member in members:
            await member.submit(cls.sell)
        return members

    async with AsyncExitStack() as stack:
        yield start
        faults.stage = ""


def state_of(pid: int) -> str:
    """Return the letter that `ps` shows for a process, or "" if it does not exist."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    except OSError:
        return ""


def is_gone(pid: int) -> bool:
    return state_of(pid) in ("", "Z")


def sizes_in(path: Path) -> tuple[int, int]:
    adapter = MachineAdapter(shop := Shop())
    adapter.install(adapter.prepare(read_backup(path)[1]), 1)
    return shop.sizes()


def newest_snapshot(directory: Path) -> Path:
    return max(directory.rglob("*.snap"))


def check_of(member: Any) -> Any:
    return member._access._components.safeguards._check


async def checksums_at_next_sale(members: list[Any]) -> list[Any]:
    """Let all members take checksums at an index in the middle of many sales."""
    checks = [*map(check_of, members)]
    index = max(check._runtime.raft.log.last_index for check in checks) + 5
    for check in checks:
        check._capture_at(index)
    await asyncio.gather(*(members[0].submit(Shop.sell) for _ in range(20)))
    await until(lambda: all(check._sums and check._sums[0] == index for check in checks))
    return [check._sums[1] for check in checks]


async def test_a_small_state_is_captured_without_a_child(start: Any, children: list[int]) -> None:
    [member] = await start(count=100)
    assert await member.snapshot()
    assert not children


async def test_commands_go_on_while_a_child_captures_the_earlier_state(
    start: Any, children: list[int], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    [member] = await start()
    monkeypatch.setattr(forked_work, "IDLE_POLLS_MAX", 10**6)
    faults.stage, faults.action = "verifying", "freeze"
    backing_up = asyncio.ensure_future(member.backup(tmp_path / "backup"))
    await until(lambda: children and state_of(children[0]) == "T")
    assert await member.submit(Shop.sell) == 2
    descriptors = {os.readlink(each) for each in Path(f"/proc/{children[0]}/fd").iterdir()}  # noqa: ASYNC240
    assert sorted(each.partition(":")[0] for each in descriptors) == [os.devnull, "pipe"]
    assert os.getpriority(os.PRIO_PROCESS, children[0]) == min(os.nice(0) + forked_work.NICENESS, 19)
    os.kill(children[0], signal.SIGTERM)  # A handler of the application must not run in the child.
    await until(lambda: backing_up.done() or is_gone(children[0]) or os.kill(children[0], signal.SIGCONT))
    await backing_up
    assert (sizes_in(tmp_path / "backup"), len(children)) == ((LARGE, 1), 1)
    assert not state_of(children[0])


def test_the_result_of_a_child_is_freed_as_it_is_written(monkeypatch: pytest.MonkeyPatch) -> None:
    chunk, holders = os.urandom(100), list[int]()
    alone = sys.getrefcount(chunk)
    monkeypatch.setattr(large_captures, "return_freed_memory", lambda: holders.append(sys.getrefcount(chunk)))
    capture = large_captures._ReceivedCapture([chunk, b"end"], large_captures._Report())
    assert [*map(len, capture.chunks())] == [100, 3]
    assert holders == [alone]


def test_the_closed_result_of_a_child_is_no_empty_state() -> None:
    capture = large_captures._ReceivedCapture([b"state"], large_captures._Report())
    capture.close()
    with pytest.raises(CaptureFailed, match="abandoned"):
        list(capture.chunks())


async def test_a_child_runs_no_exit_handler_and_needs_no_exit_status(
    start: Any, children: list[int], tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    [member] = await start()
    handler = atexit.register((tmp_path / "exited").touch)
    before = signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    try:
        await member.snapshot()
    finally:
        signal.signal(signal.SIGCHLD, before)
        atexit.unregister(handler)
    assert (len(children), (tmp_path / "exited").exists(), "has failed" in caplog.text) == (1, False, False)


@pytest.mark.parametrize("action", ["kill", "freeze"])
async def test_the_member_takes_over_from_a_child_that_fails_at_any_stage(
    action: str, start: Any, children: list[int], tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    [member] = await start()
    for number, stage in enumerate(STAGES, 1):
        sales = await member.submit(Shop.sell)
        faults.stage, faults.action = stage, action
        await member.snapshot()
        assert (len(children), int(faults.file.read_text())) == (number, children[-1])
        assert not state_of(children[-1])
        assert sizes_in(newest_snapshot(tmp_path)) == (LARGE, sales)
    assert caplog.text.count("signal 9" if action == "kill" else "has done nothing") == len(STAGES)


async def test_a_snapshot_after_a_failed_child_has_the_index_of_its_state(
    start: Any, children: list[int], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    [member] = await start()
    monkeypatch.setattr(forked_work, "IDLE_POLLS_MAX", 10**6)
    monkeypatch.setattr(large_captures, "RETRY_SECONDS", 600)
    faults.stage, faults.action = "sending", "freeze"
    writing = asyncio.ensure_future(member.snapshot())
    await until(lambda: children)
    await member.submit(Shop.sell)
    os.kill(children[0], signal.SIGKILL)
    assert await writing >= check_of(member)._machine.changed_at
    assert sizes_in(newest_snapshot(tmp_path)) == (LARGE, 2)
    await member.submit(Shop.sell)
    await member.snapshot()
    assert len(children) == 1


async def test_a_cancelled_backup_ends_its_child(start: Any, children: list[int], tmp_path: Path) -> None:
    [member] = await start()
    faults.stage, faults.action = "verifying", "freeze"
    backing_up = asyncio.ensure_future(member.backup(tmp_path / "backup"))
    await until(lambda: children)
    backing_up.cancel()
    await until(lambda: not state_of(children[0]))
    assert not [*tmp_path.glob("*backup*")]  # noqa: ASYNC240


async def test_checksums_are_the_same_with_and_without_a_child(start: Any, children: list[int]) -> None:
    members = await start(names="ab", count=2 * LARGE)
    members[1]._access._components.machine.captures._may_fork = False
    forked, sliced = await checksums_at_next_sale(members)
    assert (forked, len(children)) == (sliced, 1)
    assert await members[1].query(Shop.sizes) == (2 * LARGE, 22)


async def test_a_leader_that_may_not_fork_hands_over_but_not_each_time(
    start: Any, children: list[int]
) -> None:
    members = await start(names="ab", count=5 * LARGE, snapshots=NO_FORK, election_timeout=2.0)
    by_name, leaders = dict(zip("ab", members, strict=True)), []
    for _ in range(3):
        leader = by_name[members[0].leader]
        await leader.submit(Shop.sell)
        leaders.append(leader.leader)
        await leader.snapshot()
        await until(lambda: members[0].leader == members[1].leader is not None)
    first, second, third = leaders
    assert (first != second, third, members[0].leader, children) == (True, first, first, [])


class SlowSteps:
    """Keeps the captures that members run themselves from finishing, while `is_holding` is set."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.is_holding, self.running, self.most, self.ended = True, 0, 0, 0
        run = large_captures.LargeCaptures._in_steps
        monkeypatch.setattr(
            large_captures.LargeCaptures,
            "_in_steps",
            lambda of, steps, cause: run(of, self._held(steps), cause),
        )

    def _held(self, steps: Any) -> Any:
        self.running += 1
        self.most = max(self.most, self.running)
        try:
            while self.is_holding:
                time.sleep(0.001)
                yield
            return (yield from steps)
        finally:
            self.running -= 1
            self.ended += 1


@pytest.fixture
def slow(start: Any, monkeypatch: pytest.MonkeyPatch) -> Iterator[SlowSteps]:
    yield (steps := SlowSteps(monkeypatch))
    steps.is_holding = False


@pytest.mark.sampled(1)
@pytest.mark.parametrize("times_out", [False, True])
async def test_members_take_turns_although_the_leader_hands_over(
    times_out: bool, start: Any, slow: SlowSteps, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(large_captures, "_HAND_OVER_FACTOR", 1)
    monkeypatch.setattr("oarlock.runtime.snapshot_writer._PERMIT_RETRY_TIMEOUTS", 0.02)
    members = await start(names="abc", snapshots=NO_FORK, election_timeout=2.0)
    runtimes = [check_of(member)._runtime for member in members]
    [leader] = [each for each in runtimes if each.leader_id == each.node_id]
    term, transfer = leader.raft.term, leader.transfer_leadership

    async def transfer_late() -> None:
        await transfer()
        raise oarlock.RequestTimeout(1.0, False)

    if times_out:
        monkeypatch.setattr(leader, "transfer_leadership", transfer_late)
    leader._snapshots.take()
    await until(lambda: slow.running)
    assert leader.raft.term > term

    decisions, decide = [], snapshot_permits.decide
    monkeypatch.setattr(snapshot_permits, "decide", lambda *given: decisions.append(1) or decide(*given))
    for runtime in runtimes:
        if runtime is not leader:
            runtime._snapshots.policy = oarlock.SnapshotPolicy(entries=1, ratio=0)
            runtime._snapshots._request_if_due()
    await until(lambda: len(decisions) > 10 or slow.most > 1)
    assert slow.most == 1
    slow.is_holding = False
    await until(lambda: all(each.raft.snapshots.newest for each in runtimes) and slow.ended >= 3)


@pytest.mark.parametrize("kind", ["command", "query", "backlog", "command in line", "long line"])
async def test_checksums_give_way_before_a_call_fails(
    kind: str, start: Any, slow: SlowSteps, caplog: pytest.LogCaptureFixture
) -> None:
    limits = oarlock.RuntimeLimits(apply_lag_max=40, proposals_max=100)
    [member] = await start(snapshots=NO_FORK, limits=limits)
    check, patient = check_of(member), member.within(10 * PATIENCE)
    runtime = check._runtime
    check._capture_at(runtime.applied_index)
    sale = asyncio.ensure_future(patient.submit(Shop.sell))
    await until(lambda: slow.running and runtime.commit_index > runtime.applied_index)
    runtime.pace.window = 1 if "line" in kind else 100
    async with asyncio.timeout(PATIENCE):
        if "command" in kind:
            await member.within(3).submit(Shop.sell)
        elif kind == "query":
            await member.within(3).query(Shop.sizes)
        else:
            count = 25 if kind == "backlog" else 55
            await asyncio.gather(*(patient.submit(Shop.sell) for _ in range(count)))
    assert await sale == 2
    await until(lambda: not check._summing)
    assert (check._sums, caplog.text.count("skips the checksums")) == (None, 1)
    assert check._cost >= large_captures._ABANDONED_COST

    slow.is_holding = False
    check._capture_at(runtime.applied_index)
    await until(lambda: check._sums)


async def test_without_proc_a_member_does_not_fork_and_says_so_once_if_calls_wait(
    start: Any,
    slow: SlowSteps,
    children: list[int],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    monkeypatch.setattr(native_threads, "_TASKS", tmp_path / "missing")
    monkeypatch.setattr(large_captures, "NOTICEABLE_SECONDS", 0.0)
    monkeypatch.setattr(large_captures, "_LOOK_SECONDS", 0.0)
    [member] = await start(snapshots=None)
    slow.is_holding = False
    await member.backup(tmp_path / "unnoticed")
    assert "calls wait" not in caplog.text

    slow.is_holding = True
    writing = asyncio.ensure_future(member.snapshot())
    await until(lambda: slow.running)
    sale = asyncio.ensure_future(member.submit(Shop.sell))
    await until(lambda: "calls wait" in caplog.text)
    slow.is_holding = False
    await asyncio.gather(writing, sale)
    [message] = [each for each in caplog.messages if "calls wait" in each]
    assert ("/proc" in message, "shared=True" in message, children) == (True, True, [])


async def test_a_snapshot_does_not_interrupt_the_job_of_the_leader(start: Any) -> None:
    members = await start(names="ab", count=5 * LARGE, snapshots=NO_FORK, election_timeout=2.0)
    leader = next(each for each in members if each.is_leader)
    async with leader.leadership() as leading:
        await leader.submit(Shop.sell)
        await leader.snapshot()
        leading.check()


async def test_a_child_that_would_not_fit_is_not_forked(
    start: Any, children: list[int], monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    [member] = await start()
    monkeypatch.setattr(large_captures, "available_bytes", lambda: 1 << 20)
    assert await member.snapshot()
    assert (children, "less is available" in caplog.text) == ([], True)


async def test_a_state_that_a_child_refuses_is_reported_and_not_captured_again(
    start: Any, children: list[int]
) -> None:
    [member] = await start()
    member.machine.numbers[-1] = "text"
    with pytest.raises(oarlock.StorageError, match="Expected `int`, got `str`"):
        await member.snapshot()
    assert len(children) == 1


class Exporting(Shop):
    """Its `restore` reaches outside the process if it has a path."""

    path: Path | None = None

    def snapshot(self) -> tuple[list[int], int]:
        return self.numbers, len(self.sales)

    def restore(self, state: tuple[list[int], int]) -> None:
        self.numbers, self.sales = state[0], []
        for _ in range(state[1]):
            self.sell()
        if Exporting.path is not None:
            with suppress(OSError):
                Exporting.path.write_text(str(os.getpid()))


async def test_a_restore_runs_in_a_child_only_as_long_as_it_stays_inside_its_process(
    start: Any,
    children: list[int],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.WARNING)
    [member] = await start(Exporting)
    with monkeypatch.context() as patch:
        patch.setattr(large_captures, "shares_mapped_files", lambda: False)  # An earlier test may have one.
        await member.snapshot()
        assert (len(children), "has failed" in caplog.text) == (1, False)

        monkeypatch.setattr(Exporting, "path", exported := tmp_path / "exported")
        await member.submit(Exporting.sell)
        await member.snapshot()
        assert (exported.read_text(), "has tried to use a file" in caplog.text) == (str(os.getpid()), True)

    await member.submit(Exporting.sell)
    with exported.open("r+b") as file, mmap.mmap(file.fileno(), 0):
        monkeypatch.setattr(Exporting, "path", None)
        await member.snapshot()
    assert (len(children), "might use a connection or a file" in caplog.text) == (2, True)


class Auditing(Exporting):
    """Its `snapshot` writes to a file that the program has opened before, and that a child lacks."""

    audit: Any = None

    def snapshot(self) -> tuple[list[int], int]:
        if Auditing.audit is not None:
            Auditing.audit.write(b"snapshot\n")
        return super().snapshot()


async def test_the_member_takes_over_from_a_child_that_misses_an_open_file(
    start: Any, children: list[int], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(large_captures, "shares_mapped_files", lambda: False)
    [member] = await start(Auditing)
    with (tmp_path / "audit").open("wb", buffering=0) as audit, monkeypatch.context() as patch:
        patch.setattr(Auditing, "audit", audit)
        assert await member.snapshot()
    assert len(children) == 1


# ---- Programs with busy threads


def environment_for(directory: Path, ports: PortReservation) -> dict[str, str]:
    return os.environ | {"SHOP_DIRECTORY": str(directory), "SHOP_URL": f"http://127.0.0.1:{ports.take()}"}


def child_ends(directory: Path) -> None:
    def has_ended() -> None:
        assert is_gone(int((directory / "child").read_text()))

    insist(has_ended)
    (directory / "child").unlink()


@pytest.mark.lengthy
def test_a_child_ends_with_its_parent_at_any_stage_and_nothing_is_lost(
    tmp_path: Path, ports: PortReservation
) -> None:
    environment = environment_for(tmp_path, ports)
    program = [sys.executable, "-W", "error::DeprecationWarning", "-m", "tests.library.large_shop"]
    for sales, stage in enumerate([*STAGES, ""], 1):
        orders = f"sell\n{stage}:orphan\n"
        run = subprocess.run(
            program, input=orders, capture_output=True, text=True, env=environment, cwd=_ROOT, timeout=120
        )
        assert run.stdout.split()[0] == str(sales), run.stderr
        assert run.returncode == (-signal.SIGKILL if stage else 0)
        assert "waiting up to" not in run.stderr
        if stage:
            child_ends(tmp_path)
    assert sizes_in(newest_snapshot(tmp_path)) == (LARGE, len(STAGES) + 1)


@pytest.mark.lengthy
@pytest.mark.parametrize(("worker", "stages"), [("gthread", STAGES), ("gevent", ["verifying"])])
def test_children_fail_and_are_orphaned_under_gunicorn(
    worker: str, stages: list[str], tmp_path: Path, ports: PortReservation
) -> None:
    port = ports.take()
    address = f"127.0.0.1:{port}"
    options = ["--bind", address, "--worker-class", worker, "--timeout", "120", "--no-control-socket"]
    command = [sys.executable, "-m", "gunicorn", *options, "tests.library.large_shop:application"]
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def ask(order: str) -> int:
        with opener.open(f"http://{address}/{order}", timeout=120) as response:
            return int(response.read())

    def is_listening() -> None:
        with socket.socket() as probe:
            assert probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen(command, env=environment_for(tmp_path, ports), cwd=_ROOT) as server:
        try:
            insist(is_listening)
            sales = 0
            for order in (f"{stage}:{action}" for stage in stages for action in ("kill", "freeze", "orphan")):
                assert ask("sell") == (sales := sales + 1)
                if order.endswith("orphan"):
                    with pytest.raises((OSError, HTTPException)):
                        ask(order)
                else:
                    assert ask(order) == sales
                child_ends(tmp_path)
            assert (ask("sell"), ask(":")) == (sales + 1, sales + 1)
            assert sizes_in(newest_snapshot(tmp_path)) == (LARGE, sales + 1)
        finally:
            server.send_signal(signal.SIGINT)
