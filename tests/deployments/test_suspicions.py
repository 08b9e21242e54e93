"""How long a member with an outvoted result waits for a comparison of its state."""

import threading

import pytest

from oarlock.library.consistency.replica_check import ReplicaCheck
from oarlock.machine import CaptureFailed
from tests.library.fleet import Counter, fleet_in
from tests.polling import PATIENCE, comes_true, until, until_started


class Outvoted:
    """Member b, whose check has a clock that only the test advances. Nobody requests a comparison."""

    def __init__(self, member, check, directory):
        self.member, self.check, self.directory = member, check, directory
        self.now = 0.0
        self.intervals = 0
        check._clock = lambda: self.now
        check._request_if_due = self._count_interval

    def _count_interval(self):
        self.intervals += 1

    async def become_suspect(self):
        self.member.machine.value += 1

        async def outvote():
            await self.member.submit(Counter.add, 1)
            assert not self.check.trusted.is_set()

        await comes_true(outvote)

    def begin_checksums(self):
        self.check._capture(self.check._machine.applied_index, requested=False)

    async def is_repaired_after(self, seconds):
        self.now, self.intervals = seconds, 0
        await until(lambda: self.intervals)  # No interval ends during a repair.
        is_quarantined = any(self.directory.glob("contradicted/*"))
        assert self.check.trusted.is_set() == is_quarantined
        return is_quarantined


@pytest.fixture
async def outvoted(tmp_path, monkeypatch):
    checks = {}
    monkeypatch.setattr(
        ReplicaCheck, "_request_if_due", lambda self: checks.update({self._runtime.node_id: self})
    )
    async with fleet_in(tmp_path) as fleet:
        await fleet.start("abc")
        await until_started(fleet.running.values())
        await until(lambda: len(checks) == 3)
        yield Outvoted(fleet["b"], checks[int(fleet["b"].status().id, 16)], tmp_path / "b")


@pytest.mark.slow
async def test_a_small_state_has_eight_seconds(outvoted):
    await outvoted.become_suspect()
    assert not await outvoted.is_repaired_after(7)
    assert await outvoted.is_repaired_after(9)


@pytest.mark.slow
async def test_unfinished_checksums_prolong_a_suspicion_but_not_for_ever(outvoted):
    may_finish, compute = threading.Event(), outvoted.check._sum

    def compute_slowly(capture):
        may_finish.wait(PATIENCE)
        return compute(capture)

    outvoted.check._sum = compute_slowly
    try:
        outvoted.begin_checksums()
        await outvoted.become_suspect()
        assert not await outvoted.is_repaired_after(200)
        assert await outvoted.is_repaired_after(400)
    finally:
        may_finish.set()


@pytest.mark.slow
async def test_a_large_state_keeps_its_timeout_after_a_failed_capture(outvoted, monkeypatch):
    check, compute = outvoted.check, outvoted.check._sum

    def compute_for_ten_seconds(capture):
        check._cost += 10
        return compute(capture)

    def fail(self):
        raise CaptureFailed("a long command is running")

    check._sum = compute_for_ten_seconds
    await outvoted.become_suspect()
    outvoted.begin_checksums()
    await until(lambda: not check._summing)
    assert not await outvoted.is_repaired_after(100)

    await outvoted.member.submit(Counter.add, 1)
    with monkeypatch.context() as patch:
        patch.setattr(type(check._machine), "capture_state", fail)
        outvoted.begin_checksums()
    assert not await outvoted.is_repaired_after(200)
    assert await outvoted.is_repaired_after(300)


@pytest.mark.slow
async def test_cheaper_checksums_do_not_shorten_a_suspicion(outvoted):
    outvoted.check._cost = 10
    await outvoted.become_suspect()
    outvoted.begin_checksums()
    await until(lambda: not outvoted.check._summing)
    assert not await outvoted.is_repaired_after(200)
    assert await outvoted.is_repaired_after(300)
