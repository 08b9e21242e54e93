"""A member rewrites its store while clients write, and if that fails, nothing has changed."""

import asyncio
from itertools import count

import pytest

from oarlock.errors import OarlockError
from oarlock.server.kv.file import lmdb_env, shrinking
from tests.server.place import Place, client_of


@pytest.mark.slow
async def test_no_write_is_lost_while_the_store_is_rewritten(
    place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shrinking, "_STEP_RECORDS", 3)
    settings = place.settings("a")
    server = await place.start(settings)
    written: list[bytes] = []
    async with client_of(server) as client:

        async def write() -> None:
            for number in count():
                await client.put(key := b"k%06d" % number, "v")
                written.append(key)
                if defragmenting.done():
                    return

        async def defragment() -> None:
            for _ in range(3):
                await client.put("before", "v")
                await asyncio.gather(client.defragment(), client.defragment())

        defragmenting = asyncio.create_task(defragment())
        await asyncio.gather(write(), defragmenting)
        hashed = (await client.hash_kv()).hash
    await place.stop()
    async with client_of(await place.start(settings)) as client:
        assert [pair.key for pair in (await client.get("k", prefix=True)).kvs] == written
        assert (await client.hash_kv()).hash == hashed


@pytest.mark.parametrize("problem", ["full disk", "failing disk"])
async def test_a_member_goes_on_if_its_store_cannot_be_rewritten(
    place: Place, monkeypatch: pytest.MonkeyPatch, problem: str
) -> None:
    def fail(*_: object) -> None:
        raise OSError("failing disk")

    server = await place.start(place.settings("a"))
    async with client_of(server) as client:
        await client.put("k", "1")
        with monkeypatch.context() as patched:
            if problem == "full disk":
                patched.setattr(lmdb_env, "free_bytes", lambda _: 1 << 20)
            else:
                patched.setattr(shrinking, "_some", fail)
            with pytest.raises(OarlockError, match=r"space exceeded|failing disk"):
                await client.defragment()
        await client.put("k", "2")
    assert not [path for path in (server.settings.data_dir / "kv").iterdir() if path.is_dir()]
