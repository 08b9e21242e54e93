"""What ordinary deployments, and mistakes in them, do to members without `bootstrap_expect`."""

import asyncio
import shutil
import socket
from functools import partial
from pathlib import Path

import pytest
from msgspec.structs import replace

import oarlock
from oarlock.host.addresses import Address
from oarlock.library.member.argument_warnings import warn_if_loopback
from oarlock.library.member.monitoring import check_health
from oarlock.node import vetting, waiting
from oarlock.raft import pauses
from tests.library.fleet import Counter, fleet_in
from tests.polling import PATIENCE, until, until_started

pytestmark = pytest.mark.slow


@pytest.fixture
async def fleet(tmp_path: Path):
    async with fleet_in(tmp_path) as fleet:
        yield fleet


async def test_a_founder_with_join_returns_to_the_cluster_that_it_has_left(fleet, tmp_path, caplog):
    options = {"add_self": True, "join": [fleet.url(name) for name in "abc"]}
    await fleet.start("abc", **options)
    await fleet.until_voters("abc")
    await fleet["a"].submit(Counter.add, 7)
    await fleet["a"].leave()
    await fleet.stop("abc")
    shutil.rmtree(tmp_path / "a")
    starting = asyncio.create_task(fleet.start("a", **options))
    caplog.clear()
    await until(lambda: "waiting for http" in caplog.text)
    await fleet.start("bc", **options)
    await starting
    assert await fleet["a"].query(Counter.read) == 7
    assert "second cluster" not in caplog.text


async def test_a_founder_without_join_is_warned_once_its_cluster_grows(fleet, caplog):
    await fleet.start("a", add_self=True)
    assert "second cluster" not in caplog.text
    await fleet.start("bc")
    assert caplog.text.count("may bootstrap a second cluster") == 1


@pytest.mark.parametrize(("initial", "argument"), [("b", "join"), ("abc", "initial_cluster")])
async def test_a_member_that_has_run_alone_says_which_argument_it_ignores(fleet, caplog, initial, argument):
    await fleet.start("a")
    await fleet.stop("a")
    fleet.initial = initial
    await fleet.start("a", cluster_token="other")
    assert f"{argument} has no effect" in caplog.text
    assert "cluster_token='other' has no effect" in caplog.text


async def test_a_joiner_with_another_token_is_refused_even_by_a_member_that_names_none(fleet):
    await fleet.start("a", cluster_token="production")
    await fleet.start("b")
    await fleet.stop("b")
    await fleet.start("b")
    with pytest.raises(oarlock.UsageError, match="'production', not 'staging'"):
        await fleet.make("c", cluster_token="staging", join=fleet.url("b")).start()
    await fleet.start("c", cluster_token="production", join=fleet.url("b"))


@pytest.mark.parametrize("moving", ["c", "abc"])
async def test_members_return_at_new_addresses(fleet, moving):
    await fleet.start("abc")
    await fleet.until_voters("abc")
    await until(lambda: not any(each.status().starting for each in fleet.running.values()))
    await fleet.stop(moving)
    fleet.places = {name: name.upper() for name in moving}
    await fleet.start(moving, add_self=True)
    await fleet.until_recorded()


async def test_a_copy_of_a_running_member_does_not_start(fleet, tmp_path):
    await fleet.start("abc")
    await fleet.stop("c")
    shutil.copytree(tmp_path / "c", tmp_path / "d")
    await fleet.start("c")
    await until(lambda: all(peer.connection.connected for peer in fleet["a"].status().peers))
    with pytest.raises(oarlock.DataDirError, match=f"copy of member c, which is running at {fleet.url('c')}"):
        await fleet.make("d", name="c").start()
    await fleet.until_recorded()


async def test_a_copy_finds_its_original_at_the_recorded_address(fleet, tmp_path):
    await fleet.start("abc")
    await fleet.until_voters("abc")
    await fleet.stop("c")
    shutil.copytree(tmp_path / "c", tmp_path / "d")
    await fleet.start("c")
    await fleet.stop("a")
    with pytest.raises(oarlock.DataDirError, match="copy of member c"):
        async with fleet.make("d", name="c"):
            pass


async def test_the_voters_leave_together_beside_learners(fleet):
    await fleet.start("a")
    await fleet.start("bc", max_voters=3)
    await fleet.until_voters("abc")
    await fleet.start("def", max_voters=3)
    await asyncio.gather(*(fleet[name].leave() for name in "abc"))
    await fleet.stop("abc")
    await fleet.until_voters("def")


async def test_a_member_joins_through_a_name_whose_first_address_is_its_own(fleet, monkeypatch):
    await fleet.start("a")
    own, look_up = fleet.url("a").replace("127.0.0.1", "127.0.0.2"), socket.getaddrinfo

    def both(host, port, *arguments, **options):
        if host != "shop.test" or socket.AI_NUMERICHOST in arguments[3:]:
            return look_up(host, port, *arguments, **options)
        return look_up("127.0.0.2", port, *arguments) + look_up("127.0.0.1", port, *arguments)

    monkeypatch.setattr(socket, "getaddrinfo", both)
    await fleet.start("b", join=own.replace("127.0.0.2", "shop.test"), peer_url=own)
    await fleet.until_voters("ab")


async def test_a_member_whose_port_is_in_use_is_not_added(fleet):
    await fleet.start("a")
    with pytest.raises(oarlock.UsageError, match="port is in use"):
        await fleet.make("b", listen=fleet.url("a")).start()
    assert len(fleet["a"].members) == 1


async def test_a_member_that_has_joined_with_a_wrong_url_serves_once_that_is_corrected(fleet):
    await fleet.start("a")
    async with fleet.make("b", peer_url=fleet.url("x"), listen=fleet.url("b")):
        pass
    await fleet.start("b")
    await fleet.until_recorded()


async def test_a_learner_that_is_cut_off_is_not_healthy(fleet):
    await fleet.start("a")
    await fleet.start("b", max_voters=0)
    await fleet.until_healthy()
    fleet["a"]._access.started()._transport._send = lambda *arguments: None
    await until(lambda: "knows no leader" in fleet["b"].health().reason and fleet["b"].leader is None)


async def test_a_learner_keeps_a_leader_whose_pause_is_excused(fleet):
    await fleet.start("a")
    await fleet.start("b", max_voters=0)
    await fleet.until_healthy()
    runtime = fleet["b"]._access.started()
    raft, now = runtime.raft, runtime._clock()
    raft.timer.heard_leader_at = raft.timer.leader_active_at = now - 3 * raft.config.election_timeout
    pauses.peer_paused(raft, raft.leader_id, now)
    assert fleet["b"].leader == "a"
    assert fleet["b"].health()


async def test_a_member_whose_disk_is_full_is_not_healthy(fleet):
    await fleet.start("a")
    status = fleet["a"].status()
    assert (
        "disk is full"
        in check_health(lambda: replace(status, disk=replace(status.disk, blocked=True))).reason
    )


@pytest.mark.parametrize("signal", ["health", "members"])
async def test_members_without_disks_survive_restarts_that_wait_only_for_the_signal(fleet, signal):
    fleet.initial, fleet.directory = "abc", None
    await fleet.start("abc")
    await fleet["a"].submit(Counter.add, 7)
    for name in "abc":
        await fleet.stop(name)
        fleet.running[name] = member = fleet.make(name)
        await member.start()
        while not (
            member.health()
            if signal == "health"
            else any(it.voter and it.name == name for it in member.members)
        ):
            assert not member.failed.done()
            await asyncio.sleep(0)  # The wrong signal may last for only a moment.
        committed = await member._access.configuration()
        assert int(fleet.id_of(name), 16) in committed.voters
        assert not committed.joint
    assert await fleet["a"].query(Counter.read) == 7


async def test_a_waiting_member_logs_one_line_and_its_advice_only_later(fleet, caplog, monkeypatch):
    monkeypatch.setattr(waiting, "WARN_SECONDS", 0.0)
    monkeypatch.setattr(vetting, "WARN_SECONDS", 0.01)
    fleet.initial = "abc"
    async with fleet.make("a") as first:
        with pytest.raises(oarlock.RequestTimeout) as raised:
            await first.wait_for_leader(0.2)
        assert caplog.messages == ["waiting for b and c"]
        assert "unsafe" not in str(raised.value)
        monkeypatch.setattr(waiting, "ADVICE_SECONDS", 0.0)
        with pytest.raises(oarlock.RequestTimeout, match="unsafe"):
            await first.wait_for_leader(0.2)
        assert sum("unsafe" in each for each in caplog.messages) == 1
        await fleet.start("bc")
        await until(lambda: "the cluster has formed" in caplog.messages)


async def test_a_name_that_resolves_to_loopback_is_reported(caplog, monkeypatch):
    found = socket.getaddrinfo("127.0.1.1", 7001)
    monkeypatch.setattr(socket, "getaddrinfo", lambda *arguments: found)
    await warn_if_loopback(Address("localhost", 7001, False))
    assert not caplog.text
    await warn_if_loopback(Address("debian", 7001, False))
    assert "debian resolves to 127.0.1.1" in caplog.text


async def test_every_kind_of_call_names_a_wrong_secret(fleet):
    fleet.initial = "ab"
    async with (
        fleet.make("a", secret="a" * 32),
        fleet.make("b", secret="b" * 32, request_timeout=0.2) as hasty,
    ):
        await until(lambda: "same secret" in repr(hasty.status().peers))

        async def with_lock():
            async with hasty.lock("report", timeout=0.5):
                pass

        calls = [hasty.submit(Counter.add, 1), hasty.query(Counter.read), hasty.session(), with_lock()]
        calls += [
            hasty.add_member("c", fleet.url("c")),
            hasty.remove("a"),
            hasty.upgrade(),
            hasty.snapshot(0.2),
        ]
        errors = await asyncio.gather(*calls, return_exceptions=True)
        assert {number: error for number, error in enumerate(errors) if "same secret" not in str(error)} == {}


async def test_a_wiped_member_rejoins_at_its_first_start_although_the_replies_are_slow(
    fleet, tmp_path, monkeypatch
):
    fleet.initial = "abc"
    await fleet.start("abc")
    await until_started(fleet.running.values())
    assert await fleet["c"].submit(Counter.add, 7) == 7
    await fleet.stop("c")
    shutil.rmtree(tmp_path / "c")
    suspect, loop, verdicts = vetting.Vetting._suspect, asyncio.get_running_loop(), []

    def suspect_late(self, *arguments, **options):
        verdicts.append(loop.call_later(1.0, partial(suspect, self, *arguments, **options)))

    # The replies that reveal the loss seem to take longer than an election timeout, as on a busy machine.
    with monkeypatch.context() as slowly:
        slowly.setattr(vetting.Vetting, "_suspect", suspect_late)
        slowly.setattr(vetting.Vetting, "_has_replies", lambda self, is_new: not self._missing)
        slowly.setattr(vetting, "REPLY_SECONDS", PATIENCE)
        await fleet.start("c", election_timeout=0.3)
    assert verdicts
    assert await fleet["c"].submit(Counter.add, 1) == 8
