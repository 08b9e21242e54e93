"""The table that decides a member's start, and how a member follows its plan."""

import asyncio
import re
from pathlib import Path

import pytest

from oarlock.errors import DataLost
from oarlock.node import rules
from oarlock.node.history import HistoryTracker
from oarlock.node.ports import Bootstrap, ReopenRequired
from oarlock.node.rules import Action, Facts, LossCause, Plan
from oarlock.node.vetting import Vetting
from oarlock.raft import Configuration, Member
from oarlock.storage import Incarnations
from oarlock.transport.status import PeerStatus
from oarlock.wire.handshake import Hello, HelloAccepted, HelloRejected, History, Origin, RejectionCode
from tests.node.parts import NOWHERE, Unconcerned, make_transport, node_in

MANUAL = Path(__file__).parents[2] / "docs/internals/life-cycle.md"
HISTORY = History(7, origin=Origin.BOOTSTRAP)
STRICT = Plan(Action.BOOTSTRAP, in_memory=True, needs_all=True)
PLANS = {
    Facts(LossCause.STALE, knows_peers=False): Plan(Action.REFUSE),
    Facts(LossCause.STALE, can_reopen=False): Plan(Action.REFUSE),
    Facts(LossCause.EMPTY, auto_replace=False, has_disk=False): Plan(Action.REFUSE),
    Facts(LossCause.EMPTY, auto_replace=False): Plan(Action.AWAIT_OPERATOR),
    Facts(LossCause.MIXED): Plan(Action.AWAIT_OPERATOR),
    Facts(LossCause.ORDERED, auto_replace=False): Plan(Action.REJOIN),
    Facts(LossCause.STALE, has_identity=True): Plan(Action.REJOIN),
    Facts(has_identity=True, initial_members=1, add_self=True): Plan(Action.RESUME, 2.0),
    Facts(has_identity=True, initial_members=3): Plan(Action.RESUME),
    Facts(may_found=True): Plan(Action.DISCOVER),
    Facts(may_found=True, initial_members=1): Plan(Action.DISCOVER),
    Facts(may_found=True, has_identity=True): Plan(Action.RESUME),
    Facts(add_self=True): Plan(Action.JOIN),
    Facts(initial_members=1, add_self=True): Plan(Action.BOOTSTRAP, 2.0),
    Facts(initial_members=1): Plan(Action.BOOTSTRAP, 2.0),
    Facts(initial_members=1, has_identity=True): Plan(Action.RESUME, 2.0),
    Facts(initial_members=1, is_local=True): Plan(Action.BOOTSTRAP),
    Facts(initial_members=3): Plan(Action.BOOTSTRAP),
    Facts(initial_members=1, has_disk=False, is_local=True): Plan(Action.BOOTSTRAP, in_memory=True),
    Facts(initial_members=1, has_disk=False): STRICT._replace(claim_seconds=2.0),
    Facts(initial_members=3, has_disk=False, is_local=True, add_self=True): STRICT._replace(
        claim_seconds=2.0
    ),
    Facts(initial_members=3, has_disk=False): STRICT,
}


def test_each_situation_has_its_plan():
    assert {facts: rules.start(facts) for facts in PLANS} == PLANS


@pytest.mark.parametrize("deleted", rules.START, ids=lambda row: row.text)
def test_a_situation_gets_another_plan_without_the_row(monkeypatch, deleted):
    rest = [row for row in rules.START if row is not deleted]
    monkeypatch.setattr(rules, "START", [*rest, rules.Row("", lambda facts: True, None)])
    assert {facts: rules.start(facts) for facts in PLANS} != PLANS


def in_words(plan):
    text = plan.action.value
    if plan.action is Action.BOOTSTRAP:
        text += f" once {'all' if plan.needs_all else 'enough'} initial members confirm"
    if plan.in_memory and not plan.needs_all:
        text += ", and all reachable ones have replied"
    if plan.claim_seconds:
        text += f"; while it has no data, first wait {plan.claim_seconds:g} s to be claimed"
    return text


def test_the_manual_has_the_table(rewrite):
    header = "| the member | plan |\n|---|---|\n"
    table = header + "".join(f"| {row.text} | {in_words(row.plan)} |\n" for row in rules.START)
    if rewrite:
        MANUAL.write_text(re.sub(re.escape(header) + r"(\|.*\n)*", table, MANUAL.read_text()))
    assert table + "\n" in MANUAL.read_text()


async def beginning(facts):
    """Return the vetting of an empty initial member whose peers have yet to reply, and its task."""
    voters = tuple(range(1, facts.initial_members + 1))
    transport = await make_transport(7, 1, None)
    transport.peer_status = lambda: dict.fromkeys(voters[1:], PeerStatus(False, NOWHERE[0], "", 0, 0))
    record, history = Incarnations(None, voters[1:]), HistoryTracker(1, HISTORY, transport.disconnect)
    vetting = Vetting(record, transport, history, Unconcerned(), patience=60, plan=rules.start(facts))
    begin = vetting.begin(
        lambda: Configuration(voters=voters), position=lambda: (1, 1), take_part=lambda: None, fail=print
    )
    task = asyncio.create_task(begin)
    await asyncio.sleep(0)
    return vetting, task


async def test_a_member_without_a_disk_waits_for_the_last_reply_although_enough_have_confirmed():
    vetting, task = await beginning(Facts(initial_members=5, has_disk=False, is_local=True))
    for peer in (2, 3, 4):
        vetting.review(peer, HelloAccepted(1, bound=True, history=HISTORY))
    await asyncio.sleep(0)
    assert not vetting.admitted
    vetting.review(5, HelloRejected("", RejectionCode.REMOVED, replaced=True, history=HISTORY))
    with pytest.raises(DataLost):
        await task


async def test_a_sole_member_without_a_disk_waits_to_be_claimed():
    vetting, task = await beginning(Facts(initial_members=1, has_disk=False))
    assert not vetting.admitted
    vetting.answer(
        Hello(1, 1, 7, 9, 1, NOWHERE[:1], history=HISTORY, process=5, overtaking=True), HelloAccepted(1)
    )
    with pytest.raises(DataLost):
        await task


async def test_a_member_without_a_disk_keeps_its_incarnation_between_attempts():
    members = tuple(Member(number, f"m{number}") for number in (1, 2))
    node = node_in(None, join=(), bootstrap=Bootstrap(7, 1, Configuration(voters=(1, 2), members=members)))
    await node.start()
    try:
        first = node.instance.transport.handshaker.incarnation
        await node.recover(ReopenRequired("another attempt"))
        assert node.instance.transport.handshaker.incarnation == first != 0
    finally:
        await node.close()
