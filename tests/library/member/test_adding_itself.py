"""Members that add themselves and that leave, over real sockets and real disks."""

import asyncio
import shutil
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

import oarlock
import oarlock.sync
from oarlock.errors import ChangeReason
from oarlock.node.instance import MemberInstance
from oarlock.storage import files
from oarlock.tls.authority import Authority
from tests.library.fleet import Counter, Fleet, fleet_in
from tests.polling import PATIENCE, until, until_started

pytestmark = pytest.mark.slow

SECRET = "8f1c64d0b7a25e93c4d81f6a0b3e7925d1c8a4f60e9b2735c6d1a8f40b7e3925"


@pytest.fixture
async def fleet(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Fleet]:
    for name in ("write_through", "fdatasync"):  # the disk may be busy for longer than an election timeout
        monkeypatch.setattr(files.RealFile, name, getattr(files.UnsyncedFile, name))
    monkeypatch.setattr(files.RealFiles, "sync_dir", files.UnsyncedFiles.sync_dir)
    async with fleet_in(tmp_path) as fleet:
        yield fleet


@pytest.mark.lengthy
async def test_ten_that_start_at_once_get_in_and_a_learner_takes_the_place_of_a_leader_that_leaves(
    fleet: Fleet,
) -> None:
    await fleet.start("abcdefghijk", election_timeout=2.0)
    await fleet["k"].submit(Counter.add, 5)
    await until_started(fleet.running.values())
    assert (len(fleet["a"].members), len(fleet.voters("a"))) == (11, 5)
    leader = (await fleet.leader()).name
    await fleet[leader].leave()
    assert fleet[leader].removed.done()
    await fleet[leader].leave()
    await fleet.stop(leader)
    *_, writer, observer = fleet.running  # After an election, any voter may have been the leader.
    await until(lambda: (len(fleet[observer].members), len(fleet.voters(observer))) == (10, 5))
    assert await fleet[writer].submit(Counter.add, 1) == 6


async def test_the_same_arguments_serve_after_a_restart_and_after_the_loss_of_the_data(fleet: Fleet) -> None:
    await fleet.start("abc")
    await fleet.until_voters("abc")
    await fleet["a"].submit(Counter.add, 5)
    first = fleet.id_of("b")
    await fleet.stop("b")
    await fleet.start("b")
    assert fleet.id_of("b") == first
    await fleet.stop("b")
    shutil.rmtree(fleet.directory / "b")
    await fleet.start("b")
    await fleet.until_voters("abc")
    assert fleet.id_of("b") != first
    assert await fleet["b"].query(Counter.read) == 5


@pytest.mark.sampled(1)
@pytest.mark.parametrize("options", [{"add_self": True}, {"secret": SECRET}], ids=["add_self", "secret"])
async def test_a_first_member_that_has_lost_its_data_starts_no_second_cluster(fleet: Fleet, options) -> None:
    await fleet.start("abc", **options)
    await fleet.until_voters("abc")
    await fleet["a"].submit(Counter.add, 5)
    await fleet.stop("a")
    shutil.rmtree(fleet.directory / "a")
    await fleet.start("ad", **options)
    assert await fleet["a"].submit(Counter.add, 1) == 6
    assert await fleet["d"].query(Counter.read) == 6


async def test_a_member_that_has_left_sends_newcomers_to_the_others(fleet: Fleet) -> None:
    await fleet.start("ab")
    await fleet.until_voters("ab")
    await fleet["a"].leave()
    with pytest.raises(oarlock.UsageError, match="no longer in the cluster"):
        await asyncio.wait_for(fleet.start("c"), PATIENCE)
    await fleet.start("c", join=[fleet.url("a"), fleet.url("b")])


@pytest.mark.parametrize("step", ["_open_directory", "_open_storage"])
async def test_a_member_that_has_died_while_it_joined_gets_in_at_its_next_start(
    fleet: Fleet, step: str
) -> None:
    def die(*arguments: object) -> None:
        raise InterruptedError

    await fleet.start("a")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(MemberInstance, step, die)
        with pytest.raises(InterruptedError):
            await fleet.start("b")
    assert (len(fleet["a"].members), fleet.voters("a")) == (2, "a")
    await fleet.start("b")
    await fleet.until_voters("ab")
    assert len(fleet["a"].members) == 2


async def test_read_only_and_demoted_members_stay_learners(fleet: Fleet) -> None:
    await fleet.start("ab")
    await fleet.until_voters("ab")
    await fleet["a"].change_members(demote="b")
    await fleet["a"].add_member("c", fleet.url("c"), learner=True)
    await fleet.start("c")
    await fleet.start("d", max_voters=0)
    await fleet.stop("bc")
    shutil.rmtree(fleet.directory / "c")
    await fleet.start("bce")
    await until_started(fleet.running.values())
    assert fleet.voters("e") == "ae"


async def test_a_learner_that_has_lost_its_data_still_takes_a_free_place(fleet: Fleet) -> None:
    await fleet.start("ab", add_self=True, max_voters=2)
    await fleet.until_voters("ab")
    await fleet.start("c", max_voters=2)
    await fleet.stop("c")
    shutil.rmtree(fleet.directory / "c")
    await fleet.start("c", max_voters=2)
    assert fleet.voters("c") == "ab"
    await fleet["b"].leave()
    await fleet.stop("b")
    await fleet.until_voters("ac")


async def test_a_removed_member_stays_out_until_its_data_is_deleted(fleet: Fleet) -> None:
    await fleet.start("abc")
    await fleet.until_voters("abc")
    await fleet.stop("c")
    await fleet["a"].remove("c")
    async with fleet.make("c") as removed:
        await asyncio.wait_for(removed.removed, PATIENCE)
    assert len(fleet["a"].members) == 2
    shutil.rmtree(fleet.directory / "c")
    await fleet.start("c")
    await fleet.until_voters("abc")


async def test_a_name_or_an_address_in_use_is_refused_and_so_is_a_member_that_does_not_ask(
    fleet: Fleet,
) -> None:
    await fleet.start("ab")
    await fleet.stop("b")
    before = fleet["a"].members
    with pytest.raises(oarlock.UsageError, match=f"the name 'b' is in use at {fleet.url('b')}"):
        await fleet.start("c", name="b")
    with pytest.raises(oarlock.UsageError, match="the peer URL is in use by member b"):
        await fleet.start("c", peer_url=fleet.url("b"))
    with pytest.raises(oarlock.UsageError, match="add it first"):
        await fleet.start("c", add_self=False)
    assert [each.id for each in fleet["a"].members] == [each.id for each in before]


async def test_beyond_loopback_a_member_adds_itself_only_if_it_is_authenticated(
    fleet: Fleet, tmp_path: Path
) -> None:
    """Loopback is recognized by its address or the name localhost, so its short form counts as remote."""
    remote = {"peer_url": fleet.url("b").replace("127.0.0.1", "127.1"), "listen": fleet.url("b")}
    await fleet.start("a")
    with pytest.raises(oarlock.UsageError, match="only if the peer port authenticates it"):
        await fleet.start("b", **remote)
    await fleet.stop("ab")
    await fleet.start("a", secret=SECRET)
    await fleet.start("b", secret=SECRET, **remote)
    await fleet.until_voters("ab")
    await fleet.stop("ab")
    fleet.directory, fleet.scheme = tmp_path / "tls", "https"
    certificates = Authority(tmp_path / "ca").issue("member")
    await fleet.start("ab", tls=certificates)
    await fleet.until_voters("ab")
    with pytest.raises(oarlock.UsageError, match="begin with https://"):
        await fleet.start("d", tls=certificates, peer_url=fleet.url("d").replace("https", "http"))


async def test_a_member_cannot_leave_if_the_others_could_not_continue(fleet: Fleet) -> None:
    await fleet.start("a")
    with pytest.raises(oarlock.ChangeRefused, match="cannot leave: the last voter") as refused:
        await fleet["a"].leave()
    assert refused.value.reason is ChangeReason.LAST_VOTER
    await fleet.start("bc")
    await fleet.until_voters("abc")
    await fleet.stop("c")
    await until(lambda: not all(peer.connection.connected for peer in fleet["a"].status().peers))
    with pytest.raises(oarlock.ChangeRefused, match="Start the voters that are down"):
        await fleet["a"].leave()
    assert await fleet["b"].submit(Counter.add, 1) == 1


@pytest.mark.processes
async def test_a_shared_member_without_asyncio_adds_itself_and_leaves(fleet: Fleet) -> None:
    def come_and_go() -> int:
        place = {"data_dir": fleet.directory / "b", "join": fleet.url("a"), "peer_url": fleet.url("b")}
        with oarlock.sync.Replica(
            Counter(), name="b", **place, add_self=True, shared=True, request_timeout=PATIENCE
        ) as replica:
            total = replica.submit(Counter.add, 5)
            replica.leave()
            replica.removed.result(PATIENCE)
            return total

    await fleet.start("a")
    assert await asyncio.to_thread(come_and_go) == 5
    await until(lambda: [member.name for member in fleet["a"].members] == ["a"])


@pytest.mark.parametrize(
    ("options", "complaint"),
    [({"max_voters": -1}, "0 or more"), ({"max_voters": 3, "add_self": False}, "only for add_self=True")],
)
async def test_a_wrong_number_of_voters_is_refused(fleet: Fleet, options: dict, complaint: str) -> None:
    with pytest.raises(oarlock.UsageError, match=complaint):
        fleet.make("b", **options)
