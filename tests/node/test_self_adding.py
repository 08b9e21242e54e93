"""Which members may add themselves."""

import pytest
from msgspec.structs import replace

from oarlock.node.replacement import JoinHandler
from oarlock.node.self_adding import Callers, newcomer_id, refusal
from oarlock.raft import Configuration, Member
from oarlock.raft.membership import MEMBERS_MAX
from oarlock.wire.handshake import History, Join
from tests.node.test_replacement import Answering

LOCAL, REMOTE = "http://127.0.0.1:1", "http://b:1"
JOIN = Join(1, 1, ("http://localhost:2",), "new", newcomer=newcomer_id(7))


def cluster_at(*urls: str) -> Configuration:
    members = tuple(Member(number, f"n{number}", (url,)) for number, url in enumerate(urls, start=1))
    return Configuration(voters=tuple(member.id for member in members), members=members)


@pytest.mark.parametrize(
    ("listen", "authenticated", "member", "newcomer", "allowed"),
    [
        ("127.0.0.1", False, LOCAL, "http://[::1]:2", True),
        ("127.0.0.1", False, LOCAL, "http://c:2", False),
        ("127.0.0.1", False, REMOTE, "http://127.0.0.1:2", False),
        ("0.0.0.0", False, LOCAL, "http://127.0.0.1:2", False),
        ("0.0.0.0", True, REMOTE, "http://c:2", True),
    ],
)
def test_a_newcomer_is_authenticated_or_everything_is_on_loopback(
    listen: str, authenticated: bool, member: str, newcomer: str, allowed: bool
) -> None:
    callers = Callers.of(listen, authenticated=authenticated)
    reason = refusal(cluster_at(member), replace(JOIN, peer_urls=(newcomer,)), callers)
    assert reason == "" if allowed else "authenticates it" in reason


@pytest.mark.parametrize("fields", [{"name": ""}, {"peer_urls": ()}, {"newcomer": 7}])
def test_an_incomplete_request_is_refused(fields: dict) -> None:
    assert "needs a name" in refusal(cluster_at(LOCAL), replace(JOIN, **fields), Callers.LOCAL)


def test_a_newcomer_that_was_removed_before_it_got_its_reply_is_told_so() -> None:
    cluster = replace(cluster_at(LOCAL), removed=(JOIN.newcomer,))
    assert "removed while it joined" in refusal(cluster, JOIN, Callers.LOCAL)


def test_a_full_cluster_says_so() -> None:
    full = cluster_at(*(f"http://n{number}:1" for number in range(MEMBERS_MAX)))
    assert "at most 64 members" in refusal(full, JOIN, Callers.AUTHENTICATED)


async def test_a_removed_member_that_has_had_data_is_not_added_again() -> None:
    cluster = cluster_at(LOCAL)
    joins = JoinHandler(Answering(cluster, cluster), lambda _: False, lambda: History(7), Callers.LOCAL)
    assert "add it first" in joins.answer(replace(JOIN, successor=8, lost=True)).reason
    assert "is being added" in joins.answer(JOIN).reason
    await joins.close()
