"""What a member without data makes of the processes that it finds."""

import asyncio

import pytest
from msgspec.structs import replace

from oarlock.node import lobby
from oarlock.node.discovery import Survey, bootstrap_has_failed, decide, decide_as_initial
from oarlock.node.survey import is_valid
from oarlock.raft import Member
from oarlock.transport import joining
from oarlock.wire.handshake import History, JoinResponse, Landmark, Presence
from tests.node.parts import ENVIRONMENT, node_in

A, B, C = (Presence(Member(n, name, (f"http://{name}:1",)), expected=2) for n, name in enumerate("abc", 1))


def survey_of(*found, unrecognized=()):
    return Survey({each.member.peer_urls[0]: each for each in found}, {}, unrecognized)


@pytest.mark.parametrize(
    ("found", "waits_for"),
    [
        ([A], "1 more of 2 members"),
        ([A, replace(B, may_vote=False)], "1 more of 2 members"),
        ([B, C], "`join` to list this member"),
        ([A, replace(B, expected=3)], "b to get the same bootstrap_expect"),
        ([A, replace(B, token="staging")], "cluster_token"),
        ([A, replace(B, member=replace(B.member, name="a"))], "a name and a peer URL of its own"),
        ([A, B, C], "a, b and c to find the same members"),
    ],
)
def test_an_empty_member_says_what_it_waits_for(found, waits_for):
    assert waits_for in decide(A, survey_of(*found)).waits_for


def test_an_unrecognized_answer_counts_as_having_data():
    assert decide(A, survey_of(A, B, unrecognized=("http://c:1",))).join == ("http://c:1",)


def test_an_initial_member_bootstraps_with_its_fellows_only_until_they_have_committed():
    initial, blank, used = (A.member, B.member), History(7), History(7, landmarks=(Landmark(2, 2),))
    assert decide_as_initial(7, initial, survey_of(A, replace(B, history=blank))).initial_voters == initial
    assert decide_as_initial(7, initial, survey_of(A, replace(B, history=used))).join
    assert decide_as_initial(7, initial, survey_of(A, replace(C, history=blank))).join


@pytest.mark.parametrize("urls", [(), ("nonsense",), ("http://a:1\n",), ("http://a:1", "http://b:1")])
def test_a_presence_without_one_plain_url_is_invalid(urls):
    assert not is_valid(Presence(Member(1, "a", urls)))
    assert not is_valid(replace(A, connected=(Member(2, "", urls),)))


async def test_a_silent_address_counts_for_a_while_after_dns_has_dropped_it(monkeypatch):
    answers = [["own", "other"]]

    async def resolve(urls, environment):
        return answers.pop() if answers else ["own"], {}

    async def survey(urls, own, environment):
        return Survey({"own": own}, {"other": "no answer"} if "other" in urls else {})

    monkeypatch.setattr(lobby, "resolve", resolve)
    monkeypatch.setattr(lobby, "survey", survey)
    member = lobby.Lobby(node_in(None, bootstrap_expect=1)._settings, ENVIRONMENT, 1)
    assert {(await member.look()).waits_for for _ in range(4)} == {"other (no answer)"}
    monkeypatch.setattr(lobby, "REMEMBER_SECONDS", -1.0)
    assert [await member.look() for _ in range(3)][-1].initial_voters


async def test_a_host_that_drops_packets_does_not_hide_the_next_one(monkeypatch):
    monkeypatch.setattr(joining, "_HEAD_START_SECONDS", 0.01)
    response = JoinResponse(7, 3, (C.member,))

    async def ask(address, join):
        return response if address.host == "b" else await asyncio.Event().wait()

    asking = joining.ask_to_join(["http://a:1", "http://b:1"], ["http://c:1"], "c", timeout=600, ask=ask)
    assert await asyncio.wait_for(asking, 60) == response


def test_only_the_first_member_founds_and_only_if_no_address_is_silent():
    agreed = decide(A, survey_of(A, B)).agreed
    survey = survey_of(replace(A, agreed=agreed), replace(B, agreed=agreed))
    assert decide(A, survey).initial_voters == (A.member, B.member)
    assert not decide(B, survey).initial_voters
    assert not decide(A, survey._replace(silent={"c": ""})).initial_voters


def test_an_agreement_on_other_members_does_not_count():
    own, other = decide(A, survey_of(A, B)).agreed, decide(B, survey_of(B, C)).agreed
    assert not decide(A, survey_of(replace(A, agreed=own), replace(B, agreed=other))).initial_voters


def test_a_member_joins_the_only_cluster_that_has_a_leader():
    one, other = replace(B, history=History(7), has_leader=True), replace(C, history=History(8))
    assert decide(A, survey_of(A, one, other)).join == B.member.peer_urls
    assert "an operator" in decide(A, survey_of(A, one, replace(other, has_leader=True))).waits_for


def test_an_initial_member_has_no_fellow_in_another_cluster():
    assert decide_as_initial(7, (A.member, B.member), survey_of(A, replace(B, history=History(8)))).join


FOUNDER = replace(A, history=History(1), last_index=1)
JOINED = replace(B, history=History(1), last_index=0)


def test_a_founding_fails_without_its_founder_or_a_majority_of_its_voters():
    assert bootstrap_has_failed(A, (1, 8, 9), survey_of(FOUNDER, B))
    assert not bootstrap_has_failed(A, (1, 2, 9), survey_of(FOUNDER, B))
    assert bootstrap_has_failed(B, (), survey_of(JOINED, C))
    assert not bootstrap_has_failed(B, (), survey_of(JOINED, FOUNDER))


@pytest.mark.parametrize(
    "survey",
    [
        survey_of(FOUNDER, B)._replace(silent={"c": ""}),
        survey_of(FOUNDER, B, unrecognized=("c",)),
        survey_of(FOUNDER, replace(JOINED, last_index=2)),
        survey_of(FOUNDER, replace(JOINED, last_index=None)),
        survey_of(FOUNDER, replace(JOINED, history=History(1, id=5))),
        survey_of(FOUNDER),
        survey_of(B, C),
    ],
)
def test_a_founder_keeps_its_id_while_anybody_may_have_entries(survey):
    assert not bootstrap_has_failed(A, (1, 8, 9), survey)
