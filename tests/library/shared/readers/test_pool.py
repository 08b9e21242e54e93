"""A shared member runs heavy queries in readers, and nobody can tell."""

import asyncio
import os
import signal
import sys
from pathlib import Path
from typing import Any

import psutil
import pytest

import oarlock
from oarlock import RuntimeLimits
from oarlock.sqlite.kept_copy import MARKER
from tests.library.shared.readers.archive import (
    WAL_BYTES,
    Archive,
    Sealed,
    descendants,
    is_alive,
    until_in_reader,
)
from tests.library.shared.test_shared import Machine
from tests.library.shared.test_shared import machine as machine
from tests.polling import PATIENCE, eventually, until
from tests.shared_member import member_in

pytestmark = [pytest.mark.processes, pytest.mark.skipif(sys.platform != "linux", reason="readers need Linux")]

MISHAPS = [
    ("refusal", ""),
    ("bug", "shelf"),
    ("sql", "delete from copies"),
    ("sql", "select * from nowhere"),
    ("sql", "commit"),
    ("time", ""),
    ("result", ""),
    ("large", ""),
]


def replica_of(machine: Machine, **limits: Any) -> oarlock.Replica[Archive]:
    return oarlock.Replica(
        Archive(),
        name="a",
        data_dir=machine.directory,
        initial_cluster=machine.peers,
        limits=RuntimeLimits(request_timeout=PATIENCE, **limits),
        shared=True,
    )


def files_of(process: int) -> list[str]:
    return [os.readlink(link) for link in Path(f"/proc/{process}/fd").iterdir()]


async def outcomes(replica: oarlock.Replica[Archive]) -> list[object]:
    found: list[object] = [(await replica.query(Archive.attempt, "context"))[0]]
    for each in MISHAPS * 2:
        with pytest.raises(Exception) as raised:  # noqa: PT011
            await replica.query(Archive.attempt, *each)
        found.append((raised.type, raised.value.args, vars(raised.value)))
    return found


async def test_a_reader_has_the_results_errors_and_logs_of_its_member(machine, capfd) -> None:
    async with replica_of(machine, readers_max=0) as replica:
        expected = await outcomes(replica)
        assert not psutil.Process(member_in(machine.directory)).children()
    await eventually(machine.has_ended)
    expected_log = [line for line in capfd.readouterr().err.splitlines() if line.startswith("ERROR")]
    async with replica_of(machine) as replica:
        for _ in range(20):
            assert await replica.query(Archive.point) == member_in(machine.directory)
        assert not descendants(machine.directory)
        await until_in_reader(replica, machine.directory, Archive.attempt, "nothing")
        assert await outcomes(replica) == expected
    await eventually(machine.has_ended)
    assert expected[0] == "0.33333 1"
    assert expected[1][0] is Sealed
    log = capfd.readouterr().err
    assert [line for line in log.splitlines() if line.startswith("ERROR")] == expected_log
    assert log.count("the query attempt failed with KeyError: 'shelf'") == 1
    assert "Traceback in a reader process" in log
    assert "return {}[detail]" in log
    assert "WARNING" not in log
    assert len([*machine.directory.glob(f"sqlite/*/{MARKER}")]) == 1  # No reader has prevented that.


async def test_reports_end_with_their_callers_and_leave_a_reader_to_others(machine, tmp_path: Path) -> None:
    def runs(name: str) -> list[int]:
        return [int(each.name.partition("-")[2]) for each in tmp_path.glob(f"{name}-*")]

    async with replica_of(machine) as replica:
        member = member_in(machine.directory)
        await replica.submit(Archive.write, "a", 0)
        await replica.query(Archive.point)
        count, process = await replica.query(Archive.count, 1_000_000)
        assert (count, process == member) == (1_000_000, False)  # Its first call has been interrupted.
        await until_in_reader(replica, machine.directory, Archive.read, "a")
        await until_in_reader(replica, machine.directory, Archive.report, "")

        reports = [asyncio.create_task(replica.query(Archive.report, str(tmp_path / "go"))) for _ in "12"]
        await until(lambda: len(runs("go")) == 2)
        third = asyncio.create_task(replica.within(6).query(Archive.report, ""))
        await replica.submit(Archive.write, "a", 1)
        await until_in_reader(replica, machine.directory, Archive.read, "a")
        assert await third == member  # It has waited for half of its timeout, although a reader was idle.
        busy = [psutil.Process(each) for each in runs("go")]
        reports[0].cancel()
        await until(lambda: sum(map(is_alive, busy)) == 1)
        (tmp_path / "go").touch()
        assert await reports[1] in runs("go")

        with pytest.raises(oarlock.RequestTimeout):
            await replica.within(1).query(Archive.report, str(tmp_path / "never"))
        await until(lambda: not any(map(psutil.pid_exists, runs("never"))))
        assert member_in(machine.directory) == member


async def test_a_report_ends_with_the_connection_of_its_caller(machine, tmp_path) -> None:
    async with replica_of(machine) as replica:
        await until_in_reader(replica, machine.directory, Archive.report, "")
        async with replica_of(machine) as leaving:
            report = asyncio.create_task(leaving.query(Archive.report, str(tmp_path / "never")))
            await until(lambda: [*tmp_path.glob("never-*")])
            reader = psutil.Process(int(next(tmp_path.glob("never-*")).name.removeprefix("never-")))
        with pytest.raises(oarlock.Stopped):
            await report
        await until(lambda: not is_alive(reader))
        await until_in_reader(replica, machine.directory, Archive.report, "")
        assert len([*tmp_path.glob("never-*")]) == 1  # Nobody has run it again.


async def test_a_reader_harms_only_its_own_query_and_ends_with_its_member(machine, tmp_path, capfd) -> None:
    async with replica_of(machine) as replica:
        member = member_in(machine.directory)
        await until_in_reader(replica, machine.directory, Archive.attempt, "nothing")
        with pytest.raises(oarlock.Busy, match="two reader processes have died during the query attempt"):
            await replica.query(Archive.attempt, "death")

        await until_in_reader(replica, machine.directory, Archive.report, "")
        report = asyncio.create_task(replica.query(Archive.report, str(tmp_path / "go")))
        await until(lambda: [*tmp_path.glob("go-*")])
        frozen = int(next(tmp_path.glob("go-*")).name.removeprefix("go-"))
        os.kill(frozen, signal.SIGSTOP)
        (tmp_path / "go").touch()
        assert await report not in (frozen, member)
        assert f"the reader process {frozen} has died or was frozen" in capfd.readouterr().err

        [forker] = descendants(machine.directory, "oarlock-forker")
        readers = descendants(machine.directory)
        for each in (forker, *readers):
            files = files_of(each.pid)
            assert all("/state.db" in file for file in files if file.startswith(str(machine.directory)))
            assert sum(file.startswith("socket:") for file in files) == 1
            each.suspend()
        machine.kill()
        await until(lambda: not any(map(is_alive, (forker, *readers))))

        await until_in_reader(replica, machine.directory, Archive.attempt, "nothing")
        readers = descendants(machine.directory)
        descendants(machine.directory, "oarlock-forker")[0].kill()
        await until(lambda: not any(map(is_alive, readers)))
        assert (await replica.query(Archive.attempt, "nothing"))[1] == member_in(machine.directory)


async def test_a_reader_ends_when_idle_and_imports_no_changed_file(machine, tmp_path, monkeypatch, capfd):
    monkeypatch.setenv("READER_IDLE_SECONDS", "0.1")
    (tmp_path / "modules").mkdir()
    monkeypatch.syspath_prepend(tmp_path / "modules")
    (module := tmp_path / "modules/catalogue.py").write_text("EDITION = 1")
    async with replica_of(machine) as replica:
        await until_in_reader(replica, machine.directory, Archive.attempt, "import", "catalogue")
        await until(lambda: not descendants(machine.directory))
        module.write_text("EDITION = 'the second'")
        assert await replica.query(Archive.attempt, "import", "catalogue") == (
            1,
            member_in(machine.directory),
        )
        assert "catalogue.py has changed since the member imported it" in capfd.readouterr().err
        await until_in_reader(replica, machine.directory, Archive.read, "a")


async def test_no_reader_gets_a_query_whose_variable_has_changed(machine, capfd) -> None:
    async with replica_of(machine) as replica:
        await until_in_reader(replica, machine.directory, Archive.opening)
        await replica.submit(Archive.open_at, 10)
        assert await replica.query(Archive.opening) == (10, member_in(machine.directory))
        assert "no reader can run the query opening, because it uses OPENING" in capfd.readouterr().err
        await until_in_reader(replica, machine.directory, Archive.read, "a")


async def test_no_reader_gets_a_query_while_the_wal_is_long(machine, tmp_path: Path) -> None:
    """A query that takes little CPU time may take long, and a chain of those would pin the WAL forever."""
    async with replica_of(machine) as replica:
        await until_in_reader(replica, machine.directory, Archive.read, "a")
        await until_in_reader(replica, machine.directory, Archive.report, "")
        report = asyncio.create_task(replica.query(Archive.report, str(tmp_path / "go")))
        await until(lambda: [*tmp_path.glob("go-*")])
        for value in range(12):
            await replica.submit(Archive.write, "a", value, WAL_BYTES // 4)
        assert await replica.query(Archive.read, "a") == (11, 11, member_in(machine.directory))
        (tmp_path / "go").touch()
        await report
        await until_in_reader(replica, machine.directory, Archive.read, "a")
