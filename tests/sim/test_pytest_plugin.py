"""The fixture `storm` as a user sees it, in a separate test file and directory."""

import subprocess
import sys
from pathlib import Path

import pytest

import oarlock

pytestmark = pytest.mark.processes

pytest_plugins = ["pytester"]

MACHINE = """
import time
import oarlock

class Counter(oarlock.StateMachine):
    def __init__(self) -> None:
        self.value = 0

    @oarlock.command
    def add(self, amount: int) -> int:
        self.value += amount
        return self.value

    @oarlock.query
    def read(self) -> int:
        return self.value

class Late(Counter):
    @oarlock.command
    def add(self, amount: int) -> int:
        self.value = int(time.time())
        return self.value

class Sets(Counter):
    @oarlock.command
    def add(self, names: frozenset[str]) -> str:
        return "-".join(names | {"x", "y", "z"})
"""


QUIET = ("-q", "-p", "no:cacheprovider")


@pytest.mark.lengthy
@pytest.mark.processes
def test_a_users_tests_pass_and_fail_with_an_explanation(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(
        test_mine=MACHINE
        + """
def test_counter(storm):
    add = (Counter.add, lambda random: (random.randint(1, 9),))
    storm(Counter, commands=[add], queries=[Counter.read], seeds=[8], seconds=0.3, members=3)

def test_late(storm):
    storm(Late, seeds=[8], seconds=0.5, members=3)

def test_sets(storm):
    storm(Sets, seeds=[8], seconds=0.5, members=3)

def test_misuse(storm):
    storm(Counter, members=99)
"""
    )
    pytester.makeini("[pytest]\nasyncio_default_fixture_loop_scope = function")
    result = pytester.runpytest_inprocess(*QUIET)
    result.assert_outcomes(passed=1, failed=3)
    text = result.stdout.str()
    assert "Late is not deterministic: its replicas differ after command 1, add(" in text
    assert "during the command, it used: the clock" in text
    assert "To run it again: storm(Late, …, seeds=[8])" in text
    assert "Sets is not deterministic: another process gets a different result from command" in text
    assert "members must be 1 to 7, not 99" in text
    assert "Traceback" not in text
    for ours in ("storming.py", "pytest_plugin.py"):
        assert ours not in text, "Oarlock's own frames are of no use to a user"


@pytest.mark.processes
def test_the_fixture_needs_no_other_plugin(
    pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    pytester.makepyfile(
        MACHINE + "\ndef test_counter(storm):\n    storm(Counter, seeds=[1], seconds=0.2, members=1)\n"
    )
    result = pytester.runpytest_subprocess(*QUIET, "-p", "oarlock.sim.pytest_plugin")
    result.assert_outcomes(passed=1)


@pytest.mark.processes
def test_the_plugin_imports_nothing_until_it_is_used(tmp_path: Path) -> None:
    script = "import sys, oarlock.sim.pytest_plugin; print(*sys.modules)"
    command = [sys.executable, "-c", script]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    loaded = set(done.stdout.split())
    assert not loaded & {
        "msgspec",
        "lmdb",
        "google.protobuf",
        "oarlock.raft",
        "oarlock.sim.machine_tests.storm",
    }


MAIN = """
import sys, oarlock, oarlock.sync, oarlock.sim, oarlock.sim.pytest_plugin, oarlock.sync.pytest_plugin, pytest
sys.exit(pytest.main(sys.argv[1:]))
"""


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    "loaded", ["editable", "wheel", "oarlock.sim.pytest_plugin", "oarlock.sync.pytest_plugin"]
)
def test_a_program_that_has_imported_oarlock_can_run_pytest_without_a_warning(
    pytester: pytest.Pytester, loaded: str
) -> None:
    options = (
        ("--disable-plugin-autoload", "-p", loaded) if loaded.startswith("oarlock") else ("-p", "no:asyncio")
    )
    if loaded == "wheel":  # pytest finds the packages of a normal installation in its list of files
        record = pytester.mkdir("oarlock-1.dist-info")
        (record / "METADATA").write_text("Name: oarlock\nVersion: 1\n")
        (record / "entry_points.txt").write_text("[pytest11]\noarlock = oarlock.sim.pytest_plugin\n")
        (record / "RECORD").write_text("oarlock/__init__.py,,\n")
        (pytester.path / "oarlock").symlink_to(Path(oarlock.__file__).parent)
    test = pytester.makepyfile("def test_rewritten():\n    assert [1, 2] == [1, 3]")
    result = pytester.run(sys.executable, "-c", MAIN, *QUIET, "-W", "error", *options, test)
    result.assert_outcomes(failed=1)
    assert "At index 1 diff: 2 != 3" in result.stdout.str()
