"""Snapshots of a whole server: written as the flag says, sent to new members, and used at a start."""

import shutil

import pytest

from oarlock.client import Client, GetResponse
from oarlock.server.server import Server
from tests.polling import eventually
from tests.server.place import Place, client_of, until_voter

KEYS = 400
SOON = ("--snapshot-count", "100")


async def fill(client: Client) -> GetResponse:
    for number in range(KEYS):
        await client.put(f"{number:04}", f"value {number}")
    return await client.get("", prefix=True)


async def until_snapshot(server: Server) -> None:
    """Wait until a snapshot is written and the log before it is removed."""

    async def there() -> bool:
        status = server.replica.status()
        return status.snapshot.index > 0 and status.first_index > 1

    await eventually(there)


@pytest.mark.slow
async def test_after_a_power_failure_the_store_is_rebuilt_from_snapshot_and_log(place: Place) -> None:
    settings = place.settings("a", *SOON)
    server = await place.start(settings)
    async with client_of(server) as client:
        before = await fill(client)
        await until_snapshot(server)
    await place.stop(server)
    # A power failure leaves another boot ID, no clean mark, and a store with any contents.
    (settings.data_dir / "LAST_USE").write_text('{"boot_id":"another","closed":false}')
    with (settings.data_dir / "kv" / "data.mdb").open("r+b") as file:
        file.seek(8192)
        file.write(b"garbage" * 1000)
    server = await place.start(settings)
    async with client_of(server) as client:
        after = await client.get("", prefix=True)
    assert after.kvs == before.kvs
    assert after.header.revision == before.header.revision


@pytest.mark.slow
async def test_a_new_member_receives_the_snapshot_and_the_later_entries(place: Place) -> None:
    first = await place.start(place.settings("a", *SOON))
    async with client_of(first) as client:
        before = await fill(client)
        await until_snapshot(first)
        joiner = place.settings("b", "--join", first.settings.advertise_peer_urls[0], *SOON)
        await client.member_add(list(joiner.advertise_peer_urls))
        second = await place.start(joiner)
        await until_voter(client, "b")
        hashes = [(await client.hash_kv(before.header.revision)).hash]
    async with client_of(second) as client:
        hashes.append((await client.hash_kv(before.header.revision)).hash)
        assert (await client.get("", prefix=True)).kvs == before.kvs
    assert hashes[0] == hashes[1]


@pytest.mark.slow
async def test_a_server_replaces_a_deleted_snapshot_before_it_stops(place: Place) -> None:
    settings = place.settings("a")
    server = await place.start(settings)
    await server.replica.write_snapshot()
    shutil.rmtree(settings.data_dir / "snapshots")
    await place.stop(server)
    assert [*settings.data_dir.glob("snapshots/*.snap")]
    await place.start(settings)
