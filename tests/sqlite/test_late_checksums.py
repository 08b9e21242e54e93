"""A peer's request for checksums does not make a member that stops lose its working copy."""

import asyncio
from pathlib import Path

import pytest

from oarlock.library.consistency.checksum_messages import ChecksumRequest
from oarlock.library.consistency.replica_check import ReplicaCheck
from oarlock.sqlite.kept_copy import MARKER
from tests.harness.members import Members
from tests.sqlite.members import Bank

pytestmark = pytest.mark.slow


def is_kept(data_dir: Path) -> bool:
    return any(data_dir.glob(f"sqlite/*/{MARKER}"))


@pytest.mark.parametrize("last_step", ["_sum_states", "run"])
async def test_a_request_that_nothing_will_answer_leaves_no_connection_open(
    cluster: Members, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, last_step: str
) -> None:
    async def end_with_request(check: ReplicaCheck) -> None:
        try:
            await step(check)
        except asyncio.CancelledError:
            check._receive(check._runtime.node_id, ChecksumRequest(check._machine.applied_index))
            raise

    step = getattr(ReplicaCheck, last_step)
    monkeypatch.setattr(ReplicaCheck, last_step, end_with_request)
    monkeypatch.setattr(ReplicaCheck, "_request_if_due", lambda _: None)
    replica = await cluster.launch_one(Bank)
    await replica.submit(Bank.transfer, "ann", "bob", 5)
    await replica.close()
    assert is_kept(tmp_path / "a")
