"""Kills members under Wine while a scanner holds their files, and compares them with a ledger outside.

`make windows` installs the Python. Then run `pytest -s tests/systems/wine_kills.py`. With `RELEASE=1`, each
kind of class runs in both kinds of cluster, with 30 kills each.
"""

import asyncio
import json
import re
import shutil
import sqlite3
import sys
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from random import Random
from subprocess import DEVNULL, PIPE
from typing import Any

import pytest

import oarlock
from oarlock.library.backup_file import BackupFile
from oarlock.library.consistency import checksum_files
from oarlock.server.processes import PortReservation
from oarlock.storage.segment import SEGMENT_HEADER_BYTES, decode_segment_header
from oarlock.storage.space import RESERVE_NAME
from oarlock.storage.stored_log import _record_at
from tests.settings import RELEASE, SEED
from tests.systems.programs.ledger_member import KINDS

PROGRAMS = Path(__file__).parent / "programs"
WINE_PYTHON = Path(__file__).parents[2] / "scripts" / "wine-python"
NAMES = "abc"
KILLS = 30 if RELEASE else 2
ANSWER_SECONDS = 180


async def spawn(program: str, *arguments: str, on_windows: bool, cwd: Path) -> asyncio.subprocess.Process:
    path = PROGRAMS / program
    command = (WINE_PYTHON, f"Z:{path}") if on_windows else (sys.executable, path)
    return await asyncio.create_subprocess_exec(
        *command, *arguments, cwd=cwd, stdin=PIPE, stdout=PIPE, stderr=PIPE, limit=1 << 24
    )


class Member:
    def __init__(self, name: str, process: asyncio.subprocess.Process, log: list[str]) -> None:
        self.name, self.process = name, process
        self.is_killed = False
        self._turn = asyncio.Lock()
        self._logging = asyncio.create_task(self._copy_log(log))

    async def _copy_log(self, log: list[str]) -> None:
        while line := await self.process.stderr.readline():
            log.append(f"{self.name}: {line.decode(errors='replace').rstrip()}")

    async def try_to(self, *request: object) -> dict[str, Any]:
        async with self._turn, asyncio.timeout(ANSWER_SECONDS):
            self.process.stdin.write(json.dumps(request).encode() + b"\n")
            line = await self.process.stdout.readline()
        assert line.endswith(b"\n") or self.is_killed, f"{self.name} has stopped by itself"
        return json.loads(line) if line.endswith(b"\n") else {"error": "killed"}

    async def ask(self, *request: object) -> Any:
        answer = await self.try_to(*request)
        assert "result" in answer, (self.name, request, answer)
        return answer["result"]

    async def kill(self) -> None:
        self.is_killed = True
        with suppress(ProcessLookupError):
            self.process.kill()
        await self.process.wait()
        await self._logging

    async def stop(self) -> None:
        self.process.stdin.close()
        async with asyncio.timeout(ANSWER_SECONDS):
            assert await self.process.wait() == 0
        await self._logging


class Scanner:
    """The program that holds the members' files, as a virus scanner does."""

    _process: asyncio.subprocess.Process

    def __init__(self, root: Path) -> None:
        self.root = root
        self.times_held = 0

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        # The first program starts Wine's services, which keep its standard streams open.
        first = await asyncio.create_subprocess_exec(
            WINE_PYTHON, "-V", stdin=DEVNULL, stdout=DEVNULL, stderr=DEVNULL
        )
        await first.wait()
        self._process = await spawn("scanner.py", on_windows=True, cwd=self.root)
        try:
            await self._answer()
            self._toggle()
            yield
        finally:
            self._process.stdin.close()
            async with asyncio.timeout(ANSWER_SECONDS):
                _, errors = await self._process.communicate()
            print(errors.decode(errors="replace"), end="")
        assert self._process.returncode == 0

    @asynccontextmanager
    async def paused(self) -> AsyncIterator[None]:
        """Release all files. Otherwise a deleted file that is still held could vanish while Linux uses it."""
        self._toggle()
        self.times_held += int(await self._answer())
        yield
        self._toggle()

    def _toggle(self) -> None:
        self._process.stdin.write(b"\n")

    async def _answer(self) -> bytes:
        async with asyncio.timeout(ANSWER_SECONDS):
            line = await self._process.stdout.readline()
        assert line, "the scanner has stopped by itself"
        return line


class Trial:
    """Three members and the ledger of their writes."""

    def __init__(self, root: Path, kind: str, windows: str, ports: PortReservation) -> None:
        self.root, self.kind, self.windows = root, kind, windows
        self.cluster = "first"
        self.peers = ",".join(f"{name}=https://127.0.0.1:{ports.take()}" for name in NAMES)
        self.members: dict[str, Member] = {}
        self.scanner = Scanner(root)
        self.log: list[str] = []
        self.random = Random(SEED or 0)
        self.attempted = 0
        self.acknowledged: set[int] = set()

    async def start(self, names: str, first: str = "") -> None:
        for name in names:
            arguments = (self.kind, name, self.cluster, self.peers, first)
            on_windows = name in self.windows
            process = await spawn("ledger_member.py", *arguments, on_windows=on_windows, cwd=self.root)
            self.members[name] = Member(name, process, self.log)
        await asyncio.gather(*(self.members[name].ask("leads") for name in names))

    async def kill(self, names: str) -> None:
        await asyncio.gather(*(self.members.pop(name).kill() for name in names))

    async def wipe(self, names: str) -> None:
        async with self.scanner.paused():
            for name in names:
                shutil.rmtree(self.root / self.cluster / name)

    async def stop(self) -> None:
        await asyncio.gather(*(member.stop() for member in self.members.values()))
        self.members.clear()

    async def write_one(self, member: Member) -> None:
        key = self.attempted = self.attempted + 1
        if "result" in await member.try_to("add", key):
            self.acknowledged.add(key)

    async def write(self, count: int) -> None:
        """Write through all running members, until so many more writes are acknowledged."""
        goal = len(self.acknowledged) + count
        async with asyncio.timeout(ANSWER_SECONDS):
            while len(self.acknowledged) < goal:
                await asyncio.gather(*map(self.write_one, self.members.values()))

    async def kill_while_writing(self, names: str) -> None:
        writes = asyncio.gather(*map(self.write_one, self.members.values()))
        snapshot = asyncio.ensure_future(self.members[names[0]].try_to("snapshot"))
        await asyncio.sleep(self.random.uniform(0, 0.1))
        await self.kill(names)
        await asyncio.gather(writes, snapshot)

    async def leader(self) -> str:
        async with asyncio.timeout(ANSWER_SECONDS):
            while True:
                for name, member in self.members.items():
                    if await member.ask("leads"):
                        return name

    async def compare(self) -> None:
        for member in self.members.values():
            self.check(await member.ask("intact"))

    def check(self, found: list[int]) -> None:
        assert not self.acknowledged - set(found)
        assert max(found) <= self.attempted


def read_segment(path: Path) -> int:
    data, count = path.read_bytes(), 0
    salt, offset = decode_segment_header(data, path).salt, SEGMENT_HEADER_BYTES
    while (found := _record_at(data, offset, salt)) is not None:
        offset, count = offset + found[0].record_bytes, count + 1
    assert not data[offset:].strip(b"\0"), f"{path} is unreadable from {offset} on"
    return count


def read_checksums(path: Path) -> int:
    records = list(checksum_files._records(data := path.read_bytes()))
    assert b"".join(checksum_files._record(*each) for each in records) == data, path
    return len(records)


def read_everything(directory: Path) -> Counter[str]:
    """Read each record of each file of stopped members, and count them. An unknown file is a failure."""
    counts: Counter[str] = Counter()
    for path in filter(Path.is_file, directory.rglob("*")):
        if path.name in ("LOCK", RESERVE_NAME) or path.suffix in (".tmp", ".part"):
            continue  # Nothing depends on their content.
        assert path.suffix != ".oarlock-deleted", path
        if path.suffix == ".log":
            counts["log records"] += read_segment(path)
        elif path.suffix == ".sums":
            counts["checksum records"] += read_checksums(path)
        elif path.suffix in (".snap", ".backup"):
            BackupFile.at(path).verify()
            counts["snapshots and backups"] += 1
        elif path.suffix == ".db":
            with closing(sqlite3.connect(f"{path.as_uri()}?immutable=1", uri=True)) as database:
                assert database.execute("pragma integrity_check").fetchall() == [("ok",)]
            counts["databases"] += 1
        elif path.suffix == ".sql":
            assert path.read_bytes() == KINDS["tables"].schema.encode()
        else:
            assert b"\r" not in path.read_bytes(), path
            json.loads(path.read_bytes())
            counts["small files"] += 1
    return counts


async def lose_members(trial: Trial) -> None:
    await trial.start(NAMES)
    await trial.write(30)
    for number in range(KILLS):
        victim = trial.random.choice(NAMES) if number % 3 else await trial.leader()
        victims = NAMES if number % 10 == 1 else victim
        await trial.kill_while_writing(victims)
        if trial.members:
            await trial.write(30)
        await trial.start(victims)
        await trial.write(10)
        await trial.compare()
    await trial.kill("a")
    await trial.wipe("a")
    await trial.write(10)
    await trial.start("a")
    await trial.compare()


async def read_on_linux(trial: Trial) -> None:
    async with trial.scanner.paused():
        counts = read_everything(trial.root)
        assert counts["log records"]
        assert counts["checksum records"]
        print(f"Linux has read {dict(counts)}")
        for name in NAMES:
            oarlock.replay(machine := KINDS[trial.kind](), trial.root / trial.cluster / name)
            trial.check(machine.intact())


CLUSTERS = [("objects", "abc"), ("tables", "ab"), ("tables", "abc"), ("objects", "ab")]


@pytest.mark.processes
@pytest.mark.timeout(3600)
@pytest.mark.parametrize(("kind", "windows"), CLUSTERS if RELEASE else CLUSTERS[1:2])
async def test_nothing_is_lost(tmp_path: Path, kind: str, windows: str) -> None:
    with closing(PortReservation()) as ports:
        trial = Trial(tmp_path, kind, windows, ports)
        try:
            async with trial.scanner.running():
                await lose_members(trial)
                await trial.stop()
                await read_on_linux(trial)

                # Each data directory moves to the other system.
                trial.windows = "".join(name for name in NAMES if name not in windows)
                await trial.start(NAMES)
                await trial.write(10)
                await trial.compare()

                await trial.kill(NAMES)
                await trial.wipe("bc")
                trial.windows = windows
                await trial.start("a", first="recover")
                await trial.write(10)
                await trial.compare()
                await trial.members["a"].ask("backup", "first/saved.backup")
                await trial.stop()

                trial.cluster = "restored"
                await trial.start(NAMES, first="first/saved.backup")
                await trial.write(10)
                await trial.compare()
                await trial.stop()
                await read_on_linux(trial)
        except BaseException:
            print(*trial.log[-200:], sep="\n")
            raise
        finally:
            await trial.kill("".join(trial.members))
    assert trial.scanner.times_held > 100
    print(f"the scanner has held a file {trial.scanner.times_held} times")
    assert not [line for line in trial.log if "Traceback" in line]
    print(*(line for line in trial.log if re.search("WinError (5|32)|Errno 13|open in", line)), sep="\n")
    print(f"{kind}, {windows} on Windows: {KILLS} kills, and all {len(trial.acknowledged)} writes are kept")
