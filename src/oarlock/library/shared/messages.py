"""The messages between a worker and the member's process, in the same frames as those between members.

A worker first sends a `Hello`. The answer is `StatusUpdate` if the worker may use the member, or else a
`Failure`, after which the connection ends. Each request of the worker has a number, which its `Result` or
`Failure` repeats. Greetings and `StatusUpdate` have the number 0.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import msgspec

from oarlock.decoders import msgpack_decoder
from oarlock.errors import UsageError
from oarlock.library.access import ClusterView
from oarlock.library.assembly import Assembly
from oarlock.library.changes import StateChange
from oarlock.library.shared.failures import Failure
from oarlock.library.shared.type_reference import Program, TypeReference
from oarlock.raft import NodeId
from oarlock.raft.types import Change
from oarlock.runtime import RuntimeLimits, Status
from oarlock.wire.framing import FRAME_BYTES_MAX, FrameKind, FrameReader, encode_frame

_READ_BYTES = 1 << 18
_ARGUMENTS = {
    "founders": "initial_cluster",
    "address": "listen",
    "client_urls": "monitor",
    "policy": "snapshots",
}
"""The arguments of `Replica` that determine fields with other names."""


class Hello(msgspec.Struct, frozen=True):
    """The member that a worker expects: its state machine and its settings."""

    machine: TypeReference
    settings: Assembly
    """Without the directory, which is where the worker has found the member."""
    code: int = 0
    """See `oarlock.library.source_code`."""

    @classmethod
    def of(cls, machine: TypeReference, assembly: Assembly, code: int = 0) -> Hello:
        """Describe the member of a `Replica`. Each worker can have a request timeout of its own."""
        seconds = RuntimeLimits().request_timeout
        limits = msgspec.structs.replace(assembly.limits, request_timeout=seconds)
        return cls(machine, msgspec.structs.replace(assembly, data_dir=None, limits=limits), code)

    def check(self, worker: Hello) -> None:
        """Raise `UsageError` if a later worker expects another member than the first one."""
        what = ""
        if worker.machine != self.machine:
            what = f"with the state machine {self.machine}, not {worker.machine}"
        elif name := _different_field(self.settings, worker.settings):
            what = f"with another value of {_ARGUMENTS.get(name, name)}"
        if what:
            raise UsageError(
                f"other processes share the member in this data_dir {what}: give all of them the same "
                "arguments, or end them before you start the changed program"
            )


class Start(msgspec.Struct, frozen=True):
    """Everything that the member's process needs to start."""

    data_dir: bytes
    greeting: Hello
    program: Program


class Submit(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Replicate a command."""

    call: bytes
    timeout: float


class Query(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Read the state."""

    call: bytes
    max_staleness: float
    timeout: float


class WaitForLeader(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Wait until there is a leader."""

    timeout: float


class ChangeMembership(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """Change the members of the cluster."""

    change: Change
    timeout: float


class TransferLeadership(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """Transfer the leadership of this member."""

    target: NodeId
    timeout: float


class NextChange(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """Wait until the state has changed after this index of the log. At the timeout, the result is empty."""

    after: int
    timeout: float


class Upgrade(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """Switch the version of the state machine."""

    timeout: float


class WriteSnapshot(msgspec.Struct, frozen=True, array_like=True, tag=8):
    """Write a snapshot, or a backup if there is an absolute path."""

    backup: bytes
    timeout: float


Request = (
    Submit
    | Query
    | WaitForLeader
    | ChangeMembership
    | TransferLeadership
    | NextChange
    | Upgrade
    | WriteSnapshot
)


class Result(msgspec.Struct, frozen=True, tag="result"):
    """The result of a request."""

    value: bytes = b""


class StatusUpdate(msgspec.Struct, frozen=True, tag="news"):
    """A report of the member on the cluster and on itself. It is sent when something has changed."""

    view: ClusterView
    status: Status
    removed: str = ""
    """How the member learned that it was removed from the cluster; "" if it was not."""


Answer = Result | Failure | StatusUpdate

decode_start = msgpack_decoder(Start).decode
decode_change = msgpack_decoder(StateChange).decode
decode_greeting = msgpack_decoder(Hello).decode
_requests: msgspec.msgpack.Decoder[Request] = msgpack_decoder(Request)  # type: ignore[arg-type]
_answers: msgspec.msgpack.Decoder[Answer] = msgpack_decoder(Answer)  # type: ignore[arg-type]
decode_request, decode_answer = _requests.decode, _answers.decode
encode = msgspec.msgpack.Encoder().encode


def frame(number: int, message: Hello | Request | Answer) -> bytes:
    """Encode a message. Raises `UsageError` if it is too large."""
    data = encode(message)
    if len(data) > FRAME_BYTES_MAX:
        raise UsageError(
            f"a request or result of {len(data)} bytes is too large for a shared Replica: the limit is "
            f"{FRAME_BYTES_MAX}, so pass it in several parts"
        )
    return encode_frame(FrameKind.MESSAGES, number, data)


async def receive(reader: asyncio.StreamReader) -> AsyncIterator[tuple[int, bytes]]:
    """Yield the number and the content of each message until the connection ends. Raises `WireError`."""
    frames = FrameReader()
    while data := await reader.read(_READ_BYTES):
        for each in frames.feed(data):
            yield each.group, each.payload


def _different_field(one: msgspec.Struct, other: msgspec.Struct) -> str:
    """Return the name of a field that differs, in the innermost struct, or ""."""
    for name in one.__struct_fields__:
        ours, theirs = getattr(one, name), getattr(other, name)
        if ours == theirs:
            continue
        if isinstance(ours, msgspec.Struct) and type(ours) is type(theirs):
            return _different_field(ours, theirs)
        return name
    return ""
