"""A stopping member adopts the commits that its stopping peers know of."""

import msgspec
import pytest

from oarlock.library.sequencing.drain import Commit, Drain, Left, Stopping
from oarlock.raft import Role
from oarlock.raft.messages import AppendEntriesReply
from tests.runtime.cluster import Cluster


@pytest.mark.parametrize("notice", [Stopping, Left])
@pytest.mark.parametrize("later_terms", [0, 2])
async def test_a_leader_adopts_a_commit_with_its_term_and_without_a_warning(
    caplog: pytest.LogCaptureFixture, notice: type[Stopping | Left], later_terms: int
) -> None:
    async with Cluster(election_timeout=1.0) as cluster:
        leader = await cluster.leader()
        peer = next(each for each in cluster.nodes.values() if each is not leader)
        runtime = leader.runtime
        raft, term = runtime.raft, runtime.term
        drain = Drain(raft, runtime._host, runtime.out_of_band)

        # The followers store the entry, but the leader does not hear of it.
        leader.transport.lose = lambda message: isinstance(message, AppendEntriesReply)
        index = runtime.append(b"a")
        await peer.runtime.until(lambda: peer.runtime.raft.log.stored_index >= index)
        assert raft.commit_index < index

        payload = msgspec.msgpack.encode(notice(Commit(index, term, term + later_terms)))
        peer.runtime.out_of_band.send(payload, [leader.id])
        await drain.learn_commits(lambda: True)
        assert (raft.role, raft.term, raft.commit_index) == (Role.FOLLOWER, term + later_terms, index)
        await runtime.until(lambda: runtime.applied_index == index)
        assert not [record for record in caplog.records if record.levelname == "WARNING"]
