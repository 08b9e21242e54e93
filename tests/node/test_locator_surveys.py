"""Whom a running member asks, which answers count, and what it says about itself."""

import asyncio
import socket
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from oarlock.node.locator import Locator
from oarlock.node.rules import HistoryRelation
from oarlock.node.self_adding import Callers
from oarlock.node.suspect_data import SuspectDataError
from oarlock.runtime.settings import MemberAttributes
from oarlock.transport.status import PeerStatus
from oarlock.wire.handshake import HelloRejected, History, RejectionCode
from tests.node.parts import ENVIRONMENT, node_in
from tests.node.scripted import Scripted, now, on_virtual_time, presence

OURS = History(7)
LEARNER = {"voters": (2, 3, 4), "learners": (1,)}


def urls(number):
    return presence(number).member.peer_urls


def peer(number, **fields):
    return presence(number, history=OURS, claims_id=True, **fields)


async def look_up(host, port):
    return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (host, port))]


class Surveyor(Scripted):
    """Member 1 with a real locator. In its log, each member's port is its ID, and `join` has port 2.

    Attributes:
        answers, delays: what the process at each port says, and after how many seconds.
        asked: the ports that have got a question.
        dialed: the members that the locator has found.
    """

    def __init__(self, settings=(), **state):
        self.leader_id, self.is_cut_off, self.is_faulty, self.moved = 2, False, False, False
        super().__init__(**state)
        self.answers = {each: peer(each) for each in self.others}
        self.delays, self.asked, self.dialed, self.configuration_observers = {}, [], [], []
        self.addresses = self
        self.log, self.handshaker = SimpleNamespace(last_index=9), SimpleNamespace(process=1)
        self.locator = Locator(
            replace(node_in(None, callers=Callers.LOCAL)._settings, **dict(settings)),
            replace(ENVIRONMENT, ask=self._ask, look_up=look_up),
            runtime=self,
            transport=self,
            history=SimpleNamespace(current=lambda: OURS, meet=self._relation),
        )

    def says(self):
        return self.locator.answer(peer(3)).presence

    def locate(self, members):
        self.dialed = members

    def peer_status(self):
        return {
            number: PeerStatus(status.connected, *urls(number), "", 0, 0, has_exited=status.has_exited)
            for number, status in super().peer_status().items()
        }

    def _relation(self, member, history, learn):
        return HistoryRelation.SAME if history == OURS else None

    async def _ask(self, address, join):
        self.asked.append(address.port)
        answer = self.answers.get(address.port)
        await asyncio.sleep(self.delays.get(address.port, 0))
        if answer is None:
            raise ConnectionRefusedError
        return HelloRejected("", RejectionCode.BUSY, presence=answer)


@pytest.mark.parametrize(
    ("state", "caller", "is_on_offer"),
    [
        (LEARNER, peer(2), True),
        (LEARNER, peer(3, is_stopping=True), True),
        (LEARNER, peer(3), False),
        ({**LEARNER, "is_faulty": True}, peer(2), False),
        ({}, peer(2), False),
    ],
)
@on_virtual_time
async def test_a_willing_learner_expects_a_vote_from_a_leader_or_a_stopping_peer(state, caller, is_on_offer):
    member = Surveyor(**state)
    member.locator.answer(caller)
    assert (member.departure.offered_until > now()) is is_on_offer


@on_virtual_time
async def test_only_answers_from_this_history_count_and_an_exited_member_is_not_awaited():
    member = Surveyor(learners=(4, 5, 6, 7), silent=(5,), exited=(6,))
    member.answers |= {3: presence(3, history=History(8)), 4: None}
    assert await member.locator.ask_members([]) == ([], [])
    assert await member.locator.ask_members([2, 3, 4, 5, 6]) == ([peer(2)], [4, 5])
    assert member.asked == [2, 3, 4]


@pytest.mark.parametrize(("pause", "asked", "found"), [(0.7, [2], [peer(2)]), (5, [2], []), (0.7, [], [])])
@on_virtual_time
async def test_a_late_answer_counts_only_while_it_is_recent_and_wanted(pause, asked, found):
    member = Surveyor()
    member.delays[2] = 1.5
    assert await member.locator.ask_members([2]) == ([], [2])
    await asyncio.sleep(pause)
    assert (await member.locator.ask_members(asked))[0] == found


@pytest.mark.parametrize(
    ("state", "asked"),
    [
        ({}, []),
        ({"silent": (3,)}, [8]),
        ({"voters": (1,)}, [2, 8]),
        ({"settings": {"bootstrap_expect": 3}}, [8]),
        ({"leader_id": 0}, [2, 8, 3]),
        ({"is_cut_off": True}, [2, 8, 3]),
        ({"voters": (2, 3)}, [2, 8, 3]),
        ({"settings": {"peer_urls": urls(8)}}, [2, 3, 1]),
    ],
    ids=str,
)
@on_virtual_time
async def test_a_member_asks_more_addresses_the_less_sure_it_is_of_its_cluster(state, asked):
    settings = {"join": urls(2) + urls(8), **state.get("settings", {})}
    member = Surveyor(**{**state, "settings": settings})
    member.answers[2] = peer(2, connected=(peer(3).member,))
    await member.locator.prepare(True)
    assert member.asked == asked


@on_virtual_time
async def test_a_moved_member_does_not_start_if_its_name_has_passed_on():
    member = Surveyor({"peer_urls": urls(8)}, moved=True)
    member.answers[2] = peer(2, replaces_caller=True)
    with pytest.raises(SuspectDataError, match="its name has passed"):
        await member.locator.prepare(False)


@on_virtual_time
async def test_a_copy_does_not_rejoin_through_another_member_at_its_former_address():
    member = Surveyor({"peer_urls": urls(8)}, moved=True)
    member.answers = {1: peer(3)}
    await member.locator.prepare(False)
    assert not member.says().claims_id


@pytest.mark.parametrize(("state", "caller"), [({"moved": True}, 3), ({"leader_id": 0}, 7)])
@on_virtual_time
async def test_a_member_that_has_moved_or_has_no_leader_dials_its_caller(state, caller):
    member = Surveyor(silent=(3,), **state)
    member.locator.answer(peer(caller))
    assert member.dialed == [peer(caller).member]


@pytest.mark.parametrize("end", ["failed", "removed"])
@on_virtual_time
async def test_a_member_that_has_ended_has_no_leader_and_asks_nobody(end):
    member = Surveyor()
    member.own_entry = SimpleNamespace(wake=lambda: None)
    getattr(member, end).set_result("")
    assert not member.says().has_leader
    await asyncio.wait_for(member.locator.run(), 5)
    assert not member.asked


@on_virtual_time
async def test_a_member_names_the_last_removal_that_it_has_committed():
    member = Surveyor()
    member.committed_configuration = replace(member.configuration, removed=(8, 7))
    assert member.says().last_removed == 7


@pytest.mark.parametrize("settings", [{}, {"client_urls": urls(9), "priority": 2}])
@on_virtual_time
async def test_a_member_returns_with_the_attributes_in_its_settings_or_else_in_its_log(settings):
    member, logged = Surveyor({"own": MemberAttributes(**settings)}), {"client_urls": urls(8), "priority": 5}
    entry, *others = member.configuration.members
    member.configuration = replace(member.configuration, members=(replace(entry, **logged), *others))
    assert member.says().member == replace(member.locator.own.member, **logged | settings)
