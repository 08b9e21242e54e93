"""Members check over real connections whether they have lost their data, or have a stale copy."""

import asyncio
from collections.abc import Iterable
from functools import partial
from random import Random

import pytest
from msgspec.structs import replace

from oarlock.errors import DataLost, LogForked
from oarlock.node.history import HistoryTracker
from oarlock.node.vetting import Vetting
from oarlock.raft import Config, Raft, bootstrap
from oarlock.raft.messages import AppendEntries, AppendEntriesReply, PreVote, RequestVoteReply
from oarlock.raft.types import Configuration, Entry, EntryKind, HardState, Member
from oarlock.storage import Incarnations
from oarlock.testing.transport_suite import GROUP
from oarlock.transport import TcpTransport
from oarlock.transport.handshake import TOO_OLD
from oarlock.wire.handshake import (
    Hello,
    HelloAccepted,
    HelloRejected,
    History,
    Landmark,
    Origin,
    RejectionCode,
)
from tests.node.parts import Unconcerned
from tests.polling import until
from tests.transport.test_tcp import closing, member_of


class OfVoter(Vetting):
    """Introduces its member as a voter, although most of these tests give it no configuration."""

    def introduce(self, hello: Hello) -> Hello:
        return replace(super().introduce(hello), learner=False)


async def member(node_id: int, founders: Iterable[int] = ()) -> tuple[TcpTransport, Vetting]:
    transport = TcpTransport(77, node_id, listen=[("127.0.0.1", 0)], random=Random(node_id))
    history = HistoryTracker(node_id, History(77), transport.disconnect)
    vetting = OfVoter(
        Incarnations(None, {*founders} - {node_id}), transport, history, Unconcerned(), patience=60
    )
    await transport.start()
    return transport, vetting


async def begin_without_data(vetting: Vetting, founders: tuple[int, ...]) -> list[object]:
    """Return the list that gets the founder's outcome: "takes part", or an error."""
    events: list[object] = []
    await vetting.begin(
        lambda: Configuration(voters=founders),
        position=lambda: (1, 1),
        take_part=lambda: events.append("takes part"),
        fail=events.append,
    )
    return events


async def test_a_member_that_joined_later_cannot_refuse_a_founder() -> None:
    """It was not a member when the cluster was founded, so it does not know the founders."""
    founders = (1, 2, 3)
    (one, vetting), (two, _), (three, _) = [await member(node_id, founders) for node_id in founders]
    joined, _ = await member(9)
    async with closing(one, two, three, joined):
        outcome: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        await vetting.begin(
            lambda: Configuration(voters=founders),
            position=lambda: (1, 1),
            take_part=lambda: outcome.set_result("takes part"),
            fail=outcome.set_exception,
        )
        joined.set_members(GROUP, [member_of(one), member_of(joined)])
        await until(lambda: 9 in one.peer_status() and "lost its data" in one.peer_status()[9].last_error)
        one.set_members(GROUP, [member_of(two), member_of(three)])
        assert await asyncio.wait_for(outcome, 30) == "takes part"


@pytest.mark.parametrize(
    ("seconds", "message", "gives_up"),
    [
        (0.0, AppendEntries(5, 9, 1, 50, 5, 50), True),
        (0.0, PreVote(5, 9, 1, 50, 5), False),  # without a leader, the cluster may need this founder
        (600.0, AppendEntries(5, 9, 1, 50, 5, 50), False),
    ],
)
async def test_a_founder_that_has_outlived_the_others_counts_as_lost(monkeypatch, seconds, message, gives_up):
    monkeypatch.setattr("oarlock.node.vetting.GRACE_SECONDS", seconds)
    (one, vetting), (joined, _) = await member(1, (1, 2, 3)), await member(9)
    async with closing(one, joined):
        events = await begin_without_data(vetting, (1, 2, 3))
        joined.set_members(GROUP, [member_of(one), member_of(joined)])
        await until(lambda: 9 in one.peer_status() and "lost its data" in one.peer_status()[9].last_error)
        vetting.heard([message])
        assert [error.peer_urls for error in events] == [member_of(joined).peer_urls] * gives_up
        await vetting.close()


async def test_a_founder_that_was_frozen_still_gets_time_to_ask_the_others():
    one, vetting = await member(1, (1, 2, 3))
    async with closing(one):
        events = await begin_without_data(vetting, (1, 2, 3))
        vetting.heard([AppendEntries(5, 9, 1, 50, 5, 50)])
        for gaps in range(1, 6):
            with pytest.MonkeyPatch.context() as patch:
                loop = asyncio.get_running_loop()
                patch.setattr(loop, "time", partial(float, loop.time() + 60 * gaps))
                vetting.heard([AppendEntries(5, 9, 1, 50, 5, 50)])
            assert len(events) == (gaps == 5)
        await vetting.close()


@pytest.mark.parametrize(
    ("cluster_id", "has_leader", "looked_for", "gives_up"),
    [
        (77, True, 7, True),
        (77, False, 7, False),
        (77, True, 1, False),
        (78, True, 7, False),
    ],
)
async def test_a_founder_counts_as_lost_if_a_working_cluster_looks_for_a_later_member_at_its_address(
    cluster_id, has_leader, looked_for, gives_up
):
    one, _ = await member(1)
    history = HistoryTracker(1, History(77, origin=Origin.BOOTSTRAP), one.disconnect)
    vetting = Vetting(Incarnations(None, (2, 3)), one, history, Unconcerned(), patience=60)
    async with closing(one):
        events = await begin_without_data(vetting, (1, 2, 3))
        urls = ("http://127.0.0.1:9", "no URL")
        one.handshaker.answer(
            Hello(1, 1, cluster_id, 9, looked_for, urls, 0, History(cluster_id), has_leader, overtaking=True)
        )
        expected = [urls[:1]] * gives_up
        assert [error.peer_urls for error in events] == expected
        await vetting.close()


async def test_a_founder_does_not_take_part_if_the_last_answer_reveals_a_stale_copy() -> None:
    founders = (1, 2)
    (old, vetting), (other, _) = [await member(node_id, founders) for node_id in founders]
    async with closing(old, other):
        events = await begin_without_data(vetting, founders)
        other.deliver(GROUP, [AppendEntriesReply(4, 1, 2, True, 1)])
        old.set_members(GROUP, [member_of(old), member_of(other)])
        await asyncio.wait_for(vetting._task, 30)
        assert [isinstance(event, DataLost) for event in events] == [True]


async def refusal(vetting: Vetting) -> str:
    """Return why a member with data may not take part."""
    with pytest.raises(DataLost) as lost:
        await vetting.begin(
            Configuration, position=lambda: (5, 50), take_part=lambda: None, fail=lambda error: None
        )
    return str(lost.value)


async def test_data_are_a_stale_copy_if_their_member_has_returned_with_another_id() -> None:
    (old, vetting), (other, _) = await member(1), await member(2)
    async with closing(old, other):
        other.set_members(GROUP, [replace(member_of(old), id=3)])
        other.set_removed(GROUP, [1])
        old.set_members(GROUP, [member_of(old), member_of(other)])
        assert "it has had another ID since" in await refusal(vetting)


async def test_a_stale_copy_is_noticed_if_the_other_members_have_new_ids() -> None:
    (old, vetting), (other, _) = await member(1), await member(3)
    async with closing(old, other):
        other.deliver(GROUP, [AppendEntriesReply(5, 1, 3, True, 51)])
        old.set_members(GROUP, [member_of(old), replace(member_of(other), id=2)])
        assert "has seen its index 51 in term 5" in await refusal(vetting)


async def test_a_stale_copy_is_noticed_if_the_first_address_of_the_other_member_is_dead() -> None:
    (old, vetting), (other, _) = await member(1), await member(2)
    async with closing(old, other):
        other.deliver(GROUP, [AppendEntriesReply(5, 1, 2, True, 51)])
        there = member_of(other)
        old.set_members(GROUP, [replace(there, peer_urls=("http://127.0.0.1:1", *there.peer_urls))])
        assert "has seen its index 51 in term 5" in await refusal(vetting)


async def test_a_stale_copy_is_noticed_if_the_only_member_that_remembers_has_died_meanwhile() -> None:
    (old, vetting), (other, _) = await member(1), await member(2)
    async with closing(old):
        other.deliver(GROUP, [AppendEntriesReply(5, 1, 2, True, 51)])
        old.set_members(GROUP, [member_of(old), member_of(other)])
        await until(lambda: old.peer_status()[2].connected)
        await other.close()
        await until(lambda: not old.peer_status()[2].connected and old.peer_status()[2].last_error)
        assert "has seen its index 51 in term 5" in await refusal(vetting)


async def test_a_start_does_not_wait_for_a_member_that_has_lost_its_data() -> None:
    """Its seat has no address until its successor takes it."""
    (one, vetting), (other, _) = await member(1), await member(2)
    async with closing(one, other):
        one.set_members(GROUP, [member_of(other), Member(3, "n3 (data lost, 3)")])
        takes_part = asyncio.Event()
        async with asyncio.timeout(30):  # half of its patience
            await vetting.begin(
                Configuration, position=lambda: (5, 50), take_part=takes_part.set, fail=lambda error: None
            )
        assert takes_part.is_set()


async def begin_with_core(vetting: Vetting, terms: tuple[int, ...], committed: int) -> Raft:
    """Admit member 1 of three, which has entries of these terms after the bootstrap entry."""
    _, first = bootstrap(
        Configuration(voters=(1, 2, 3), members=tuple(Member(n, f"n{n}") for n in (1, 2, 3)))
    )
    entries = [Entry(index, term, EntryKind.COMMAND, b"own") for index, term in enumerate(terms, 2)]
    state = HardState(terms[-1], commit_index=committed)
    raft = Raft(Config(id=1), state, (*first, *entries), random=Random(1), now=0.0)
    await vetting.begin(
        lambda: raft.configuration,
        position=lambda: (raft.term, raft.log.last_index),
        take_part=lambda: None,
        fail=lambda error: None,
        raft=raft,
    )
    return raft


@pytest.mark.parametrize(
    ("terms", "committed", "theirs", "returns"),
    [((2, 2), 3, 4, True), ((2, 2, 4), 3, 4, False), ((2, 3), 2, 3, False)],
    ids=["other terms", "two leaders of its term", "two leaders of an earlier term"],
)
async def test_a_fork_ends_with_its_leader_unless_a_term_had_two_leaders(terms, committed, theirs, returns):
    """The third member may have that leader's entries, without knowing that they are committed."""
    (one, vetting), (leader, _), (third, _) = [await member(node_id) for node_id in (1, 2, 3)]
    async with closing(one, leader, third):
        raft = await begin_with_core(vetting, terms, committed)
        one.set_members(GROUP, [member_of(leader), member_of(third)])
        await until(lambda: one.peer_status()[2].connected)
        with pytest.raises(LogForked) as fork:
            raft.step(
                AppendEntries(4, 2, 1, 2, 2, 2, entries=(Entry(3, theirs, EntryKind.COMMAND, b""),)), 0.0
            )
        vetting.forked(2, fork.value)
        vetting.unreachable(3)
        assert "different committed entries" in one.handshaker.answer(third.handshaker.hello(1)).reason
        await leader.close()
        await until(lambda: vetting._replies[2] is None)
        assert isinstance(one.handshaker.answer(third.handshaker.hello(1)), HelloAccepted) == returns
        assert bool(vetting.fork) != returns


async def test_a_member_lets_each_peer_with_more_committed_entries_campaign_first_but_only_once() -> None:
    one, vetting = await member(1)
    async with closing(one):
        raft = await begin_with_core(vetting, (2,), 2)

        def defers_to(peer: int, committed: int) -> bool:
            raft.timer.deadline = 0.0
            vetting.review(peer, HelloAccepted(1, history=History(77, landmarks=(Landmark(committed, 2),))))
            return raft.timer.deadline > raft.config.election_timeout

        assert [defers_to(2, 2), defers_to(2, 3), defers_to(2, 3), defers_to(3, 3)] == [
            False,
            True,
            False,
            True,
        ]


@pytest.mark.parametrize(
    ("parent", "landmarks", "no_ops"),
    [
        (5, (Landmark(3, 3), Landmark(4, 4)), 1),
        (5, (), 1),
        (5, (Landmark(2, 2), Landmark(3, 4)), 0),
        (6, (), 0),
    ],
    ids=["has all entries", "still loads its log", "lacks an entry", "recovered from another history"],
)
async def test_a_leader_appends_a_no_op_unless_a_recovered_peer_lacks_an_entry(parent, landmarks, no_ops):
    one, _ = await member(1)
    history = HistoryTracker(1, History(77, 5, Origin.BOOTSTRAP), one.disconnect)
    vetting = Vetting(Incarnations(None, ()), one, history, Unconcerned(), patience=60)
    async with closing(one):
        raft = await begin_with_core(vetting, (2,), 2)
        raft.become_candidate()
        raft.stored(raft.ready().number)
        raft.step(RequestVoteReply(3, 2, 1, True), 0.0)
        assert (raft.log.last_index, raft.log.last_term) == (3, 3)
        recovered = History(88, 88, Origin.RECOVERY, parent=(77, parent), landmarks=landmarks)
        vetting.review(3, HelloRejected("", RejectionCode.SUPERSEDED, history=recovered))
        assert raft.log.last_index == 3 + no_ops


@pytest.mark.parametrize("is_too_old", [True, False])
async def test_a_sole_member_does_not_yield_to_a_caller_that_is_too_old(is_too_old: bool) -> None:
    one, _ = await member(1)
    history = History(77, 5, Origin.BOOTSTRAP)
    vetting = Vetting(
        Incarnations(None, ()), one, HistoryTracker(1, history, one.disconnect), Unconcerned(), patience=60
    )
    errors: list[BaseException] = []
    async with closing(one):
        await vetting.begin(
            lambda: Configuration(voters=(1,), members=(member_of(one),)),
            position=lambda: (5, 50),
            take_part=lambda: None,
            fail=errors.append,
        )
        hello = Hello(1, 1, 77, 9, 1, ("http://127.0.0.1:9",), 0, history, True, overtaking=not is_too_old)
        assert (one.handshaker.answer(hello) == HelloRejected(TOO_OLD)) is is_too_old
        assert bool(errors) is not is_too_old
