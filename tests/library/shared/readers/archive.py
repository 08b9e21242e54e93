"""A class for shared members whose queries tell where they have run, and helpers to find its readers."""

import decimal
import importlib
import os
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import psutil

import oarlock
from oarlock.library import type_reference
from oarlock.library.shared.readers import link, pool
from oarlock.sqlite import space
from tests.polling import PATIENCE, eventually
from tests.shared_member import member_in

WAL_BYTES = 1 << 20
OPENING = {"hour": 9}

if type_reference.in_member:  # Its process imports this file.
    pool.IDLE_SECONDS = float(os.environ.get("READER_IDLE_SECONDS", pool.IDLE_SECONDS))
    pool.usable_cores = lambda: 2
    pool._SPARE_BYTES = 0
    pool._PATIENCE_SECONDS = link._START_SECONDS = PATIENCE  # The machine may be slow.
    space.WAL_BYTES, space._LONG_WAL_BYTES = WAL_BYTES, 4 * WAL_BYTES
    decimal.getcontext().prec = 5


class Sealed(Exception):
    def __init__(self, years: int) -> None:
        super().__init__(f"sealed for {years} years")
        self.years = years


def compute(seconds: float = 2 * pool.HEAVY_SECONDS) -> None:
    end = time.thread_time() + seconds
    while time.thread_time() < end:
        pass


class Archive(oarlock.SqliteMachine):
    """Keeps each value in two rows, so that a query can notice a commit between its statements."""

    schema = """
        create table copies (key text, copy integer, value integer, scan blob, primary key (key, copy))"""

    @oarlock.command
    def write(self, key: str, value: int, scan_bytes: int = 0) -> None:
        self.db.execute("select count(*) from copies").fetchall()  # A deferred transaction could fail now.
        for copy in (1, 2):
            self.db.execute(
                t"replace into copies (key, copy, value, scan) "
                t"values ({key}, {copy}, {value}, cast(printf('%.*c', {scan_bytes}, 'x') as blob))"
            )

    @oarlock.query
    def read(self, key: str) -> tuple[int | None, int | None, int]:
        first = self._value(key, 1)
        compute()
        return first, self._value(key, 2), os.getpid()

    def _value(self, key: str, copy: int) -> int | None:
        row = self.db.execute(t"select value from copies where key = {key} and copy = {copy}").fetchone()
        return row and row[0]

    @oarlock.command
    def open_at(self, hour: int) -> None:
        OPENING["hour"] = hour

    @oarlock.query
    def opening(self) -> tuple[int, int]:
        compute()
        return OPENING["hour"], os.getpid()

    @oarlock.query
    def point(self) -> int:
        return os.getpid()

    @oarlock.query
    def attempt(self, what: str, detail: str = "") -> tuple[Any, int]:
        compute()
        match what:
            case "context":
                return f"{decimal.Decimal(1) / 3} {oarlock.machine_version()}", os.getpid()
            case "refusal":
                raise Sealed(30)
            case "bug":
                return {}[detail]
            case "sql":
                self.db.execute(detail)
            case "time":
                oarlock.now()
            case "result":
                return "no tuple"
            case "large":
                return bytes(65 << 20), 0
            case "import":
                return importlib.import_module(detail).EDITION, os.getpid()
            case "death":
                os.kill(os.getpid(), 9)
        return None, os.getpid()

    @oarlock.query
    def report(self, until: str) -> int:
        """Stay in Python until a file exists, and leave a file for each run."""
        if until:
            Path(f"{until}-{os.getpid()}").touch()
        compute(2 * pool.LONG_SECONDS)
        while until and not os.path.exists(until):
            time.sleep(0.01)
        return os.getpid()

    @oarlock.query
    def count(self, up_to: int) -> tuple[int, int]:
        numbers = t"with recursive n (i) as (select 1 union all select i + 1 from n where i < {up_to}) "
        return self.db.execute(numbers + t"select count(*) from n").fetchone()[0], os.getpid()


class SignedArchive(Archive, version=2):
    """Stores the negative of each value, so that a query of one version would misread rows of the other."""

    @oarlock.upgrade(to=2)
    def negate(self) -> None:
        self.db.execute("alter table copies add column sign integer default -1")
        self.db.execute("update copies set value = -value")

    @oarlock.command
    def write(self, key: str, value: int, scan_bytes: int = 0) -> None:
        super().write(key, value * self._sign(), scan_bytes)

    def _value(self, key: str, copy: int) -> int | None:
        value = super()._value(key, copy)
        return value and value * self._sign()

    def _sign(self) -> int:
        return -1 if oarlock.machine_version() >= 2 else 1


def descendants(directory: Path, name: str = "oarlock-reader") -> list[psutil.Process]:
    """Return the running readers of the member in a directory, or its forker."""
    found = []
    if (member := member_in(directory)) is not None:
        with suppress(psutil.NoSuchProcess):
            for each in psutil.Process(member).children(recursive=True):
                with suppress(psutil.NoSuchProcess):
                    found += [each] if each.name() == name and is_alive(each) else []
    return found


def is_alive(process: psutil.Process) -> bool:
    with suppress(psutil.NoSuchProcess):
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    return False


async def until_in_reader(replica: Any, directory: Path, query: Any, *arguments: Any) -> None:
    """Repeat a query, whose result is or ends with its process, until the member has found it heavy."""

    async def has_left() -> bool:
        result = await replica.query(query, *arguments)
        return (result if isinstance(result, int) else result[-1]) != member_in(directory)

    await eventually(has_left)
