"""An upgrade of Oarlock is no edit of the program, also if the member was killed."""

import os
import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

import oarlock
from oarlock.server.processes import HOST, PortReservation
from tests.older_release import RELEASE_0_10, RELEASE_0_11, environment_of
from tests.polling import PATIENCE

PROGRAM = """
import abc
import oarlock
from oarlock import batteries

class Plain(oarlock.StateMachine):
    total: int = 0

    @oarlock.command
    def add(self, amounts: list[int]) -> int:
        try:
            self.total += sum(each for each in amounts if each > 0)
        except TypeError:
            pass
        return self.total

    @oarlock.query
    def read(self) -> int:
        return self.total

class WithBases[T](Plain, abc.ABC):
    pass

class WithBatteries(Plain):
    def __init__(self) -> None:
        self.counter, self.locks, self.seen = batteries.Counter(), batteries.Locks(), batteries.Set[int]()
        self.names, self.lines = batteries.Dict[str, int](), batteries.List[str]()
        self.jobs, self.urgent = batteries.Queue[int](), batteries.PriorityQueue[int]()

class WithParts(Plain, batteries.Parts):
    pass

class WithImport(Plain):
    @oarlock.command
    def tag(self) -> list[str]:
        from tags import TAGS

        return list(TAGS)

class InTables(oarlock.SqliteMachine):
    schema = "create table payments (amount integer)"

    @oarlock.command
    def add(self, amounts: list[int]) -> int:
        self.db.execute("insert into payments values (?)", amounts)
        return self.read()

    @oarlock.query
    def read(self) -> int:
        return self.db.execute("select count(*) from payments").fetchone()[0]
"""
KINDS = "Plain", "WithBases", "WithBatteries", "WithParts", "InTables"
IDENTIFY = """
import sys, shop
from oarlock.library.builds.identity import default_build
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.machine.adapter import MachineAdapter

for kind in sys.argv[1:]:
    adapter = MachineAdapter(getattr(shop, kind)())
    build = "" if kind == "InTables" else default_build(adapter)  # 0.11 has none on SQLite.
    checked = CheckedMachine(adapter, None, build=build)
    print(kind, checked.code.whole, checked.code.sources, checked.bytecode, checked.tracker.own[:2])
"""
ADD_AND_CRASH = """
import os, sys, shop
from oarlock.sync import Replica

cls = getattr(shop, sys.argv[2])
with Replica(cls(), name="a", data_dir=sys.argv[2], initial_cluster={"a": sys.argv[1]}) as replica:
    totals = [(replica.submit(cls.add, [1]), replica.status().applied_index) for _ in range(5)]
    print(totals[-1][0], totals[1][1], flush=True)
    os._exit(0)
"""
REPLAY = """
import sys, oarlock, shop

oarlock.replay(machine := getattr(shop, sys.argv[1])(), sys.argv[1], until=int(sys.argv[2]))
print(machine.total)
"""


@pytest.fixture
def run(tmp_path: Path):
    (tmp_path / "shop.py").write_text(PROGRAM)
    (tmp_path / "tags.py").write_text("TAGS = {*'abcdefghijklmnop'}")

    def run(program: str, *arguments: str, **variables: str) -> list[str]:
        command, environment = [sys.executable, "-c", program, *arguments], os.environ | variables
        output = subprocess.check_output(command, cwd=tmp_path, env=environment, text=True, timeout=PATIENCE)
        return output.split()

    return run


@pytest.fixture
def url():
    with closing(PortReservation()) as ports:
        yield f"http://{HOST}:{ports.take()}"


def edited_oarlock(directory: Path, file: str, old: str, new: str) -> dict[str, str]:
    """Return the environment variables with which `oarlock` is a copy of this source, with an edit."""
    shutil.copytree(Path(oarlock.__file__).parent, directory / "oarlock")
    path = directory / "oarlock" / file
    text = path.read_text()
    assert old in text
    path.write_text(text.replace(old, new, 1))
    return {"PYTHONPATH": str(directory)}


@pytest.mark.peers
def test_an_unedited_class_has_the_code_and_the_build_that_it_had_in_0_11(run, tmp_path_factory) -> None:
    assert run(IDENTIFY, *KINDS) == run(IDENTIFY, *KINDS, **environment_of(RELEASE_0_11, tmp_path_factory))


@pytest.mark.processes
def test_a_comment_in_a_file_of_oarlock_changes_no_checksum(run, tmp_path: Path) -> None:
    commented = edited_oarlock(tmp_path / "copy", "machine/declare.py", "\nclass ", "\n# A comment.\nclass ")
    assert run(IDENTIFY, *KINDS) == run(IDENTIFY, *KINDS, **commented)


@pytest.mark.sampled(1)
@pytest.mark.peers
@pytest.mark.parametrize("kind", ["Plain", "WithBatteries", "InTables"])
def test_a_killed_member_of_0_11_starts_and_can_roll_back(kind: str, run, url, tmp_path_factory) -> None:
    previous = environment_of(RELEASE_0_11, tmp_path_factory)
    _, index = run(ADD_AND_CRASH, url, kind, **previous)
    if kind != "InTables":
        assert run(REPLAY, kind, index) == ["2"]
    assert run(ADD_AND_CRASH, url, kind)[0] == "10"
    assert run(ADD_AND_CRASH, url, kind, **previous)[0] == "15"


@pytest.mark.peers
def test_a_killed_member_of_0_11_starts_although_its_build_covers_more_today(run, url, tmp_path_factory):
    program = ADD_AND_CRASH.replace("    totals =", "    replica.submit(cls.tag)\n    totals =")
    run(program, url, "WithImport", **environment_of(RELEASE_0_11, tmp_path_factory), PYTHONHASHSEED="1")
    assert run(program, url, "WithImport", PYTHONHASHSEED="2")[0] == "10"


@pytest.mark.lengthy
@pytest.mark.peers
def test_a_killed_member_of_0_10_starts(run, url, tmp_path_factory) -> None:
    run(ADD_AND_CRASH, url, "Plain", **environment_of(RELEASE_0_10, tmp_path_factory))
    assert run(ADD_AND_CRASH, url, "Plain")[0] == "10"


@pytest.mark.processes
def test_a_killed_member_starts_with_another_revision_of_the_analysis(run, url, tmp_path: Path) -> None:
    identity, reading = "library/versions/code_identity.py", "\ndef _read(code: CodeType)"
    revision = "\n_REVISION += 1\nascii = lambda value: repr([value])\n"
    revised = edited_oarlock(
        tmp_path / "copy",
        identity,
        reading,
        revision + reading,
    )
    assert run(IDENTIFY, "Plain") != run(IDENTIFY, "Plain", **revised)
    run(ADD_AND_CRASH, url, "Plain")
    assert run(ADD_AND_CRASH, url, "Plain", **revised)[0] == "10"
