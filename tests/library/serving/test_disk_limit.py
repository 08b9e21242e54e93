"""What a ready member admits when its disk is small. `tests.ready.test_small_disks` fills real ones."""

import asyncio
import math
import os
from contextlib import suppress

import pytest

import oarlock
from oarlock.library.named.state.structures import Structures
from oarlock.machine.values.calls import decode_call, encode_call
from oarlock.storage.files import DiskUsage, RealFiles
from tests.polling import comes_true, until

MIB = 1 << 20


class Disk:
    """A file system of 16 MiB as a member sees it. Other programs use `foreign` bytes of it."""

    total = 16 * MIB

    def __init__(self, directory):
        self.directory, self.foreign = directory, 0

    @property
    def free(self):
        used = self.foreign
        for parent, _, names in os.walk(self.directory):
            for name in names:
                with suppress(FileNotFoundError):
                    used += os.stat(os.path.join(parent, name)).st_size
        return max(self.total - used, 0)


@pytest.fixture
def disk(tmp_path, monkeypatch):
    found = Disk(tmp_path)
    monkeypatch.setattr(RealFiles, "space", lambda self, path: DiskUsage(found.total, found.free))
    return found


async def start(members):
    """Return a member that knows its disk, that member's `DiskLimit`, and a client."""
    member = await members.start(kind=Structures)
    limit = member._access.frontend.disk_limit
    await until(lambda: limit.limit < math.inf)
    return member, limit, members.connect(kind=Structures)


@pytest.mark.slow
async def test_deleting_makes_room_although_the_old_snapshot_has_taken_it(members, disk):
    member, limit, client = await start(members)
    backlog = client.queue("backlog", bytes)
    for _ in range(8):
        await backlog.put(os.urandom(MIB // 2))
    await member.snapshot()
    disk.foreign = 9 * MIB // 2
    await until(lambda: limit.limit < 1.5 * MIB)
    await client.delete("backlog")

    async def put():
        await client.counter("hits").pop("a")  # In a pause of all writes, the member would take a snapshot.
        return await backlog.put(bytes(3 * MIB // 2))

    await comes_true(put, oarlock.OutOfSpace)


async def test_small_commands_that_are_pending_do_not_keep_a_large_one_out(members, disk):
    member, limit, _ = await start(members)
    large = encode_call(Structures.dict_set, ("blobs", "a", bytes(MIB)), {})
    small = encode_call(Structures.counter_add, ("hits", "a"), {})

    def propose(data):
        return member._access.frontend.submit(data, bytes, 60.0)

    member._access.frontend.runtime.pace.window = 1000
    pending = [propose(small) for _ in range(100)]
    limit.check(decode_call(large), len(large))
    pending.append(propose(large))
    limit.check(decode_call(small), len(small))
    with pytest.raises(oarlock.Busy, match="other large commands are waiting"):
        limit.check(decode_call(large), len(large))
    await asyncio.gather(*pending)


@pytest.mark.slow
@pytest.mark.parametrize("in_transaction", [False, True])
async def test_unread_messages_cannot_take_the_room_for_a_snapshot(members, disk, in_transaction):
    _, limit, client = await start(members)
    news, control = client.channel("news", bytes), client.channel("control", bytes)

    async def broadcast(channel, size):
        if not in_transaction:
            return await channel.broadcast(bytes(size))
        async with client.transaction() as tx:
            subscribers = tx.on(channel).broadcast(bytes(size))
        return subscribers.result

    async def flood():
        for _ in range(10):
            await broadcast(news, MIB // 2)

    async with await client.consumer(news):
        with pytest.raises(oarlock.OutOfSpace):
            await flood()
        assert await broadcast(control, MIB) == 0  # Nobody subscribes, so nothing is stored.
    await client.queue("backlog", bytes).put(bytes(MIB))
    disk.foreign = disk.total
    await until(lambda: limit.limit < MIB)
    async with await client.consumer(control):
        assert await broadcast(control, 1000) == 1
