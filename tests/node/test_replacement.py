"""How members answer servers that join, or that return without their data."""

import asyncio
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial

import pytest

from oarlock.errors import ChangeReason, ChangeRefused, UsageError
from oarlock.host.addresses import Address
from oarlock.node import replacement
from oarlock.node.replacement import JoinHandler, retry_join
from oarlock.raft.membership import after_joint, planned
from oarlock.raft.types import Change, Configuration, Member
from oarlock.runtime.replacement import add_replacement, complete_replacement
from oarlock.transport.joining import ask_to_join
from oarlock.wire.handshake import HelloRejected, History, Join, JoinResponse, RejectionCode

ONE, TWO, THREE = [Member(number, f"n{number}", (f"http://n{number}:2380",)) for number in (1, 2, 3)]
ALL = (ONE, TWO, THREE)
URLS = [*ONE.peer_urls, *TWO.peer_urls]


class Answering:
    """A member whose view of the cluster is old until it has asked the leader."""

    def __init__(self, old: Configuration, new: Configuration, running: int = 0) -> None:
        self.committed_configuration, self._new, self._running = old, new, running
        self._index = 1 if old == new else 2
        self.removed: Future[str] = Future()

    @property
    def committed_configuration_index(self) -> int:
        return self._index if self.committed_configuration == self._new else 1

    def is_connected(self, member: int) -> bool:
        return member == self._running

    async def configuration_barrier(self) -> None:
        self.committed_configuration = self._new

    async def change_membership(self, change: Change) -> None:
        if change.expected_index not in (0, self._index):
            await self.configuration_barrier()
            raise ChangeRefused(ChangeReason.OUTDATED, "the configuration has changed")
        self.committed_configuration = planned(self._new, change, lambda learner: True)


async def join_cluster(ask, urls=URLS, lost=False) -> JoinResponse:
    once = partial(ask_to_join, urls, THREE.peer_urls, "n3", successor=99, lost=lost, ask=ask)
    return await retry_join(once, print, forever=False)


def handler_of(member: Answering) -> JoinHandler:
    return JoinHandler(member, lambda learner: False, lambda: History(7))


def asking(
    successions: JoinHandler,
) -> Callable[[Address, Join], asyncio.Future[JoinResponse | HelloRejected]]:
    async def ask(address: Address, join: Join) -> JoinResponse | HelloRejected:
        return successions.answer(join)

    return ask


async def test_a_voter_without_data_never_gets_its_old_id_from_a_member_that_knows_it_as_a_learner() -> None:
    learner = Configuration(voters=(1, 2), learners=(3,), joining=(3,), members=ALL)
    member = Answering(learner, Configuration(voters=(1, 2, 3), members=ALL))
    successions = handler_of(member)
    returned = await join_cluster(ask=asking(successions))
    assert returned.member_id != 3
    assert member.committed_configuration.voters == (1, 2, 3), "the lost member keeps its seat"
    await successions.close()


async def test_a_member_that_has_closed_refers_a_waiting_server_to_another() -> None:
    added = Configuration(voters=(1, 2), learners=(3,), joining=(3,), members=ALL)
    successions, join = handler_of(Answering(added, added)), Join(1, 1, THREE.peer_urls, "n3")
    assert successions.answer(join).code == RejectionCode.BUSY
    await successions.close()
    assert successions.answer(join).code == RejectionCode.LATER


async def test_a_new_learner_gets_the_id_with_which_it_was_added() -> None:
    added = Configuration(voters=(1, 2), learners=(3,), joining=(3,), members=ALL)
    successions = handler_of(Answering(added, added))
    joined = await join_cluster(ask=asking(successions))
    assert joined.member_id == 3
    await successions.close()


async def test_a_server_with_the_address_of_a_running_member_does_not_wait_until_that_is_restarted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(replacement, "RETRY_SECONDS", 0.1)
    voters = Configuration(voters=(1, 2, 3), members=ALL)
    successions = handler_of(Answering(voters, voters, running=3))
    with pytest.raises(UsageError, match="does another server have the same peer URL"):
        await join_cluster(lost=True, ask=asking(successions))
    await successions.close()


async def test_a_single_refusal_after_a_long_wait_is_not_final(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replacement, "REJECTED_SECONDS", 0.05)
    monkeypatch.setattr(replacement, "_PAUSE_SECONDS", 0.01)
    answers = [HelloRejected("wait", RejectionCode.LATER)] * 20 + [
        HelloRejected("it does not know this server yet")
    ]

    async def ask(address: Address, join: Join) -> JoinResponse | HelloRejected:
        return answers.pop(0) if answers else JoinResponse(7, join.successor, (Member(join.successor, "n3"),))

    assert (await join_cluster(urls=URLS[:1], ask=ask)).cluster_id == 7


def test_a_member_returns_although_another_one_has_its_name() -> None:
    """Servers without `--name` all have the same one, and only the first of them can publish it."""
    members = (Member(1, "default"), Member(2, "n2"), Member(3, "", THREE.peer_urls))
    before = Configuration(voters=(1, 2, 3), members=members)
    added = planned(before, add_replacement(before, members[2], 4, "default"), lambda learner: True)
    step = complete_replacement(added, 4)
    assert step is not None
    assert after_joint(planned(added, step, lambda learner: True)).voters == (1, 2, 4)


async def test_a_voter_keeps_its_slot_if_a_lagging_member_replaces_it_as_a_learner() -> None:
    old = Configuration(voters=(1, 2), learners=(3,), members=ALL)
    member = Answering(old, Configuration(voters=(1, 2, 3), members=ALL))
    assert (await join_cluster(asking(handler_of(member)), lost=True)).member_id == 99
    assert member.committed_configuration.voters == (1, 2, 3)
