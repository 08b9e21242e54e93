"""For arbitrary bytes, each parser returns a value or raises its documented exception."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from oarlock.errors import DataDirError, StorageError, WireError
from oarlock.machine.adapter import MachineAdapter
from oarlock.raft import Configuration, Member, decode_configuration, encode_configuration
from oarlock.server.kv import commands
from oarlock.server.kv.errors import MalformedCommand
from oarlock.storage import DataDir, MemoryFiles
from oarlock.wire.entries import decode_batch
from oarlock.wire.handshake import decode_handshake
from oarlock.wire.messages import decode_messages
from tests.library.test_replica import Counter


class Kept(Counter):
    def snapshot(self) -> dict[str, int]:
        return {"value": self.value}

    def restore(self, state: dict[str, int]) -> None:
        self.value = state["value"]


def decode_identity(data: bytes) -> None:
    files, path = MemoryFiles(), Path("/data")
    files.make_dir(path)
    files.create(path / "IDENTITY").pwrite(data, 0)
    DataDir.identity(path, files)


def restore(data: bytes) -> None:
    MachineAdapter(Kept()).prepare(iter([data]))


configuration = Configuration((1, 2), (), (), (Member(1, "a", ("http://a:1",)), Member(2, "b")))
PARSERS: dict[str, tuple[Callable[[bytes], Any], type[Exception], bytes]] = {
    "configuration": (decode_configuration, WireError, encode_configuration(configuration)),
    "messages": (decode_messages, WireError, msgspec.msgpack.encode([[2, 1, 2, 3, False, "why"]])),
    "handshake": (decode_handshake, WireError, msgspec.msgpack.encode([3, "why", 1])),
    "batch": (decode_batch, WireError, msgspec.msgpack.encode([[1, 2, 3], [[1, 1, 0, b"a", 5]]])),
    "identity": (decode_identity, DataDirError, b'{"format_version":1,"cluster_id":"a","member_id":"b"}'),
    "snapshot": (restore, StorageError, b"".join(MachineAdapter(Kept()).capture().chunks())),
    **{
        f"command {kind[0]}": (
            lambda data, kind=kind: commands.decode(kind + data),
            MalformedCommand,
            msgspec.msgpack.encode(["a", 2, 3]),
        )
        for kind in (commands.LEASE_KEEP_ALIVE, commands.COMPARE, commands.GRANT_TOKEN, commands.RENEW_TOKEN)
    },
}
NESTED = st.sampled_from([b"\x91", b"\x81\xa0", b"["]).map(lambda opening: opening * 5000)


@pytest.mark.sampled(2)
@pytest.mark.slow
@pytest.mark.parametrize("name", PARSERS)
@given(data=st.data())
def test_arbitrary_bytes_give_a_value_or_the_error_of_the_parser(name: str, data: st.DataObject) -> None:
    parse, error, sound = PARSERS[name]
    place = data.draw(st.integers(0, len(sound)))
    noise = data.draw(st.binary(max_size=8) | NESTED | st.just(b"\xa2\xff\xff"))
    for mutated in (noise, sound[:place] + noise + sound[place + data.draw(st.integers(0, 8)) :]):
        try:
            parse(mutated)
        except error:
            pass
