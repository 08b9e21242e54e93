"""State outside the object, and sentinels, keep a class from getting derived snapshots."""

import sys
import textwrap
import weakref
from contextlib import closing
from types import ModuleType
from typing import Any

import pytest

from oarlock.library.consistency.outside_state import OutsideState
from oarlock.machine import CaptureFailed
from oarlock.machine.analysis import reach
from oarlock.machine.analysis.contents import is_installed, items_of
from oarlock.machine.captures import Captures
from tests.machine.snapshots.test_caches import call, member

PROGRAM = """
import collections, contextvars, enum, functools, io, itertools, logging, queue, random, types, typing
from dataclasses import dataclass, field
from decimal import Decimal
import msgspec, oarlock

class Seat(typing.NamedTuple):
    guest: str

{definitions}

class Hall(oarlock.StateMachine{options}):
    seats: list[{item}]

    def __init__(self):
        self.seats = []

    @oarlock.command
    def run(self) -> None:
{body}
"""


def watch(adapter: Any) -> None:
    """Let an adapter capture its state as a member does."""
    captures = Captures(adapter, veto=OutsideState(adapter).check)
    adapter.capture, adapter.capture_steps = captures.snapshot, captures.snapshot_steps


def run(patch: pytest.MonkeyPatch, definitions: str, body: str, item: str = "Seat", options: str = "") -> Any:
    """Run a command twice in a new program, and return its member."""
    patch.setitem(sys.modules, "hall", module := ModuleType("hall"))
    body = textwrap.indent(body, " " * 8)
    source = PROGRAM.format(definitions=definitions, body=body, item=item, options=options)
    exec(compile(source, "hall.py", "exec", dont_inherit=True), vars(module))
    watch(adapter := member(module.Hall()))
    assert [call(adapter, "run"), call(adapter, "run")] == [None, None]
    return adapter


COUNTING = "LOG = []\ndef count(): LOG.append(1); return len(LOG)\n"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "definitions", "body"),
    [
        ("ids", "ids = (n for n in range(9))", "next(ids)"),
        ("ids", "ids = itertools.cycle('ab')", "next(ids)"),
        ("ids", "ids = {'a': iter([1, 2])}", "print(next(ids['a']) + 1 and '', end='')"),
        ("take", "take = itertools.count().__next__", "take()"),
        ("take", "take = random.Random(1).random", "take()"),
        ("take", "def take(last=[0]): last[0] += 1", "take()"),
        ("take", "def take(): take.last += 1\ntake.last = 0", "take()"),
        ("last", "def take():\n global last\n last = globals().get('last', 0) + 1", "take()"),
        ("LOG", COUNTING + "class N:\n def on(self): return count()", "n = N(); getattr(n, 'on', None)()"),
        ("known", "@functools.cache\ndef known(): return set()", "known().add(1)"),
        ("known", "@functools.lru_cache\ndef known(key): return []", "known(1).append(1)"),
        ("known", "@functools.cache\ndef known(): return []", "rows = known(); rows.append(1)"),
        ("last", "last = contextvars.ContextVar('last', default=0)", "last.set(last.get() + 1)"),
        ("box", "box = types.SimpleNamespace(n=0)", "box.n += 1; n = box.n"),
        ("box", "box = collections.UserList()", "box.append(1); n = len(box)"),
        ("total", "import hashlib\ntotal = hashlib.sha256()", "total.update(b'a'); n = total.digest()"),
        ("total", "import hashlib\ntotal = hashlib.shake_128()", "total.update(b'a'); n = total.digest(4)"),
        (
            "LOG",
            COUNTING + "import wrapt\ntraced = wrapt.FunctionWrapper(count, lambda f, *_: f())",
            "traced()",
        ),
        ("box", "box = queue.Queue()", "box.put(1); n = box.qsize()"),
        ("box", "box = io.StringIO()", "n = box.write('a') + box.tell()"),
        ("LOG", COUNTING + "TABLE = {'a': count}", "TABLE['a']()"),
        ("LOG", COUNTING + "bound = functools.partial(count)", "bound()"),
        ("LOG", COUNTING + "class N:\n def __add__(self, n): return count()", "N() + 1"),
        ("LOG", COUNTING + "class N:\n def on_a(self): return count()", "getattr(N(), 'on_' + 'a')()"),
        ("LOG", COUNTING + "class N(msgspec.Struct):\n n: int = msgspec.field(default_factory=count)", "N()"),
        (
            "LOG",
            COUNTING + "import contextlib\n@contextlib.contextmanager\ndef c(): yield count()",
            "with c(): pass",
        ),
    ],
)
def test_state_outside_the_object_keeps_the_log_unless_it_is_a_cache(
    monkeypatch: pytest.MonkeyPatch, name: str, definitions: str, body: str
) -> None:
    with pytest.raises(CaptureFailed, match=f"commands use {name},"):
        run(monkeypatch, definitions, body).capture()
    run(monkeypatch, definitions, body, options=f", caches=['{name}']").capture().close()


@pytest.mark.parametrize(
    ("definitions", "body", "item"),
    [
        ("FREE = Seat('')", "self.seats.append(FREE); self.seats[0] is FREE", "Seat"),
        ("FREE = Seat('')", "self.seats.append(FREE); [FREE is not each for each in self.seats]", "Seat"),
        ("FREE = {1: Seat('')}", "self.seats.append(FREE[1]); self.seats[0] is FREE[1]", "Seat"),
        ("FREE = Decimal(0)", "self.seats.append(FREE); self.seats[0] is FREE", "Decimal"),
        ("FREE = 'no guest'", "self.seats.append(FREE); self.seats[0] is FREE", "str"),
        ("@dataclass(eq=False)\nclass T: n: int\nFREE = [T(1)]", "self.seats.append(FREE[0])", "T"),
    ],
)
def test_a_sentinel_in_the_state_keeps_the_log_while_it_is_there(
    monkeypatch: pytest.MonkeyPatch, definitions: str, body: str, item: str
) -> None:
    adapter = run(monkeypatch, definitions, body, item)
    with pytest.raises(CaptureFailed, match="in the attribute seats, FREE would become a copy"):
        adapter.capture()
    adapter.machine.seats.clear()
    adapter.capture().close()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("definitions", "body"),
    [
        ("FREE = Seat('')", "self.seats.append(FREE); self.seats[0] == FREE; self.seats[0] is None"),
        ("FREE = Seat('')\nE = enum.Enum('E', 'A')", "self.seats.append(FREE); e = E.A; e is E.A"),
        ("class N:\n @functools.lru_cache\n def fee(self, n): return n", "N().fee(1)"),
        ("MISSING = object()", "{}.get(1, MISSING) is MISSING"),
        ("@functools.lru_cache\ndef fee(n, *, k): return n", "fee(len(self.seats), k=1)"),
        ("@functools.cache\ndef table(): return {1: 2}", "n = table()[1]"),
        ("@functools.cache\ndef names(): return ['a']", "rows = names(); n = len(rows)"),
        (
            "class Fees: low = 0\n@functools.cache\ndef fees(): (new := Fees()).low = 1; return new",
            "known = fees(); n = known.low + 1",
        ),
        ("A = Seat('')\nE = enum.Enum('E', 'A')", "self.seats.append(A); e = 1; e is E.A; E.A is e"),
        ("FREE = Seat('')", "self.seats.append(FREE); type(self) is type(self.seats)"),
        ("request = contextvars.ContextVar('request')", "request.set(len(self.seats))"),
        ("n = contextvars.ContextVar('n')", "before = n.set(1); n.get(); n.reset(before)"),
        ("log = logging.getLogger('hall')", "log.debug('%s', len(self.seats))"),
        ("import hashlib\nsalt = hashlib.sha256()", "new = salt.copy(); new.update(b'a'); n = new.digest()"),
        ("events = queue.Queue()", "events.put(1)"),
        ("from sys import stderr", "print(end='', file=stderr)"),
        ("decoder = msgspec.json.Decoder(int)", "n = decoder.decode('1')"),
        ("class Full(Exception):\n def __init__(self): super().__init__('full')", "Full()"),
    ],
)
def test_constants_and_outlets_do_not(monkeypatch: pytest.MonkeyPatch, definitions: str, body: str) -> None:
    run(monkeypatch, definitions, body).capture().close()


DATABASE = "import sqlite3\nbox = sqlite3.connect(':memory:')\nbox.execute('create table t (n)')"


@pytest.mark.parametrize(
    ("definitions", "write", "read"),
    [
        (
            DATABASE,
            "box.execute('insert into t values (1)')",
            "len(box.execute('select * from t').fetchall())",
        ),
        ("box = collections.UserList()", "box.append(1)", "sum(each for each in box)"),
        ("box = queue.Queue()\ndef size(): return box.qsize()", "box.put(1)", "size()"),
    ],
)
def test_a_global_that_commands_change_and_only_queries_read_gets_a_warning(
    monkeypatch: pytest.MonkeyPatch, definitions: str, write: str, read: str
) -> None:
    def warnings(result: str, options: str = "") -> list[str]:
        queries = f"\nclass Queries:\n @oarlock.query\n def count(self) -> int: return {result}"
        adapter = run(monkeypatch, definitions + queries, write, options=f", Queries{options}")
        adapter.capture().close()
        if definitions == DATABASE:
            sys.modules["hall"].box.close()
        return [*adapter.backend.surprises.values()]

    [warning] = warnings(read)
    assert warning.startswith("commands change box and queries read it")
    assert not warnings(read, ", caches=['box']")
    assert not warnings("len(self.seats)")


def test_a_library_is_recognized_in_the_directory_of_the_application(tmp_path, monkeypatch) -> None:
    (tmp_path / "meter-1.0.dist-info").mkdir()
    (tmp_path / "meter-1.0.dist-info/RECORD").write_text("meter/core.py,sha256=abc,12\n")
    monkeypatch.syspath_prepend(tmp_path)
    assert is_installed(str(tmp_path / "meter/core.py"))
    assert not is_installed(str(tmp_path / "shop.py"))


def test_what_only_other_methods_change_is_no_state(monkeypatch: pytest.MonkeyPatch) -> None:
    adapter = run(monkeypatch, COUNTING + "class N:\n def note(self): count()", "getattr(self, 'kind', N)")
    sys.modules["hall"].N().note()
    adapter.capture().close()


def test_the_search_for_outside_state_does_not_visit_the_records_of_a_large_state(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    adapter = run(monkeypatch, "", "self.seats += [Seat(str(n)) for n in range(2000)]")
    visited: list[Any] = []
    monkeypatch.setattr(reach, "items_of", lambda value: visited.append(value) or items_of(value))
    adapter.capture_steps().close()
    assert visited
    assert not any(each is adapter.machine.seats for each in visited)


def test_the_search_for_outside_state_does_not_keep_a_replaced_state(monkeypatch: pytest.MonkeyPatch) -> None:
    adapter = run(monkeypatch, "@dataclass\nclass T: n: int", "self.seats.append(T(1))", "T")
    record = weakref.ref(adapter.machine.seats[0])
    with closing(adapter.capture()) as capture:
        adapter.install(adapter.prepare(list(capture.chunks())), adapter.applied_index)
    assert len(adapter.machine.seats) == 2
    assert record() is None


def test_the_code_of_an_attribute_still_counts_once_that_is_large(monkeypatch: pytest.MonkeyPatch) -> None:
    definitions = COUNTING + "@dataclass\nclass T:\n n: int\n def take(self): count()"
    adapter = run(monkeypatch, definitions, "self.seats += self.seats[:1] * 2000", "typing.Any")
    seats = adapter.machine.seats
    seats.append(sys.modules["hall"].T(1))
    sys.modules["hall"].T.__call__ = sys.modules["hall"].T.take
    watch(adapter)
    call(adapter, "run")
    seats[0]()
    with pytest.raises(CaptureFailed, match="commands use LOG,"):
        adapter.capture()
