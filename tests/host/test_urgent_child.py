"""A child for which callers wait does not yield the processor to others."""

import os

import pytest

from oarlock.host.forked_work import run_in_child


@pytest.mark.processes
async def test_an_urgent_child_keeps_its_parents_priority() -> None:
    def niceness() -> list[bytes]:
        return [b"%d" % os.nice(0)]

    assert await run_in_child(niceness, "snapshot", confined=False, is_urgent=True) == niceness()
