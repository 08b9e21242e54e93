"""A member's identity comes from its data, from its flags, or from the cluster that it joins."""

import asyncio
import re
import shutil
from functools import partial
from random import Random

import msgspec
import pytest

from oarlock.client import Client
from oarlock.errors import DataDirError, DataLost, UsageError
from oarlock.host.addresses import parse_peer_url
from oarlock.node import replacement
from oarlock.server.processes import HOST, http_get
from oarlock.server.server import Server
from oarlock.storage import DataDir
from oarlock.transport import TcpTransport
from oarlock.transport.joining import ask_member, ask_to_join
from oarlock.wire.handshake import HelloRejected, Join
from tests.polling import PATIENCE, comes_true, eventually
from tests.server.place import Place, client_of, until_voter
from tests.transport.test_tcp import closing, member_of
from tests.unused import unused_url


async def test_a_joining_member_that_was_killed_before_it_had_a_log_finds_the_others(place: Place) -> None:
    first = await place.start(place.settings("a"))
    joiner = place.settings("b", "--join", first.settings.advertise_peer_urls[0])
    async with client_of(first) as client:
        added = await client.member_add(joiner.advertise_peer_urls)
        data = DataDir.open(joiner.data_dir, cluster_id=first.cluster_id, member_id=added.member.id)
        data.close(clean=False)  # the crash left nothing else
        await place.start(joiner)
        await until_voter(client, "b")


@pytest.mark.slow
async def test_a_member_joins_with_one_address_and_receives_the_data(place: Place) -> None:
    first = await place.start(place.settings("a"))
    joiner = place.settings("b", "--join", first.settings.advertise_peer_urls[0])
    async with client_of(first) as client:
        await client.put("k", "v")
        added = await client.member_add(list(joiner.advertise_peer_urls))
        second = await place.start(joiner)
        assert (second.node_id, second.cluster_id) == (added.member.id, first.cluster_id)
        await until_voter(client, "b")
    async with client_of(second) as client:
        assert (await client.get("k")).kvs[0].value == b"v"
        members = {member.name: member for member in (await client.members()).members}
        assert members["b"].client_urls == list(joiner.advertise_client_urls)

    async def ready() -> bool:
        return (await http_get(joiner.listen_client[0].port, "/readyz"))[0] == 200

    await eventually(ready)


async def test_joining_with_etcds_flags_works(place: Place) -> None:
    first = await place.start(place.settings("a"))
    joiner = place.settings("b")
    own, other = joiner.advertise_peer_urls[0], first.settings.advertise_peer_urls[0]
    flags = ("--initial-cluster", f"a={other},b={own}", "--initial-cluster-state", "existing")
    joiner = place.settings("b", "--listen-peer-urls", own, *flags)
    async with client_of(first) as client:
        await client.member_add([own])
        await place.start(joiner)
        await until_voter(client, "b")


async def test_a_server_that_was_not_added_is_refused_with_instructions(
    place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replacement, "REJECTED_SECONDS", 0.0)
    first = await place.start(place.settings("a"))
    stranger = place.settings("b", "--join", first.settings.advertise_peer_urls[0])
    with pytest.raises(UsageError, match="add it first with `oarlock member add`"):
        await place.start(stranger)
    assert not stranger.data_dir.exists(), "a later start must not be bound by this one"


async def test_a_starting_member_refers_joining_servers_to_another() -> None:
    """A member answers other members before it has read its log."""
    transport = TcpTransport(7, 1, listen=[(HOST, 0)], random=Random(1))
    await transport.start()
    async with closing(transport):
        address = parse_peer_url(member_of(transport).peer_urls[0])
        answer = await ask_member(address, Join(1, 1, ("http://127.0.0.1:1",), "b"), None)
    assert isinstance(answer, HelloRejected)
    assert "does not know the cluster yet: ask another one" in answer.reason


async def test_an_unreachable_cluster_is_reported_with_its_address(
    place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replacement, "RETRY_SECONDS", 0.0)
    url = unused_url()
    with pytest.raises(UsageError, match=f"cannot join the cluster: {re.escape(url)}: "):
        await place.start(place.settings("b", "--join", url))


async def test_a_member_that_lost_its_data_returns_with_a_new_id(place: Place) -> None:
    """It has forgotten what it acknowledged. The leader relies on that even for a learner."""
    first = await place.start(place.settings("a"))
    joiner = place.settings("b", "--join", first.settings.advertise_peer_urls[0])
    async with client_of(first) as client:
        await client.member_add(list(joiner.advertise_peer_urls), learner=True)
        second = await place.start(joiner)

        async def all_named() -> bool:
            return all(member.name for member in (await client.members()).members)

        await eventually(all_named)
        await place.stop(second)
        shutil.rmtree(joiner.data_dir)
        returned = await place.start(joiner)
        assert returned.node_id != second.node_id
        assert [member.is_learner for member in (await client.members()).members if member.name == "b"] == [
            True
        ]


async def test_the_data_directory_overrides_the_flags_for_the_identity(place: Place) -> None:
    """The flags describe the cluster at its start, and membership changes outdate them."""
    settings = place.settings("a")
    first = await place.start(settings)
    node_id, cluster_id = first.node_id, first.cluster_id
    async with client_of(first) as client:
        await client.put("k", "v")
    await place.stop(first)
    ignored = ("--initial-cluster-token", "other", "--join", unused_url())
    again = await place.start(place.settings("a", *ignored))
    assert (again.node_id, again.cluster_id) == (node_id, cluster_id)
    async with client_of(again) as client:
        assert (await client.get("k")).kvs[0].value == b"v"


async def test_flags_that_contradict_the_stored_members_give_a_warning(
    place: Place, caplog: pytest.LogCaptureFixture
) -> None:
    """This happens after a first start without --initial-cluster, where the member would stay alone."""
    settings = place.settings("a")
    await place.stop(await place.start(settings))
    await place.stop(await place.start(settings))
    assert "differ from --initial-cluster" not in caplog.text
    more = (*settings.initial_cluster, ("b", (unused_url(),)))
    await place.stop(await place.start(msgspec.structs.replace(settings, initial_cluster=more)))
    assert "whose members differ from --initial-cluster, which is ignored" in caplog.text


async def test_a_founding_member_that_crashed_before_it_had_a_log_founds_the_cluster(place: Place) -> None:
    settings = place.settings("a")
    first = await place.start(settings)
    await first.replica.barrier()
    await place.stop(first)
    shutil.rmtree(settings.data_dir / "wal")
    shutil.rmtree(settings.data_dir / "kv")
    with pytest.raises(DataLost, match="the log is missing"):  # it knows that it has committed entries
        await place.start(settings)
    (settings.data_dir / "LANDMARKS").unlink()
    again = await place.start(settings)
    async with client_of(again) as client:
        await client.put("k", "v")


async def test_a_joining_member_that_crashed_before_it_had_a_log_joins_again(place: Place) -> None:
    first = await place.start(place.settings("a"))
    joiner = place.settings("b", "--join", first.settings.advertise_peer_urls[0])
    async with client_of(first) as client:
        await client.member_add(list(joiner.advertise_peer_urls))
        # After the crash, the data directory has only the identity.
        ask = partial(ask_to_join, joiner.join, joiner.advertise_peer_urls, "b")
        joined = await replacement.retry_join(ask, print, forever=False)
        DataDir.open(joiner.data_dir, cluster_id=joined.cluster_id, member_id=joined.member_id).close(
            clean=False
        )
        await place.start(joiner)
        await until_voter(client, "b")


async def test_a_damaged_identity_is_reported_and_not_replaced(place: Place) -> None:
    settings = place.settings("a")
    await place.stop(await place.start(settings))
    (settings.data_dir / "IDENTITY").write_text("{")
    with pytest.raises(DataDirError, match="IDENTITY: damaged"):
        await place.start(settings)
    (settings.data_dir / "IDENTITY").write_text('{"format_version":1,"cluster_id":"x","member_id":"y"}')
    with pytest.raises(DataDirError, match="IDENTITY"):
        await place.start(settings)


async def test_a_duplicate_name_is_logged_once(place: Place, caplog: pytest.LogCaptureFixture) -> None:
    """The member works anyway, but the list shows it as unstarted and without client URLs."""
    first = await place.start(place.settings("a"))
    joiner = place.settings("b", "--name", "a", "--join", first.settings.advertise_peer_urls[0])
    async with client_of(first) as client:
        added = await client.member_add(list(joiner.advertise_peer_urls))
        await place.start(joiner, can_finish=False)

        async def logged() -> bool:
            return "cannot publish this member's name and addresses" in caplog.text

        await eventually(logged)
        await asyncio.sleep(3 * 2 * joiner.election_timeout)  # it keeps trying
        assert caplog.text.count("another member already has the name 'a'") == 1
        left = await client.member_remove(added.member.id)
        assert len(left.members) == 1


@pytest.mark.slow
async def test_concurrent_updates_through_different_members_are_both_kept(place: Place) -> None:
    """Each update contains the whole member as one server saw it, and must not undo the other's change."""
    first = await place.start(place.settings("a"))
    joiner = place.settings("b", "--join", first.settings.advertise_peer_urls[0])
    async with client_of(first) as one:
        await one.member_add(list(joiner.advertise_peer_urls))
        second = await place.start(joiner)
        await until_voter(one, "b")
        urls = [unused_url() for _ in range(41)]
        learner = (await one.member_add(urls[:1], learner=True)).member.id

        def described(server: Server) -> tuple[str, int]:
            """The learner's first peer URL and priority, as this server knows them."""
            member = server.replica.committed_configuration.member(learner)
            assert member is not None
            return member.peer_urls[0], member.priority

        async def move() -> None:
            for url in urls[1:]:
                await one.member_update(learner, [url])
                await asyncio.sleep(0)
                assert described(first)[0] == url

        async def prefer(other: Client) -> None:
            for number in range(1, 41):
                await other.change_members(priorities={learner: number})
                await asyncio.sleep(0)
                assert described(second)[1] == number

        async with client_of(second) as other:
            await asyncio.gather(move(), prefer(other))

            async def both_known() -> None:
                assert described(first) == described(second) == (urls[-1], 40)

            await comes_true(both_known)


async def test_a_single_founding_member_keeps_its_ids_when_its_address_changes(
    place: Place, caplog: pytest.LogCaptureFixture
) -> None:
    """A container gets a new address at each start."""
    server = await place.start(place.settings("a"))
    ids = server.cluster_id, server.node_id
    await place.stop()
    server = await place.start(place.settings("a"))
    assert (server.cluster_id, server.node_id) == ids
    async with client_of(server) as client:
        await client.put("a", "1")
    assert "differ from --initial-cluster" not in caplog.text


async def test_a_member_that_founded_alone_and_lost_its_data_returns_when_the_others_call(
    place: Place, caplog: pytest.LogCaptureFixture
) -> None:
    """Otherwise it would serve an empty store, and vote as if it had promised nothing."""
    first = await place.start(place.settings("a"))
    joiner = place.settings("b", "--join", first.settings.advertise_peer_urls[0])
    async with client_of(first) as client:
        await client.member_add(joiner.advertise_peer_urls)
        await place.start(joiner)
        await until_voter(client, "b")
    await place.stop(first)
    shutil.rmtree(first.settings.data_dir)
    forgetful = Server(first.settings)

    async def live() -> None:
        await forgetful.start()
        await forgetful.recover(await forgetful.replica.failed)

    async def waits() -> None:
        """It needs a majority, which a cluster of two members has lost."""
        assert "this member's data names no other" in caplog.text
        assert forgetful.node.status().state == "suspect"

    living = asyncio.create_task(live())
    try:
        await comes_true(waits)
    finally:
        forgetful.stop()
        await asyncio.gather(living, return_exceptions=True)
        await forgetful.close()


@pytest.mark.slow
async def test_the_first_list_of_members_has_the_client_addresses_of_all(place: Place) -> None:
    settings = [place.settings(name, "--election-timeout", "1000") for name in "abc"]
    founders = tuple((each.name, each.advertise_peer_urls) for each in settings)
    servers = await asyncio.gather(
        *(place.start(msgspec.structs.replace(each, initial_cluster=founders)) for each in settings)
    )

    async def first_list(server: Server) -> list[str]:
        async with client_of(server) as client:
            await client.get("a")
            return sorted(url for member in (await client.members()).members for url in member.client_urls)

    expected = sorted(url for each in settings for url in each.advertise_client_urls)
    assert await asyncio.gather(*map(first_list, servers)) == [expected] * 3


async def test_the_list_of_members_does_not_wait_long_for_a_founding_member(place: Place) -> None:
    settings = place.settings("a", "--unsafe-skip-bootstrap-check")
    other = place.settings("b", "--unsafe-skip-bootstrap-check")
    absent = place.settings("c")  # it has its own port, and is never started
    founders = [(each.name, each.advertise_peer_urls) for each in (settings, other, absent)]
    for each in (settings, other):
        await place.start(msgspec.structs.replace(each, initial_cluster=tuple(founders)))
    async with Client(f"{HOST}:{settings.listen_client[0].port}", timeout=PATIENCE) as client:
        for _ in range(2):
            listed = {member.name: member.client_urls for member in (await client.members()).members}
            assert listed["c"] == []
