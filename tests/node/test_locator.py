"""Whose claim to an ID a running member believes, and when it claims its own."""

import pytest
from msgspec.structs import replace

from oarlock.errors import DataDirError
from oarlock.node.bootstrap import BOOTSTRAP_INDEX
from oarlock.node.locator import Locator
from oarlock.node.node import Node
from oarlock.node.ports import Bootstrap
from oarlock.node.self_adding import Callers
from oarlock.raft import Configuration, Member
from oarlock.raft.membership import MEMBERS_MAX
from oarlock.raft.types import Change
from oarlock.wire.handshake import HelloRejected, History, Presence, RejectionCode
from tests.node.parts import ENVIRONMENT, NOWHERE, Plain, node_in
from tests.polling import until

HOME, PEER = NOWHERE
NEW = "http://127.0.0.1:3"
OWN = Member(1, "m3", (HOME,))


@pytest.fixture
async def node():
    """The leader of a cluster of one."""
    bootstrap = Bootstrap(7, 1, Configuration(voters=(1,), members=(OWN,)))
    settings = node_in(None, bootstrap=bootstrap, callers=Callers.LOCAL, is_local=True)._settings
    node = Node(settings, Plain(), ENVIRONMENT)
    runtime = await node.start()
    await until(lambda: runtime.commit_index > BOOTSTRAP_INDEX)
    yield node
    await node.close()


def locator_of(node, url=HOME, answers=(), **more):
    """Return a locator for the node as if it ran at a URL, among processes that give these answers."""

    async def ask(address, join):
        for each in answers:
            if str(address) in each.member.peer_urls:
                return HelloRejected("", RejectionCode.BUSY, presence=each)
        raise ConnectionRefusedError

    settings, parts = replace(node._settings, peer_urls=(url,), **more), node.instance
    return Locator(settings, replace(ENVIRONMENT, ask=ask), parts.runtime, parts.transport, parts.history)


def peer_of(node, **fields):
    peer = Presence(Member(2, "b", (PEER,)), node.instance.history.current(), expected=3, claims_id=True)
    return replace(peer, **fields)


def believes(locator, caller):
    claims = []
    locator.claim_observers.append(claims.append)
    locator.answer(caller)
    return bool(claims)


async def test_only_the_claim_of_a_trusted_member_of_this_history_is_believed(node):
    assert believes(locator_of(node), peer_of(node))
    for flaw in (
        {"member": Member(2, "b", ("http://remote.invalid:1",))},
        {"member": Member(2, "b", ())},
        {"member": replace(OWN, peer_urls=(PEER,))},
        {"history": History(8)},
        {"history": None},
        {"claims_id": False},
        {"process": node.instance.transport.handshaker.process},
    ):
        assert not believes(locator_of(node), peer_of(node, **flaw)), flaw


async def test_a_moved_member_claims_its_id_only_if_a_peer_answers_and_none_has_it_elsewhere(node):
    for answers, claims in (
        ([peer_of(node)], True),
        ([peer_of(node, connected=(replace(OWN, peer_urls=(NEW,)), Member(5, "", (HOME,))))], True),
        ([peer_of(node, connected=(OWN,))], False),
        ([peer_of(node, history=History(8))], False),
        ([], False),
    ):
        locator = locator_of(node, NEW, answers)
        await locator.prepare(True)
        assert locator.answer(peer_of(node)).presence.claims_id is claims
        assert bool(locator._claimed_urls()) is believes(locator, peer_of(node)) is claims


async def test_a_copy_stops_but_its_original_does_not(node):
    with pytest.raises(DataDirError, match="is a copy"):
        await locator_of(node, NEW, [peer_of(node, member=OWN)]).prepare(True)
    original = locator_of(node, HOME, [peer_of(node, member=replace(OWN, peer_urls=(PEER,)))])
    await original.prepare(True)
    assert not original._claimed_urls()


async def test_a_member_that_is_stopping_halted_or_removed_says_so(node):
    def answer(**settings):
        return locator_of(node, **settings).answer(peer_of(node)).presence

    assert answer().may_vote
    assert not answer(max_voters=0).may_vote
    assert not answer().may_stay
    node.runtime.departure.is_near = True
    assert answer().may_stay
    node.runtime.departure.has_begun = True
    assert not answer().may_stay
    assert not answer().may_vote
    node.runtime.departure.is_near = False
    node.runtime.halt(DataDirError("it is broken"))
    assert not answer().may_vote
    node.runtime.removed.set_result("")
    assert not answer().claims_id
    assert not answer().has_leader


async def test_only_a_leader_with_a_longer_log_tells_a_caller_that_its_name_has_passed_on(node, monkeypatch):
    def is_told(**fields):
        caller = replace(peer_of(node, member=Member(2, OWN.name, (PEER,)), last_index=1), **fields)
        return locator_of(node).answer(caller).presence.replaces_caller

    assert is_told()
    assert not any(is_told(last_index=each) for each in (None, 0, 99))
    assert not is_told(has_leader=True)
    assert not is_told(expected=0)
    monkeypatch.setattr(node.runtime, "leads", lambda term: False)
    assert not is_told()


async def test_a_claimed_address_is_dialed_only_for_a_while_and_never_for_a_connected_peer(node, monkeypatch):
    await node.runtime.change_membership(Change(add=(Member(2, "b", (NEW,)),), learners=True))
    locator, connected = locator_of(node), [2]
    monkeypatch.setattr(node.runtime, "is_connected", connected.__contains__)
    locator.answer(peer_of(node))
    assert not locator._hints
    connected.clear()
    locator.answer(peer_of(node))
    assert locator._hints
    monkeypatch.setattr("oarlock.node.locator._HINT_SECONDS", -1.0)
    for connected[:] in ([2], []):
        locator._use_hints()
        assert [*locator._hints] == connected


async def test_only_a_member_that_may_be_behind_dials_strangers_and_never_a_removed_one(node):
    await node.runtime.change_membership(Change(add=(Member(2, "b", (PEER,)),), learners=True))
    await node.runtime.change_membership(Change(remove=(2,)))
    settled, moved = locator_of(node), locator_of(node, NEW, [peer_of(node)])
    await moved.prepare(True)
    for locator in (settled, moved):
        for number in range(2, MEMBERS_MAX + 9):
            locator.answer(peer_of(node, member=Member(number, "x", (PEER,))))
    assert not settled._hints
    assert [*moved._hints] == [*range(3, MEMBERS_MAX + 3)]
