"""The list of members that the transport gets when the configuration changes."""

import asyncio
from collections.abc import Iterable
from typing import Any, cast

import pytest

from oarlock.errors import UsageError
from oarlock.raft import Configuration, Member, Raft
from oarlock.runtime.addresses import PeerAddresses
from oarlock.runtime.out_of_band import out_of_band_group
from oarlock.runtime.ports import Transport
from oarlock.runtime.replacement import add_replacement

TIMEOUT = 0.5
GROUP = 7


def member(id_: int, *urls: str) -> Member:
    return Member(id_, f"m{id_}", urls or (f"http://h{id_}:1",))


def configuration(*ids: int, **fields: Any) -> Configuration:
    return Configuration(ids, **{"members": tuple(map(member, ids)), **fields})


class World:
    """A core with two configurations, and a transport that records its calls."""

    class config:
        election_timeout = TIMEOUT

    id = 1

    def __init__(self, now: Configuration, peers: Iterable[Member] = ()) -> None:
        self.configuration = self.committed_configuration = now
        self.told: dict[int, tuple[str, ...]] = {}
        self.removed: list[int] = []
        self.calls = 0
        self.addresses = PeerAddresses(cast(Raft, self), cast(Transport, self), GROUP, tuple(peers))

    def set_members(self, group: int, members: Iterable[Member]) -> None:
        members = list(members)
        for member in members:
            if any("bad" in url for url in member.peer_urls):
                raise UsageError(f"peer URL {member.peer_urls[0]!r}")
        if group != GROUP:
            assert group == out_of_band_group(GROUP)
            assert self.told == {member.id: member.peer_urls for member in members if member.id != self.id}
            return
        self.calls += 1
        self.told = {member.id: member.peer_urls for member in members if member.id != self.id}

    def set_removed(self, group: int, removed: Iterable[int]) -> None:
        self.removed = list(removed)


async def test_the_transport_gets_the_addresses_in_the_log_only_once() -> None:
    world = World(configuration(1, 2, 3))
    world.addresses.update()
    world.addresses.update()
    assert world.told == {2: ("http://h2:1",), 3: ("http://h3:1",)}
    assert world.calls == 1


async def test_addresses_given_at_the_start_are_tried_in_addition_to_those_in_the_log() -> None:
    given = (member(2, "http://moved:2", "http://h2:1"), member(1), member(9))
    world = World(configuration(1, 2, 3), given)
    world.addresses.update()
    assert world.told == {2: ("http://h2:1", "http://moved:2"), 3: ("http://h3:1",)}


async def test_a_moved_member_uses_only_the_given_addresses_until_its_move_is_committed() -> None:
    world = World(configuration(1, 2, 3), (moved := member(1, "http://moved:1"), member(2, "http://moved:2")))
    world.configuration = configuration(1, 2, 3, members=(moved, member(2), member(3)))
    world.addresses.update()
    assert world.told == {2: ("http://moved:2",), 3: ()}
    world.committed_configuration = world.configuration
    world.addresses.update()
    assert world.told[3] == ("http://h3:1",)


@pytest.mark.parametrize(
    ("found_at", "has_replacement", "dialed_at"),
    [
        (["http://new:1"], True, ("http://new:1",)),
        (["http://new:1"], False, ()),
        (["http://elsewhere:1"], True, ()),
        ([], True, ()),
    ],
)
async def test_a_lost_voter_is_only_dialed_if_it_was_found_at_the_address_of_its_replacement(
    found_at: list[str], has_replacement: bool, dialed_at: tuple[str, ...]
) -> None:
    change = add_replacement(configuration(1, 2, 3), member(3, "http://new:1"), successor=4)
    learners = change.add if has_replacement else ()
    members = (member(1), member(2), *change.update, *learners)
    world = World(configuration(1, 2, 3, learners=tuple(each.id for each in learners), members=members))
    world.addresses.locate([member(3, url) for url in found_at])
    world.addresses.update()
    assert world.told[3] == dialed_at


async def test_without_a_log_only_the_given_addresses_are_used() -> None:
    world = World(Configuration(), (member(2), member(9)))
    world.addresses.update()
    assert sorted(world.told) == [2, 9]
    world.configuration = configuration(1, 2, 3)
    world.addresses.update()
    assert sorted(world.told) == [2, 3, 9]
    await asyncio.sleep(3 * TIMEOUT)
    assert sorted(world.told) == [2, 3]


async def test_a_member_that_knows_nobody_yet_can_answer_a_leader() -> None:
    world = World(Configuration())
    world.addresses.update()
    assert world.calls == 1, "without a list, the transport drops every message of the group"


async def test_old_and_new_members_stay_connected_until_a_little_after_the_change_is_committed() -> None:
    world = World(configuration(1, 2, 3))
    world.addresses.update()
    world.configuration = configuration(1, 2, 4)
    world.addresses.update()
    await asyncio.sleep(10 * TIMEOUT)
    assert sorted(world.told) == [2, 3, 4]
    world.committed_configuration = configuration(1, 2, 4, removed=(3,))
    world.addresses.update()
    assert world.removed == [3]
    assert sorted(world.told) == [2, 3, 4], "it has to be told"
    await asyncio.sleep(3 * TIMEOUT)
    assert sorted(world.told) == [2, 4]


async def test_a_lost_voter_is_dropped_as_soon_as_its_removal_is_committed() -> None:
    change = add_replacement(configuration(1, 2, 3), member(3), successor=4)
    members = (member(1), member(2), *change.update, *change.add)
    world = World(configuration(1, 2, 3, learners=(4,), members=members))
    world.addresses.update()
    world.configuration = configuration(1, 2, 4, removed=(3,))
    world.addresses.update()
    assert sorted(world.told) == [2, 3, 4]
    world.committed_configuration = world.configuration
    world.addresses.update()
    assert sorted(world.told) == [2, 4]


async def test_a_member_that_is_added_again_soon_stays_connected() -> None:
    world = World(configuration(1, 2, 3))
    world.addresses.update()
    world.configuration = world.committed_configuration = configuration(1, 2)
    world.addresses.update()
    world.configuration = configuration(1, 2, 3)
    world.addresses.update()
    await asyncio.sleep(10 * TIMEOUT)
    assert sorted(world.told) == [2, 3]


async def test_an_unusable_address_does_not_affect_other_members(caplog: pytest.LogCaptureFixture) -> None:
    world = World(configuration(1, 2, 3, members=(member(1), member(2, "bad"), member(3))))
    world.addresses.update()
    assert sorted(world.told) == [3]
    assert "member m2 cannot be reached from here: peer URL 'bad'" in caplog.text


async def test_nothing_is_passed_on_after_close() -> None:
    world = World(configuration(1, 2, 3))
    world.addresses.update()
    world.configuration = world.committed_configuration = configuration(1, 2)
    world.addresses.update()
    world.addresses.close()
    await asyncio.sleep(10 * TIMEOUT)
    assert sorted(world.told) == [2, 3]
