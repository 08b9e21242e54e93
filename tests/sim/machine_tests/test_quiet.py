import logging
from concurrent.futures import ThreadPoolExecutor

import pytest

from oarlock.sim.machine_tests.quiet import quiet


def test_only_this_thread_is_quiet_and_no_level_changes(caplog: pytest.LogCaptureFixture) -> None:
    log = logging.getLogger("oarlock.library")
    level = log.getEffectiveLevel()
    with quiet(logging.WARNING), ThreadPoolExecutor() as threads:
        log.warning("simulated")
        log.error("serious")
        threads.submit(log.warning, "real").result()
        logging.getLogger("shop").warning("foreign")
        assert log.getEffectiveLevel() == level
    log.warning("later")
    assert caplog.messages == ["serious", "real", "foreign", "later"]
