"""A recovered member reports another cluster that has its data at a former peer's address."""

import asyncio
import logging
import shutil
from contextlib import AsyncExitStack

import pytest

import oarlock
from oarlock.library.versions import features
from oarlock.monitoring.doctor import diagnose
from oarlock.node import former_peers, history
from oarlock.node.replace_request import request_replacement
from oarlock.server.processes import HOST
from tests.library.remote.conftest import members as members
from tests.library.remote.office import Office
from tests.library.remote.raw import RawClient
from tests.node.test_suspicion import hold_once
from tests.polling import PATIENCE, until

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def no_delays(monkeypatch):
    monkeypatch.setattr(features, "_NOTICE_SECONDS", 0)
    monkeypatch.setattr(former_peers, "_OFTEN_SECONDS", 0.02)


async def stopped_cluster(members, names):
    """Run a cluster and stop it. Return its history ID."""
    member = await members.start(names)
    history_id = int(member.status().history.id, 16)
    await asyncio.gather(*map(members.stop, names))
    return history_id


@pytest.mark.slow
async def test_members_that_were_both_recovered_report_each_other(members, caplog, monkeypatch):
    parent = await stopped_cluster(members, "ab")
    for name in "ab":
        oarlock.recover(members.directory / name)
    async with AsyncExitStack() as cleanups:
        first = await members.start("a")
        client = await RawClient.open(members.urls["a"], cleanups)
        assert (client.greeting.parent, client.greeting.contested) == (parent, False)
        monkeypatch.setattr(history, "CONFLICT_SECONDS", 1.0)
        second = await members.start("b")
        await until(lambda: first.status().conflicts and second.status().conflicts)
        async with asyncio.timeout(PATIENCE):
            while not (await client.receive(0)).contested:
                pass
    errors = [each.getMessage() for each in caplog.records if each.levelno == logging.ERROR]
    for each in (first, second):
        assert any(f"it has history {each.status().history.id}" in text for text in errors)
    assert "belongs to another history" in str(diagnose({members.urls["a"]: first.status()}))

    await members.stop("b")  # The way out that the report names ends the conflict.
    request_replacement(members.directory / "b")
    await first.add_member("b", members.peers["b"])
    second = await members.start("b")
    assert second.status().cluster_id == first.status().cluster_id
    await until(lambda: not first.status().conflicts)


async def test_a_member_asks_its_former_peers_although_their_list_was_held_at_its_start(members, monkeypatch):
    await stopped_cluster(members, "ab")
    for name in "ab":
        oarlock.recover(members.directory / name)
    (members.directory / "b" / former_peers.FORMER).unlink()  # Only "a" can find the conflict now.
    await members.start("b")
    hold_once(monkeypatch, former_peers.FORMER)
    first = await members.start("a")
    await until(lambda: first.status().conflicts)


@pytest.mark.slow
async def test_a_member_is_not_recovered_beside_one_that_was_and_runs(members):
    await stopped_cluster(members, "ab")
    oarlock.recover(members.directory / "a")
    await members.start("a")
    with pytest.raises(oarlock.UsageError, match="do not recover a second one"):
        await asyncio.to_thread(oarlock.recover, members.directory / "b")


async def start_elsewhere(members, name, *, force):
    """Recover a member with a new address, in a second attempt, and start it."""
    url, directory = f"http://{HOST}:{members.ports.take()}", members.directory / name
    oarlock.recover(directory)
    oarlock.recover(directory, peer_urls=url, force=force)
    members.running[name] = oarlock.Replica(
        Office(), name=name, data_dir=directory, initial_cluster={name: url}
    )
    await members.running[name].start()
    return members.running[name]


@pytest.mark.slow
async def test_a_recovered_member_that_has_moved_reports_the_old_cluster(members):
    await stopped_cluster(members, "abc")
    moved = await start_elsewhere(members, "c", force=False)
    old = await members.start("ab")
    await until(lambda: len(moved.status().conflicts) == 2)
    for each in (old, moved):
        await each.submit(Office.spend, "a", 0)


@pytest.mark.slow
async def test_a_copy_has_no_former_peers(members):
    await stopped_cluster(members, "ab")
    copy = await start_elsewhere(members, "b", force=True)
    cluster_id = int(copy.status().cluster_id, 16)
    assert not former_peers.read_former_peers(
        oarlock.storage.RealFiles(), members.directory / "b", cluster_id
    )


@pytest.mark.slow
async def test_an_unrelated_cluster_at_a_former_address_is_no_conflict(members, monkeypatch):
    await stopped_cluster(members, "ab")
    oarlock.recover(members.directory / "a")
    shutil.rmtree(members.directory / "b")
    stranger = members.running["b"] = oarlock.Replica(
        Office(), name="b", data_dir=members.directory / "b", initial_cluster={"b": members.peers["b"]}
    )
    await stranger.start()
    await stranger.wait_for_leader()
    verdicts, judge = [], former_peers.are_rivals
    monkeypatch.setattr(
        former_peers, "are_rivals", lambda *both: verdicts.append(judge(*both)) or verdicts[-1]
    )
    recovered = await members.start("a")
    await until(lambda: len(verdicts) >= 2)
    assert (recovered.status().conflicts, stranger.status().conflicts) == ((), ())
