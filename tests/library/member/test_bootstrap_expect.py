"""Members that all have the same arguments found one cluster, move and heal, over real sockets."""

import asyncio
import math
import shutil
import signal
from pathlib import Path

import pytest

import oarlock
from oarlock.library.identity import BootstrapArguments
from oarlock.node import healing, lobby, node, parting, planning
from oarlock.node.instance import MemberInstance
from oarlock.runtime import own_entry, recovery
from tests.library.fleet import Counter, fleet_in
from tests.polling import PATIENCE, comes_true, until

pytestmark = pytest.mark.slow


@pytest.fixture
async def fleet(tmp_path: Path):
    async with fleet_in(tmp_path) as fleet:
        fleet.listed = "abc"
        yield fleet


@pytest.fixture
def heals_soon(monkeypatch):
    monkeypatch.setattr(healing, "SILENCE_SECONDS", 1.0)
    monkeypatch.setattr(healing, "ABSENCE_SECONDS", 1.5)
    monkeypatch.setattr(healing, "_TICK_SECONDS", 0.1)


@pytest.fixture
def waits(monkeypatch):
    """Collect what the members without data wait for."""
    seen, look = [], lobby.Lobby.look

    async def spy(self):
        seen.append((decision := await look(self)).waits_for)
        return decision

    monkeypatch.setattr(lobby.Lobby, "look", spy)
    return seen


def names(member):
    return "".join(sorted(each.name for each in member.members))


@pytest.mark.sampled(1)
@pytest.mark.parametrize("has_disks", [True, False])
async def test_members_that_start_at_once_form_one_cluster(fleet, has_disks):
    fleet.listed, fleet.directory = "abcde", fleet.directory if has_disks else None
    await fleet.start("abcde")
    assert [await fleet[name].submit(Counter.add, 1) for name in "abcde"] == [1, 2, 3, 4, 5]
    assert len(fleet.voters("e")) == 3
    await fleet.until_healthy()


@pytest.mark.processes
async def test_a_shared_member_takes_part_and_has_its_address_from_listen(fleet):
    await asyncio.gather(
        fleet.start("ab"), fleet.start("c", shared=True, peer_url=None, listen=fleet.url("c"))
    )
    await fleet.until_voters("abc")
    assert await fleet["c"].submit(Counter.add, 1) == 1


async def test_empty_members_wait_for_a_silent_address_and_join_the_survivor_there(fleet, waits):
    fleet.listed = "d"
    await fleet.start("d", bootstrap_expect=1)
    await fleet["d"].submit(Counter.add, 7)
    await fleet.stop("d")
    fleet.listed = "abcd"
    starting = asyncio.create_task(fleet.start("abc"))
    await until(lambda: starting.done() or sum(each.startswith(fleet.url("d")) for each in waits) > 12)
    assert not starting.done()
    await fleet.start("d")
    await starting
    assert await fleet["a"].query(Counter.read) == 7


@pytest.mark.parametrize(("owner", "step"), [(MemberInstance, "_stored_history"), (recovery, "_first_start")])
async def test_a_founder_that_crashes_before_it_has_a_log_begins_again(fleet, owner, step):
    def die(*arguments):
        raise InterruptedError

    fleet.listed = "a"
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, step, die)
        with pytest.raises(InterruptedError):
            await fleet.start("a", bootstrap_expect=1)
    await fleet.start("a", bootstrap_expect=1)
    assert await fleet["a"].submit(Counter.add, 1) == 1


async def test_an_empty_member_that_has_seen_data_does_not_found_when_dns_drops_it(fleet, waits, monkeypatch):
    await fleet.start("abc")
    await fleet["a"].submit(Counter.add, 7)
    await fleet.stop("bc")

    async def running(urls, environment):
        return [*map(fleet.url, fleet.running)], {}

    monkeypatch.setattr(lobby, "resolve", running)
    monkeypatch.setattr(lobby, "REMEMBER_SECONDS", 0.0)
    monkeypatch.setattr(node, "_JOIN_SECONDS", 0.5)
    waits.clear()
    starting = asyncio.create_task(fleet.start("d", bootstrap_expect=1))
    await until(lambda: "" in waits)
    await fleet.stop("a")
    await until(lambda: starting.done() or sum(each.startswith(fleet.url("a")) for each in waits) > 3)
    await fleet.start("abc")
    await starting
    assert await fleet["d"].query(Counter.read) == 7


async def test_two_clusters_under_one_name_both_report_it_and_get_no_new_member(fleet, waits):
    for name in "ab":
        fleet.listed = name
        await fleet.start(name, bootstrap_expect=1)
    await fleet.stop("b")
    fleet.listed = "abc"
    await fleet.start("b", bootstrap_expect=1)
    await until(lambda: fleet["a"].status().conflicts and fleet["b"].status().conflicts)
    starting = asyncio.create_task(fleet.start("c"))
    await until(lambda: any("are different clusters" in each for each in waits))
    await fleet.stop("b")
    await starting


@pytest.mark.sampled(1)
@pytest.mark.parametrize("places", ["xyz", "bca"])
async def test_all_members_move_at_once_even_to_the_addresses_of_each_other(fleet, places, caplog):
    await fleet.start("abc")
    await fleet["a"].submit(Counter.add, 7)
    ids = [fleet.id_of(name) for name in "abc"]
    await fleet.stop("abc")
    fleet.places = dict(zip("abc", places, strict=True))
    await fleet.start("abc")
    await fleet.until_recorded()
    assert await fleet["c"].query(Counter.read) == 7
    assert [fleet.id_of(name) for name in "abc"] == ids
    assert "dials only the members that it finds through join" in caplog.text


@pytest.mark.parametrize("loss", ["wiped", "damaged", "stale"])
async def test_a_member_that_cannot_use_its_data_at_a_new_address_gets_a_new_id(fleet, tmp_path, loss):
    await fleet.start("abc")
    before = fleet.id_of("c")
    await fleet.stop("c")
    if loss == "stale":
        shutil.copytree(tmp_path / "c", tmp_path / "copy")
        await fleet.start("c")
        await fleet.stop("b")  # The next write needs the acknowledgement of c.
        await fleet["c"].submit(Counter.add, 1)
        await fleet.start("b")
        await fleet.stop("c")
    shutil.rmtree(tmp_path / ("c/wal" if loss == "damaged" else "c"))
    if loss == "stale":
        (tmp_path / "copy").rename(tmp_path / "c")
    fleet.places = {"c": "x"}
    await fleet.start("c")
    await fleet.until_voters("abc")
    assert fleet.id_of("c") != before


async def test_a_member_that_has_lost_its_data_stays_out_of_a_cluster_with_another_token(
    fleet, tmp_path, caplog
):
    fleet.listed = "b"
    await fleet.start("bc", bootstrap_expect=1, cluster_token="staging")
    await until(lambda: not fleet["c"].status().starting)
    await fleet.stop("bc")
    (tmp_path / "d").mkdir()
    shutil.copy(tmp_path / "c/PEERS", tmp_path / "d")
    fleet.listed = "a"
    await fleet.start("a", bootstrap_expect=1, cluster_token="production")
    starting = asyncio.create_task(fleet.start("d", cluster_token="staging"))
    await until(lambda: starting.done() or "'production', not 'staging'" in caplog.text)
    starting.cancel()
    assert names(fleet["a"]) == "a"


async def test_a_second_member_with_the_name_of_a_running_one_does_not_replace_it(fleet, caplog):
    await fleet.start("abc")
    await until(lambda: not any(each.status().starting for each in fleet.running.values()))
    before = fleet["a"].members
    starting = asyncio.create_task(fleet.start("d", name="c"))
    await until(lambda: starting.done() or "choose another name" in caplog.text)
    starting.cancel()
    assert fleet["a"].members == before


async def test_a_learner_takes_the_vote_of_a_member_that_is_down_which_returns_later(fleet, heals_soon):
    await fleet.start("abc")
    await fleet.start("e", max_voters=0)
    before = fleet.id_of("c")
    await fleet.stop("c")
    fleet.places = {"d": "c", "c": "x"}
    await fleet.start("d")
    await until(fleet["d"].health)
    assert "d" in fleet.voters("d")
    await until(lambda: names(fleet["a"]) == "abde")
    assert fleet.voters("a") == "abd"
    with pytest.raises(oarlock.UsageError, match="If it was evicted"):
        await fleet["a"].remove("c")
    await fleet["a"].submit(Counter.add, 7)
    await fleet.start("c")
    assert (await fleet["c"].query(Counter.read), fleet.id_of("c")) == (7, before)
    await fleet.stop("ae")
    await until(lambda: names(fleet["b"]) == fleet.voters("b") == "bcd")


async def test_a_new_member_is_healthy_only_once_it_has_the_vote_of_the_dead_voter(fleet, heals_soon):
    await fleet.start("abc")
    await fleet.stop("c")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(planning, "successors", lambda facts: [])
        await fleet.start("d")
        await until(lambda: names(fleet["d"]) == "abcd")
        await fleet["d"].submit(Counter.add, 1)
        assert not fleet["d"].health()
    await fleet.until_healthy()
    assert fleet.voters("d") == "abd"


async def test_voters_that_shut_down_together_give_their_votes_to_learners(fleet, monkeypatch):
    monkeypatch.setattr(parting, "PASSING_SECONDS", PATIENCE)
    fleet.directory = None
    await fleet.start("abc")
    await fleet["a"].submit(Counter.add, 7)
    await fleet.start("def")
    await fleet.until_healthy()
    await fleet.stop("abc")
    await fleet.until_voters("def")
    assert await fleet["d"].submit(Counter.add, 1) == 8


async def test_a_cluster_that_is_stopped_in_turn_keeps_its_votes_on_disks(fleet):
    await fleet.start("abc")
    await fleet["a"].submit(Counter.add, 7)
    await fleet.start("de", data_dir=None)
    await fleet.until_healthy()
    await fleet.stop("a")
    assert fleet.voters("b") == "abc"
    for name in "bcde":
        await fleet.stop(name)
    await fleet.start("abc")
    assert await fleet["a"].submit(Counter.add, 1) == 8


class Counter2(Counter, version=2):
    pass


@pytest.mark.parametrize("is_automatic", [True, False])
async def test_a_dead_voter_without_a_successor_does_not_block_a_switch_of_versions(
    fleet, heals_soon, is_automatic
):
    await fleet.start("abc")
    await fleet["a"].submit(Counter.add, 7)
    await fleet.stop("abc")
    fleet.machine = Counter2
    fleet.running["a"] = alone = fleet.make("a", auto_upgrade=is_automatic)
    await alone.start()
    await until(lambda: len(alone._access.started().owner.gone()) == 2)
    assert "have not announced version 2" in alone._access._components.rollout.obstacle(2)
    await fleet.start("b", auto_upgrade=is_automatic)
    follower = fleet["b" if (await fleet.leader()).name == "a" else "a"]
    if not is_automatic:
        await until(lambda: len(follower._access.started().owner.gone()) == 1)
        # The restart has also begun a switch of builds, which makes an upgrade void until it is over.
        assert await comes_true(follower.upgrade, oarlock.Busy) == 2
    await until(lambda: follower.status().machine.version == 2)
    assert fleet.voters("a") == "abc"


async def test_a_founding_that_the_other_voters_have_missed_begins_again(fleet, caplog, monkeypatch):
    monkeypatch.setattr(node, "_JOIN_SECONDS", 0.5)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(node.Node, "_request_join", lambda *arguments, **options: asyncio.Event().wait())
        members = [fleet.make(name) for name in "abc"]
        starts = asyncio.gather(*(member.start() for member in members), return_exceptions=True)
        await until(lambda: any(fleet.directory.glob("*/PEERS")))
        await asyncio.gather(*(member.close() for member in members), starts)
    await fleet.start("abc")
    assert [await fleet[name].submit(Counter.add, 1) for name in "abc"] == [1, 2, 3]
    assert "was interrupted, and begins again" in caplog.text


async def test_a_learner_takes_the_vote_of_a_process_that_has_exited(fleet, heals_soon, monkeypatch):
    monkeypatch.setattr(healing, "SILENCE_SECONDS", math.inf)
    monkeypatch.setattr(healing, "EXIT_SECONDS", 0.2)
    await fleet.start("abc")
    await fleet.stop("c")
    await fleet.start("d")
    await fleet.until_voters("abd")


async def test_members_say_which_votes_are_missing(fleet, caplog):
    await fleet.start("abc")
    await until(lambda: not any(each.status().starting for each in fleet.running.values()))
    await fleet.stop("c")
    assert "stops with its vote" not in caplog.text
    await fleet.stop("b")
    assert "stops with its vote" in caplog.text
    parts = f"b at {fleet.url('b')}", f"c at {fleet.url('c')}", f"this member is at {fleet.url('a')}"
    await until(lambda: all(part in fleet["a"].health().reason for part in parts))


@pytest.mark.processes
async def test_the_last_worker_waits_until_the_vote_is_passed_on_unless_another_arrives(fleet):
    await asyncio.gather(fleet.start("ab"), fleet.start("c", shared=True))
    await fleet.start("d")
    await fleet.until_healthy()
    closing = asyncio.create_task(fleet.stop("c"))
    await asyncio.wait([closing], timeout=0.3)
    await fleet.start("c", shared=True)
    await closing
    assert fleet.voters("c") == "abc"
    await fleet.stop("c")
    assert any(fleet.id_of("d") in fleet[name].status().configuration.voters for name in "abd")


@pytest.mark.parametrize("place", ["c", "y"])
async def test_a_replaced_member_that_meets_its_former_volume_rejoins(fleet, tmp_path, place):
    await fleet.start("abc")
    await fleet["c"].submit(Counter.add, 7)
    await fleet.stop("c")
    (tmp_path / "c").rename(tmp_path / "former")
    fleet.places = {"c": "x"}
    await fleet.start("c")
    await fleet.until_recorded()
    await until(
        lambda: all(len(fleet[name]._access.started()._transport.peer_status()) == 2 for name in "ab")
    )
    await fleet.stop("c")
    fleet.places = {"c": place}
    await fleet.start("c", data_dir=tmp_path / "former")
    await fleet.until_recorded()
    assert await fleet["c"].query(Counter.read) == 7


async def test_a_former_volume_whose_successor_was_evicted_names_the_way_back(
    fleet, tmp_path, heals_soon, caplog
):
    await fleet.start("abc")
    await fleet["c"].submit(Counter.add, 7)
    await fleet.stop("c")
    fleet.places = {"c": "x"}
    await fleet.start("c", data_dir=tmp_path / "successor")
    await fleet.until_healthy()
    await fleet.start("d")
    await fleet.stop("c")
    await fleet.until_recorded()
    fleet.places = {}
    async with asyncio.timeout(PATIENCE), fleet.make("c"):
        await until(lambda: "start it with an empty data directory" in caplog.text)
    await fleet.start("c", data_dir=tmp_path / "empty")
    assert await fleet["c"].query(Counter.read) == 7


async def test_a_former_volume_takes_its_slot_back_however_its_address_is_spelled(fleet, tmp_path):
    await fleet.start("abc")
    await fleet["c"].submit(Counter.add, 7)
    await fleet.until_healthy()
    former_id = fleet.id_of("c")
    await fleet.stop("c")
    fleet.places = {"c": "x"}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(own_entry, "complete_replacement", lambda *_: None)
        await fleet.start("c", data_dir=tmp_path / "successor")
        await fleet.stop("c")
    await until(lambda: len(fleet["a"].members) == 4)
    await fleet.start("c", peer_url=fleet.url("x") + "/")
    await until(lambda: names(fleet["a"]) == "abc")
    assert fleet.id_of("c") == former_id
    assert (await fleet["a"]._access.configuration()).removed, "its successor was only evicted"
    assert await fleet["c"].query(Counter.read) == 7


async def test_empty_members_join_one_that_was_restored(fleet, tmp_path, caplog):
    fleet.listed = "d"
    await fleet.start("d", bootstrap_expect=1)
    await fleet["d"].submit(Counter.add, 7)
    await fleet["d"].backup(tmp_path / "backup")
    await fleet.stop("d")
    oarlock.restore(tmp_path / "backup", tmp_path / "a", name="a", initial_cluster={"a": fleet.url("x")})
    fleet.listed = "abc"
    await fleet.start("abc")
    await fleet.until_voters("abc")
    await fleet.until_recorded()
    assert await fleet["c"].query(Counter.read) == 7
    assert "empty data directory" not in caplog.text


async def test_a_member_stops_waiting_when_uvicorn_is_told_to_stop(fleet, waits):
    import uvicorn  # The tests of the built package run without it.

    server = uvicorn.Server(uvicorn.Config("unused:app", log_config=None))
    previous = signal.signal(signal.SIGTERM, server.handle_exit)
    try:
        starting = asyncio.create_task(fleet.start("a"))
        await until(lambda: len(waits) > 4)
        assert not starting.done()
        signal.raise_signal(signal.SIGTERM)
        with pytest.raises(oarlock.Stopped, match="told to stop"):
            await starting
    finally:
        signal.signal(signal.SIGTERM, previous)


@pytest.mark.parametrize("text", ["{},{}", " {}, {},", "\ufeff{}\r\n\r\n{}\n", "{}\t{}"])
def test_join_may_be_a_list_in_one_string(text):
    urls = ("http://a:1", "http://[::1]:2")
    for join in (text.format(*urls), text.format(*urls).splitlines()):
        assert BootstrapArguments.of("a", "", None, join, urls[0]).join == urls


async def test_a_member_that_an_operator_has_removed_stays_out(fleet):
    await fleet.start("abc")
    await fleet.stop("c")
    await fleet["a"].remove("c")
    fleet.places = {"c": "x"}
    async with fleet.make("c") as removed:
        await asyncio.wait_for(removed.removed, PATIENCE)
    assert names(fleet["a"]) == "ab"


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ({"bootstrap_expect": 0}, "from 1 to 64"),
        ({"bootstrap_expect": "3"}, "from 1 to 64"),
        ({"join": " ,\n"}, "must not be empty"),
        ({"join": "http://me:hidden,word@a:1"}, "^(?!.*hidden).*only a host"),
        ({"max_voters": 2}, "at least bootstrap_expect"),
        ({"peer_url": None}, "cannot tell its own address"),
        ({"listen": "http://0.0.0.0:7001"}, "needs secret"),
        ({"peer_url": None, "initial_cluster": "a=http://127.0.0.1:1"}, "replaces initial_cluster"),
    ],
)
async def test_wrong_arguments_are_refused(fleet, options, problem):
    with pytest.raises(oarlock.UsageError, match=problem):
        fleet.make("a", **options)
