"""An interruption ends a command that should stop. It reaches neither the rollback nor another command."""

import ctypes
import logging
import operator
import queue
import random
import sys
import threading
import time
import weakref
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

import oarlock
from oarlock.sqlalchemy import engine
from oarlock.sqlite.interrupter import Interrupted, Interrupter
from oarlock.sqlite.writer import Writer
from tests.polling import PATIENCE
from tests.sqlite.members import Leader

needs_gil = pytest.mark.skipif(not sys._is_gil_enabled(), reason="without the GIL, no exception is raised")

SLOW_SEARCH = """
    with recursive numbers (n) as (select 1 union all select n + 1 from numbers)
    select count(*) from numbers where hex(zeroblob(100000)) like '%0000000000000000' || n || 'x'"""
"""This never ends, and has so few instructions that SQLite takes minutes to call its progress handler."""


class Base(DeclarativeBase):
    pass


class Note(Base):
    __tablename__ = "notes"
    id: Mapped[int] = mapped_column(primary_key=True)
    text: Mapped[str]


class Notes(oarlock.SqliteMachine):
    schema = """
        create table notes (id integer primary key, text);
        create virtual table words using fts5 (text);
        insert into notes (text) values ('first'), ('second');
        insert into words values ('first')"""
    beforehand: Callable[[], object] = staticmethod(lambda: None)
    meanwhile: Callable[[], object] = staticmethod(lambda: None)

    @oarlock.command
    def add(self, text: str) -> int:
        self.db.execute("insert into notes (text) values (?)", (text,))
        return self.db.execute("select count(*) from notes").fetchone()[0]

    @oarlock.command
    def run(self, statements: list[str]) -> None:
        self.beforehand()
        cursors = [self.db.execute(each) for each in statements]
        self.meanwhile()
        cursors.clear()

    @oarlock.command
    def churn(self, how: str, rounds: int) -> None:
        self.meanwhile()
        for _ in range(rounds):
            if how == "sql":
                self.db.execute("insert into notes (text) values ('a'), ('b') returning id")
                self.db.execute("insert into words values ('a b')")
                self.db.execute("select * from notes")
                self.add("nested")
            elif how == "python":
                sum(each for each in range(2000))
            else:
                with Session(engine(self)) as session:
                    session.add(Note(text="a"))
                    session.scalars(sa.select(Note)).all()
                    session.commit()


def assert_is_unharmed(leader: Leader, how: str = "sql") -> None:
    leader.adapter.executor.should_stop = False
    # A member applies entries before its next batch, while it still has the exceptions of the last one.
    assert leader.adapter.backend.store.copy.writer.run("select count(*) from notes") == [(2,)]
    count = leader.submit(Notes.add, "next")
    assert leader.submit(Notes.churn, how, 1) is None
    assert leader.submit(Notes.run, ["delete from notes where id > 2"]) is None
    assert (count, leader.adapter.backend.store.copy.is_in_doubt) == (3, False)


@pytest.mark.parametrize(
    "statements",
    [
        [],
        ["insert into notes (text) values ('lost')", "select * from notes"],
        ["insert into notes (text) values ('lost')", "insert into words values ('lost')"],
        ["create table other (a)", "insert into words values ('lost')", "select * from words"],
    ],
)
def test_an_interrupt_between_statements_does_not_hit_the_rollback(statements: list[str]) -> None:
    """SQLite keeps an interrupt while a statement is unfinished, which can be one of FTS5's own."""

    def interrupt() -> None:
        executor.should_stop = True
        executor.interrupt(raises=False)

    leader = Leader(Notes())
    executor, leader.machine.meanwhile = leader.adapter.executor, interrupt
    batch = executor.execute([leader.encode(Notes.run, statements), leader.encode(Notes.add, "next")], 0)
    del leader.machine.meanwhile
    assert len(batch.commands) == 1
    assert_is_unharmed(leader)


@pytest.mark.sampled(1)
@pytest.mark.slow
@pytest.mark.parametrize("gap", [20, 250])
def test_two_interrupts_at_any_point_of_a_change_of_the_schema_harm_nothing(gap: int) -> None:
    """They also hit SQLite while it reads its schema again, and the renewal of the clock's guards."""
    leader, left = Leader(Notes()), 0
    executor, writer = leader.adapter.executor, leader.adapter.backend.store.copy.writer
    leader.submit(Notes.run, ["create table days (day check (date(day) not null))"])
    statements = ["savepoint s", "create table other (a)", "rollback to s", "create table other (b)"]

    def count_instruction() -> None:
        nonlocal left
        if (left := left - 1) in (0, -gap):
            executor.should_stop = True
            executor.interrupt(raises=False)

    def begin() -> None:
        writer.raw.set_progress_handler(count_instruction, 1)

    for position in range(1, sys.maxsize, 7):
        left, leader.machine.beforehand = position, begin
        executor.execute([leader.encode(Notes.run, statements)], 0)
        del leader.machine.beforehand
        assert_is_unharmed(leader)
        with pytest.raises(oarlock.CommandFailed, match="cannot depend on the current time"):
            leader.submit(Notes.run, ["insert into days values ('now')"])
        if left > 0:
            break
    assert position > 100


def test_a_command_that_is_still_wanted_is_not_interrupted() -> None:
    leader = Leader(Notes())
    executor = leader.adapter.executor
    executor.should_stop_rehearsal = True
    with ThreadPoolExecutor(1) as pool:
        leader.machine.meanwhile = lambda: pool.submit(executor.interrupt, raises=True).result()
        assert leader.submit(Notes.churn, "sql", 1) is None


@pytest.mark.slow
def test_an_exception_at_any_point_of_a_statement_leaves_none_running() -> None:
    """The traceback keeps the cursors of its frames, and each would keep the interrupt."""
    leader, left = Leader(Notes()), 0
    executor = leader.adapter.executor

    def interrupt(frame: Any, event: str, _: Any) -> None:
        nonlocal left
        if frame.f_code is Notes.churn.__code__ and event == "return":
            sys.setprofile(None)
        elif event in ("call", "c_return") and (left := left - 1) == 0:
            executor.should_stop = True
            executor.interrupt(raises=False)
            raise Interrupted

    for position in range(1, sys.maxsize):
        left, leader.machine.meanwhile = position, lambda: sys.setprofile(interrupt)
        try:
            executor.execute([leader.encode(Notes.churn, "sql", 1)], 0)
        finally:
            sys.setprofile(None)
        del leader.machine.meanwhile
        assert_is_unharmed(leader)
        if left > 0:
            break
    assert position > 100


@pytest.mark.sampled(1)
@pytest.mark.slow
@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("how", ["sql", "python", "sqlalchemy"])
def test_interruptions_that_race_the_end_of_a_command_harm_nothing(
    how: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "unraisablehook", bool)  # The hook of pytest fails if it is interrupted.
    leader, dice, has_begun = Leader(Notes()), random.Random(1), threading.Event()
    executor, leader.machine.meanwhile = leader.adapter.executor, lambda: has_begun.set()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(assert_is_unharmed, leader, how).result()
        for _ in range(200):
            has_begun.clear()
            running = pool.submit(executor.execute, [leader.encode(Notes.churn, how, dice.randrange(20))], 0)
            assert has_begun.wait(PATIENCE)
            wait([running], dice.uniform(0, 0.002))
            executor.should_stop = True
            while not running.done():
                executor.interrupt(raises=True)
                wait([running], 0.001)
            running.result()
            pool.submit(assert_is_unharmed, leader, how).result()


@pytest.mark.slow
@needs_gil
def test_no_exception_arrives_after_the_function() -> None:
    interrupter, is_over = Interrupter(), threading.Event()

    def run_until_interrupted(times: int) -> None:
        try:
            while times:
                try:
                    interrupter.run(lambda: time.sleep(0.0001), lambda: True)
                except Interrupted:
                    times -= 1
                time.sleep(0.0001)
        finally:
            is_over.set()

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(run_until_interrupted, 300)
        while not is_over.wait(0.0001):
            interrupter.interrupt(raises=True)
        running.result()


def interrupt_until_it_ends(function: Callable[[], object], should_stop: Callable[[], bool]) -> None:
    interrupter, ended = Interrupter(), threading.Event()

    def run() -> None:
        sys.settrace(None)  # A thread that is traced already, as for coverage, is left alone.
        try:
            interrupter.run(function, should_stop)
        except Interrupted:
            if sys.gettrace() is None:
                ended.set()

    threading.Thread(target=run, daemon=True).start()
    deadline = time.monotonic() + PATIENCE
    while not ended.wait(0.001):
        assert time.monotonic() < deadline
        interrupter.interrupt(raises=True)


class Part:
    def __del__(self) -> None:
        for _ in range(20):
            pass


@pytest.mark.slow
@pytest.mark.parametrize("how", ["logger", "file", "queue", "waiting", "finalizer"])
@needs_gil
def test_the_exception_ends_a_loop_and_leaves_no_lock_held(
    how: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "unraisablehook", bool)  # The hook of pytest fails if it is interrupted.
    jobs: queue.Queue[int] = queue.Queue()
    logger, handler, never = logging.Logger("own"), logging.FileHandler(tmp_path / "log"), threading.Event()
    logger.addHandler(handler)
    step = {
        "logger": lambda: logging.getLogger("oarlock"),
        "file": lambda: logger.error("again"),
        "queue": lambda: (jobs.put(1), jobs.get()),
        "waiting": lambda: never.wait(0.002),
        "finalizer": Part,
    }[how]

    def loop() -> None:
        while True:
            step()

    for _ in range(15):
        interrupt_until_it_ends(loop, lambda: True)
        for lock in (logging._lock, handler.lock, jobs.mutex, never._cond):
            assert lock.acquire(timeout=PATIENCE)
            lock.release()
    handler.close()


@pytest.mark.slow
@pytest.mark.parametrize("watch", [weakref.finalize, weakref.ref])
@needs_gil
def test_a_loop_ends_although_it_is_only_ever_seen_in_finalizers(
    watch: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "unraisablehook", bool)  # The hook of pytest fails if it is interrupted.
    lock = threading.Lock()

    def loop() -> None:
        with lock:
            while True:
                dropped: set[int] = set()
                _kept = watch(dropped, lambda *_: time.sleep(0.002))
                del dropped

    interrupt_until_it_ends(loop, lock.locked)
    assert not lock.locked()


@pytest.mark.slow
@needs_gil
def test_a_function_gets_time_to_clean_up_and_another_exception_if_it_drops_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    steps, has_begun = [], threading.Event()
    # On a real clock, a pause of the process would use up the time for the cleanup.
    monkeypatch.setattr("oarlock.sqlite.interrupter.time", clock := SimpleNamespace(monotonic=lambda: 0.0))

    def drop_one_and_clean_up() -> None:
        try:
            with suppress(Interrupted):
                has_begun.set()
                while True:
                    time.sleep(0.001)
            while True:
                time.sleep(0.001)
        finally:
            clock.monotonic = lambda: 0.02
            time.sleep(0.02)
            steps.append("cleaned up")

    interrupt_until_it_ends(drop_one_and_clean_up, has_begun.is_set)
    assert steps == ["cleaned up"]


def test_an_exception_that_arrives_at_the_end_of_a_with_block_releases_its_lock() -> None:
    condition = threading.Condition(lock := threading.Lock())
    thread, kind = ctypes.c_ulong(threading.get_ident()), ctypes.py_object(Interrupted)
    sending = map(ctypes.pythonapi.PyThreadState_SetAsyncExc, [thread], [kind])
    with pytest.raises(Interrupted) as caught, condition:
        [_] = sending  # Unlike after a call, Python does not look for the exception after this.
    assert caught.traceback[-1].name == "__exit__"
    assert not lock.locked()


def test_an_exception_right_after_a_failed_fetch_leaves_no_statement_running(tmp_path: Path) -> None:
    with closing(Writer(tmp_path / "notes.db")) as writer:
        writer.run("create table notes (text)")
        writer.allow_volatile(True)
        writer.run("begin")
        thread, kind = ctypes.c_ulong(threading.get_ident()), ctypes.py_object(Interrupted)
        # These steps run in C, so the exception is still pending when the conversion of the first row fails.
        steps = partial(ctypes.pythonapi.PyThreadState_SetAsyncExc, thread, kind), b"\xff".decode
        writer.raw.text_factory = partial(operator.contains, map(operator.call, steps))
        with pytest.raises(Interrupted):
            writer.execute("insert into notes values ('a'), ('b') returning text", ())
        writer.raw.text_factory = str
        writer.run("commit")  # This fails while a statement that writes is running.
        assert writer.run("select text from notes") == [("a",), ("b",)]
