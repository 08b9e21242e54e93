"""Members log who was elected, by whom, and why, in one line for each event."""

import re

import pytest

from oarlock.runtime.runtime import Runtime
from tests.runtime.cluster import Cluster, Node


def changes(caplog: pytest.LogCaptureFixture) -> list[str]:
    """What the members have logged about leaders since the last call."""
    lines = [line for line in caplog.messages if "lead" in line]
    caplog.clear()
    return sorted(lines)


async def successor(cluster: Cluster) -> tuple[Node, Runtime]:
    """The next leader and its runtime, once the other member that is left follows it, too."""
    leader = await cluster.leader()
    for node in cluster.nodes.values():
        if node.running and node.id not in cluster.cut_off:
            await node.runtime.barrier(10)
    return leader, leader.runtime


async def test_the_log_names_the_new_leader_its_voters_and_the_reason(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level("INFO", "oarlock")
    async with Cluster(election_timeout=1.0) as cluster:
        old, runtime = await successor(cluster)
        [elected, *others] = sorted(changes(caplog), key=len, reverse=True)
        assert re.fullmatch(
            rf"m{old.id} was elected leader in term {runtime.term} with the votes of m\d(, m\d)? and m\d",
            elected,
        )
        assert others == [f"m{old.id} became leader at term {runtime.term}"] * 2

        cluster.cut_off.add(old.id)
        new, runtime = await successor(cluster)
        voters = " and ".join(f"m{id_}" for id_ in cluster.nodes if id_ != old.id)
        lines = changes(caplog)
        before = rf" \(the previous leader was m{old.id}: it was silent for [12]\.\d s\)"
        by_all = rf"m{new.id} was elected leader in term {runtime.term}"
        assert [line for line in lines if re.fullmatch(f"{by_all} with the votes of {voters}{before}", line)]
        assert [line for line in lines if re.fullmatch(f"{by_all}{before}", line)]
        assert len([line for line in lines if "was elected" in line]) == 2


async def test_the_log_says_that_a_leader_handed_over(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "oarlock")
    async with Cluster() as cluster:
        old, runtime = await successor(cluster)
        changes(caplog)
        await runtime.transfer_leadership()
        await successor(cluster)
        lines = changes(caplog)
        assert len(lines) == 3
        for line in lines:
            assert re.search(rf"\(the previous leader was m{old.id}: leadership.*\)$", line)


async def test_the_log_says_that_the_process_of_a_leader_has_ended(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "oarlock")
    async with Cluster() as cluster:
        old, _ = await successor(cluster)
        changes(caplog)
        await old.stop()
        cluster.cut_off.add(old.id)
        new, runtime = await successor(cluster)
        reason = rf"\(the previous leader was m{old.id}: it is down\)"
        elected = rf"m{new.id} was elected leader in term {runtime.term}.* {reason}"
        assert len([line for line in changes(caplog) if re.fullmatch(elected, line)]) == 2
