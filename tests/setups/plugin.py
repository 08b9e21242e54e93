"""A pytest plugin that repeats tests in the `PAIRS` of settings.

`@pytest.mark.setups`, usually on a module, repeats each test that uses the fixture `setup`, as the harnesses
do. With `sqlite=True`, the test has to take its class from a harness that also has it on SQLite.
`not_with` leaves out setups that the manual does not allow, or in which a test cannot see what it checks.

A shared member costs a new interpreter, so each test runs in only one of the shared setups, except with
`NIGHTLY=1`.
"""

import sys
import zlib
from collections.abc import Iterator

import pytest

import oarlock
from tests.settings import NIGHTLY
from tests.setups.replica import applied
from tests.setups.setup import PAIRS, PLAIN, Setup


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    test = metafunc.definition
    marker = test.get_closest_marker("setups")
    if marker is None or "setup" not in metafunc.fixturenames:
        return
    excluded = {name for each in test.iter_markers("not_with") for name in each.args}
    if not marker.kwargs.get("sqlite"):
        excluded.add("sqlite")
    if sys.platform == "win32":
        excluded.add("shared")
    # Switching a setting off, instead of dropping its setups, keeps the pairs of the other settings.
    off = dict.fromkeys(excluded | ({"standby"} if "build" in excluded else set()), False)
    setups = dict.fromkeys(each._replace(**off) for each in PAIRS)
    shared = [each for each in setups if each.shared]
    if shared and not NIGHTLY:
        shared = [shared[zlib.crc32(test.name.encode()) % len(shared)]]
    others = [each for each in setups if each != PLAIN and not each.shared] + shared
    repeated = [pytest.param(each, marks=pytest.mark.repeated) for each in others]
    metafunc.parametrize("setup", [PLAIN, *repeated], ids=str, indirect=True)


@pytest.fixture
def setup(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Setup]:
    """The setup in which `oarlock.Replica` and `oarlock.sync.Replica` run during this test."""
    setup = getattr(request, "param", PLAIN)
    if setup == PLAIN:
        yield setup
        return
    with applied(setup, tmp_path_factory.mktemp("setup")) as under_test:
        yield setup
    if not request.node.get_closest_marker("processes"):  # Such a test may have used `in_setup`.
        assert under_test, f"no member has run in the setup {setup}"
        assert setup.sqlite == any(isinstance(each.machine, oarlock.SqliteMachine) for each in under_test)
