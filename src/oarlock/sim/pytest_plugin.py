"""A pytest plugin that provides the fixture `storm`, which tests your own state machines under faults.

If Oarlock is installed, pytest loads this plugin in every test run. The plugin therefore imports the
simulator only when a test uses the fixture.

PYTEST_DONT_REWRITE: without this word, pytest warns if this module was imported before pytest started.
"""

from typing import TYPE_CHECKING, Any

import pytest

from oarlock.sync.pytest_plugin import oarlock_machine as oarlock_machine
from oarlock.sync.pytest_plugin import oarlock_member as oarlock_member

if TYPE_CHECKING:
    from collections.abc import Callable

    from oarlock.sim.machine_tests.storm import Storm


@pytest.fixture(name="storm")
def _storm() -> Callable[..., Storm]:
    """Test a state machine under crashes, power cuts and partitions: `oarlock.sim.storm`.

    `storm(Counter)` fails the test with an explanation if Counter has a bug. See
    docs/guide/library/test-your-state-machine.md.
    """
    from oarlock.errors import UsageError
    from oarlock.sim.machine_tests.storm import StormFailed, storm

    def run(*arguments: Any, **options: Any) -> Storm:
        try:
            return storm(*arguments, **options)
        except (StormFailed, UsageError) as error:
            message = str(error)
        # Hide Oarlock's own frames: the message has all details, and the stack trace would add nothing.
        pytest.fail(message, pytrace=False)

    return run
