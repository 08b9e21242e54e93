"""The entries and snapshots of a cluster with builds, as Oarlock 0.7 stores them."""

import pytest

import oarlock
from oarlock.machine import Command
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.backends.bytes import ChunkSource
from oarlock.machine.built_in.tenure import Build, Tenure, encode_tenure, stamped
from oarlock.machine.dispatcher import Dispatcher
from oarlock.machine.values.calls import decode_call

ENABLE = b"\x92\xaeoarlock/enable\x91\x04"
FIRST = b"\x92\xb4oarlock/begin_tenure\x91\x94\x01\xa1A\xc2\x00"
SECOND = b"\x92\xb4oarlock/begin_tenure\x91\x94\x02\xa1B\xc2\x00"
PLAIN = b"\x92\xa5apply\x91\xc4\x01x"
IN_FIRST = b"\x9c\xa5apply\x91\xc4\x01a\x00\x00\x00\xc0\x00\xc0\x00\xc2\xc2\x01"
IN_SECOND = b"\x9c\xa5apply\x91\xc4\x01b\x00\x00\x00\xc0\x00\xc0\x00\xc2\xc2\x02"
LOG = [ENABLE, PLAIN, FIRST, PLAIN, IN_FIRST, SECOND, FIRST, IN_SECOND, IN_FIRST, IN_SECOND]


class Text(oarlock.StateMachine):
    text: bytes = b""

    @oarlock.command
    def apply(self, data: bytes) -> None:
        self.text += data


class BatchedText:
    """A low-level `Machine` that gets several commands at once."""

    applied_index, can_snapshot, batches, text = 0, True, True, b""

    def apply(self, commands, applied_index):
        self.text += b"".join(each.data for each in commands)
        return [None] * len(commands)

    def capture(self):
        return ChunkSource(lambda: iter([self.text]), self.close)

    def prepare(self, chunks):
        return b"".join(chunks)

    def install(self, prepared, applied_index):
        self.text = prepared

    def close(self):
        pass


SNAPSHOTS = {
    Text: (
        "9906009081a474657874c404786162620180960080800494000000009402a142c20081a09285a46b696e64a67265636f"
        "7264a5696e6e65729101a56e616d657391a474657874a676616c7565739190a56c6162656ca45465787481a46b696e64"
        "a5627974657380"
    ),
    BatchedText: ("c10400000013930090960080800494000000009402a142c20078616262"),
}
"""The states after `LOG`: in format 6, and in format 4 of a `Machine`."""


def apply(adapter: MachineAdapter, log: list[bytes]) -> list[object]:
    commands = [Command(index, 1, data) for index, data in enumerate(log, adapter.applied_index + 1)]
    return adapter.apply(commands, commands[-1].index)


def test_the_entries_keep_their_encoding() -> None:
    assert encode_tenure(Tenure(1, "A")) == FIRST
    with_sources = FIRST.replace(b"\x94", b"\x96") + b"\x07\x91\x08"
    assert encode_tenure(Tenure(1, "A", sources=7, commands=(8,))) == with_sources
    assert stamped(decode_call(PLAIN.replace(b"x", b"a")), 1)[1] == IN_FIRST


@pytest.mark.parametrize("kind", SNAPSHOTS)
def test_a_command_is_void_outside_its_tenure(kind) -> None:
    results = apply(MachineAdapter(machine := kind()), LOG)
    assert machine.text == b"xabb"
    assert [place for place, each in enumerate(results) if isinstance(each, oarlock.Busy)] == [3, 8]


@pytest.mark.parametrize("kind", SNAPSHOTS)
def test_a_stored_snapshot_has_the_tenure(kind) -> None:
    adapter = MachineAdapter(machine := kind())
    adapter.install(adapter.prepare([bytes.fromhex(SNAPSHOTS[kind])]), len(LOG))
    assert adapter.extensions.tenure == Tenure(2, "B")
    apply(adapter, [IN_FIRST, IN_SECOND])
    assert machine.text == b"xabbb"


def test_a_replay_without_a_gate_refuses_the_command_of_another_build() -> None:
    adapter = MachineAdapter(Text())
    adapter.apply = Dispatcher(adapter, lambda index: adapter.extensions.tenure.allows(Build("A"))).apply
    with pytest.raises(oarlock.IncompatibleCode, match="only the build 'B' may execute the entry at index 8"):
        apply(adapter, LOG)
