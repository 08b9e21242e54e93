"""The format of a recorded log, and the member that replays one.

The recorder runs this file with the source of a release. It imports nothing from `oarlock.library`, so files
can move there without a change here.
"""

import lzma
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Any
from zlib import crc32

import msgspec

import oarlock
from oarlock.machine import Command
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.clock import QueryClock
from oarlock.machine.values.calls import decode_call

DIRECTORY = Path(__file__).parent
SUFFIX = ".msgpack.xz"
_RESULT_BYTES_MAX = 2000
"""A longer result is stored as its digest."""


class Seen(msgspec.Struct, array_like=True, frozen=True):
    """What a member shows for one step."""

    results: list[Any]
    """For each call, its encoded result as `bytes`, or the class and the message of its error as a `str`."""
    size: tuple[int, int] | None = None
    """The size of all structures, and its limit. Only commands have this field and the following ones."""
    checksums: bytes | None = None
    """The checksums of the results, which members compare."""
    state: dict[str, int] | None = None
    """The checksums of the state, which members compare."""
    snapshot: tuple[int, int] | None = None
    """The length and the CRC-32 of a snapshot."""


class Step(msgspec.Struct, array_like=True, frozen=True):
    """Log entries that are applied together, or one query. Most steps have a single call."""

    time: int
    """The cluster time, in milliseconds."""
    level: int
    """The feature level before the step."""
    is_query: bool
    calls: list[bytes]
    seen: Seen


def load(path: Path) -> list[Step]:
    return msgspec.msgpack.decode(lzma.decompress(path.read_bytes()), type=list[Step])


def save(path: Path, steps: list[Step]) -> None:
    path.write_bytes(lzma.compress(msgspec.msgpack.encode(steps)))


def named_machine() -> Any:
    """Return the class of a ready member's state machine, whichever module defines it."""
    assert oarlock.connect, "the client imports the class"
    [found] = {
        each
        for each in _subclasses(oarlock.StateMachine)
        # A client derives a class of the same name, which no module has.
        if each.__module__.startswith("oarlock.")
        and vars(sys.modules[each.__module__]).get("Structures") is each
    }
    return found


def _subclasses(cls: type) -> Iterator[type]:
    for each in cls.__subclasses__():
        yield each
        yield from _subclasses(each)


class Member:
    """The state machine of a ready member, without Raft and without a disk."""

    def __init__(self) -> None:
        self.machine = named_machine()()
        self.adapter = MachineAdapter(self.machine)

    def apply(self, calls: list[bytes], time: int, *, is_leader: bool = True) -> list[bytes | str]:
        """Apply log entries. Only the member that has received the calls encodes their results."""
        first = self.adapter.applied_index + 1
        commands = [
            Command(index, 1, data, decode_call(data) if is_leader else None, time)
            for index, data in enumerate(calls, first)
        ]
        results = self.adapter.apply(commands, commands[-1].index)
        return [_shown(each) for each in results] if is_leader else []

    def ask(self, data: bytes) -> bytes | str:
        call = decode_call(data)
        spec = self.adapter.commands.queries[call.name]
        query: Callable[[], Any] = partial(getattr(self.machine, call.name), *spec.arguments_of(call))
        try:
            result = self.adapter.read(query, QueryClock(self.adapter.time))
        except (oarlock.OarlockError, ValueError) as error:
            return _shown(error)
        # The order of a set depends on the process's hash seed.
        return _shown(
            spec.results.encode_for(call.shape, result) if type(result) is not set else _sorted(result)
        )

    def see(self, results: list[bytes | str], entries: int) -> Seen:
        """Return what the member shows after it has applied this many entries with these results."""
        last, snapshot = self.adapter.applied_index, self.snapshot()
        checksums = self.adapter.fingerprints.between(last - entries + 1, last)
        size = self.machine.__oarlock_size__()
        return Seen(results, size, checksums, self._state_checksums(), (len(snapshot), crc32(snapshot)))

    def run(self, calls: list[bytes], time: int, is_query: bool) -> Seen:
        if is_query:
            return Seen([self.ask(each) for each in calls])
        return self.see(self.apply(calls, time), len(calls))

    def snapshot(self) -> bytes:
        with closing(self.adapter.capture()) as capture:
            return b"".join(capture.chunks())

    def restarted(self) -> Member:
        """Return a new member that has loaded a snapshot of this one."""
        member = Member()
        member.adapter.install(member.adapter.prepare([self.snapshot()]), self.adapter.applied_index)
        return member

    def _state_checksums(self) -> dict[str, int]:
        sums: dict[str, int] = {}
        state = self.adapter.capture_state()
        assert state is not None
        with closing(state):
            for _ in state.add_checksums(sums):
                pass
        return sums


def _sorted(items: set[str]) -> bytes:
    return msgspec.msgpack.encode(sorted(items))


def _shown(result: object) -> bytes | str:
    if isinstance(result, Exception):
        return f"{type(result).__name__}: {result}"
    assert isinstance(result, bytes), result
    if len(result) > _RESULT_BYTES_MAX:
        return msgspec.msgpack.encode(f"{len(result)} bytes, SHA-256 {sha256(result).hexdigest()}")
    return result


def difference(step: Step, first_index: int, seen: Seen) -> str | None:
    """Describe the first difference between a recorded step and its replay, or return None.

    Args:
        first_index: the log index of the step's first entry, or of the entry after a query.
    """
    for place, (then, now) in enumerate(zip(step.seen.results, seen.results, strict=True)):
        if then != now:
            where = (
                f"the query before entry {first_index}" if step.is_query else f"entry {first_index + place}"
            )
            call = _described(step.calls[place])
            return f"{where}, {call}: the result was {_decoded(then):.500}, and is now {_decoded(now):.500}"
    for field in ("size", "checksums", "state", "snapshot"):
        if (before := getattr(step.seen, field)) != (after := getattr(seen, field)):
            where = f"entry {first_index + len(step.calls) - 1}, {_described(step.calls[-1])}"
            return f"{where}: `{field}` was {before!r:.200}, and is now {after!r:.200}"
    return None


def _described(data: bytes) -> str:
    call = decode_call(data)
    return f"{call.name}({', '.join(f'{_decoded(bytes(each)):.80}' for each in call.arguments)})"


def _decoded(result: bytes | str) -> str:
    return result if isinstance(result, str) else repr(msgspec.msgpack.decode(result))
