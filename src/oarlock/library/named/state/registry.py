"""`Registry`: keeps the named structures, accounts for their size, and writes their snapshots."""

import math
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator
from functools import cache, partial
from itertools import chain
from typing import Any

import msgspec

from oarlock.batteries import Full
from oarlock.decoders import msgpack_decoder
from oarlock.errors import UsageError
from oarlock.library.named.state.consumer_table import CONSUMERS, ConsumerTable
from oarlock.library.named.state.kinds import CounterKind, DictKind, Header, Keyed, SetKind, Structure
from oarlock.library.named.state.operations import changes_all
from oarlock.library.named.state.queue_kind import QueueKind
from oarlock.library.named.state.rehearsal import Change
from oarlock.machine import StateMachine, now
from oarlock.machine.built_in.cleanup import running_cleanup
from oarlock.machine.built_in.extensions import deadlines_of, prepare_expiry
from oarlock.machine.encoding.incremental import CopyOnWriteMachine, FrozenState, freeze
from oarlock.machine.levels import Since
from oarlock.machine.topics import topics

NAMES_MAX = 20_000
"""Limit on the structures, each of which a snapshot has to visit on the event loop."""
NAME_MAX = 200
BYTES_MAX = 512 << 20
"""The initial limit on the total size, which approximates the memory that the structures take."""
_encode = msgspec.msgpack.Encoder().encode
_KINDS: dict[str, type[Structure]] = {each.kind: each for each in (DictKind, CounterKind, SetKind, QueueKind)}


class Stored(msgspec.Struct, array_like=True, frozen=True):
    """All structures, as a snapshot stores them. A field that is added later needs a default."""

    bytes_max: int
    last_token: int
    rows: list[bytes]
    """For each structure: its `Header`, its schemas, items and deadlines, each encoded separately.

    The rows of the `ConsumerTable` follow.
    """


class Registry(StateMachine, CopyOnWriteMachine):
    """The state of `Structures`, without its commands and queries."""

    def __init__(self) -> None:
        self._structures: dict[str, Structure] = {}
        self._bytes, self._bytes_max = 0, BYTES_MAX
        self._last_token = 0
        """The highest token or job ID of a deleted queue, which a client may still use."""
        self._consumers = ConsumerTable()
        self._touched: list[Hashable] = []
        """The topics of the latest command of a consumer. They are not part of the state."""
        self._captures: list[_Rows] = []
        self._level = 0
        """The feature level of the cluster."""
        self._rehearsed = False
        """Whether the steps of a transaction are running, whose growth has been checked as a whole."""
        self._changed: list[Hashable] | None = None
        """The topics of the latest transaction."""

    # ---- Reading and changing a structure

    def _find[S: Structure](self, kind: type[S], name: str) -> S | None:
        """Return a structure, or None. Raises `UsageError` if one of another kind has the name."""
        found = self._structures.get(name)
        if found is None or isinstance(found, kind):
            return found
        raise found.wrong_kind(kind.kind, name)

    def _new[S: Structure](self, kind: type[S], name: str) -> S:
        """Return an empty structure, without storing it."""
        check_name(name)
        found = kind()
        if isinstance(found, QueueKind):
            found.battery._last_token = self._last_token
        found.enter_level(self._level)
        return found

    def _read[S: Structure](self, kind: type[S], name: str) -> S:
        """Return a structure for a query, which must not change it. One that does not exist is empty."""
        found: S = self._find(kind, name) or _empty(kind.kind)
        return found

    def _read_keys[K: Keyed](self, kind: type[K], name: str, keys: Collection[str]) -> K:
        """Like `_read`, for a query that reads only these keys, and so can be a step of a transaction."""
        return self._read(kind, name)

    def _change[S: Structure, *Arguments, R](
        self,
        kind: type[S],
        name: str,
        change: Callable[[S, *Arguments], R],
        *arguments: *Arguments,
        creates: bool = False,
        growth: Callable[[Change[S]], object] | None = None,
    ) -> R:
        """Call `change` with a structure and the arguments, account for its effect, and return its result.

        Args:
            creates: Whether the command creates a structure that does not exist. Otherwise, it runs on an
                empty one, which is then dropped.
            growth: For a command that may make the structure grow: rehearses it, to tell if it fits.
        """
        found = self._find(kind, name)
        if growth is not None and self._level < Since.REFUSES_ONLY_GROWTH:
            self._need_total_room(1)  # compat-data: 0.3 refuses every such command at the limit.
            growth = None
        if found is None:
            if creates:
                self._need_name()
            found = self._new(kind, name)
        is_limited = found.budget is not None or self._bytes >= self._bytes_max
        if growth is not None and is_limited and not self._rehearsed:
            self._need_room(name, found, growth)
        self._preserve(name, found)
        result = change(found, *arguments)
        if creates:
            self._structures[name] = found
        self._settle(name, found)
        return result

    def _change_keys[K: Keyed, R](
        self,
        kind: type[K],
        name: str,
        keys: Collection[str],
        change: Callable[[K], R],
        *,
        grows: bool,
        creates: bool = False,
    ) -> R:
        """Call `change` with a dictionary, a counter or a set, of which it reads and changes only `keys`.

        Near a limit and in a transaction, `change` is first called with a copy that has only these keys,
        without their TTLs. It must raise before it changes anything.

        Args:
            grows: Whether it may add a key or lengthen a value. The command then creates a structure that
                does not exist, and fails if it would exceed a limit.
            creates: Whether the command creates the structure even though it does not grow.
        """
        if not grows:
            return self._change(kind, name, change, creates=creates)
        return self._change(kind, name, change, creates=True, growth=lambda copy: copy.on_keys(keys, change))

    def _need_name(self, created: int = 0) -> None:
        """Raise `Full` unless there can be one more structure, after `created` others."""
        if len(self._structures) + created >= NAMES_MAX:
            raise Full(f"there are {NAMES_MAX:,} structures, which is the limit: delete some, or use keys")

    def _need_room[S: Structure](self, name: str, found: S, rehearse: Callable[[Change[S]], object]) -> None:
        """Raise `Full` unless a structure may grow as much as it does in a rehearsal."""
        rehearse(change := Change(found))
        found.need_room(name, growth := change.growth)
        self._need_total_room(growth)

    def _need_total_room(self, growth: int) -> None:
        if growth > 0 and self._bytes >= self._bytes_max:
            # compat-data: 0.3 has another text, which sessions store for a retry.
            command = "limit" if self._level >= Since.REFUSES_ONLY_GROWTH else "call limit"
            raise Full(
                f"the structures have {self._bytes:,} bytes, and their limit is {self._bytes_max:,}: remove "
                f"items, or raise the limit with `oarlock replica {command} BYTES`"
            )

    def _preserve(self, name: str, found: Structure) -> None:
        """Keep the contents of a structure for the snapshots in progress, before it changes."""
        if self._captures:
            self._captures = [each for each in self._captures if each.reading]
            for each in self._captures:
                each.preserve(name, found)

    def _settle(self, name: str, found: Structure) -> None:
        """Account for a change, and have the structure visited when its next key expires."""
        size = found.size
        self._bytes += size - found.counted
        found.counted = size
        if (due := found.deadlines.earliest) < math.inf and due < deadlines_of(self).until(name):
            schedule: Callable[..., None] = prepare_expiry(self, due - now() + 1)
            schedule(name, until=due)

    @topics(changes_all)
    def __oarlock_expire__(self, key: str) -> None:
        found = self._structures[key]
        self._preserve(key, found)
        cleanup = running_cleanup()
        if found.expire(cleanup) and cleanup is not None:
            cleanup.add_sweep(found, partial(self._sweep, key, found))
        self._settle(key, found)

    def _sweep(self, name: str, found: Structure, limit: int) -> int:
        self._preserve(name, found)
        return found.deadlines.sweep(limit)

    def __oarlock_release__(self) -> None:
        for name, each in self._structures.items():
            if isinstance(each, QueueKind):
                self._preserve(name, each)
                each.battery.__oarlock_release__()

    def __oarlock_level__(self, level: int) -> None:
        self._level = level
        for name, each in self._structures.items():
            if each.level != level:
                self._preserve(name, each)
                each.enter_level(level)
        self._add_up()

    def _add_up(self) -> None:
        for each in self._structures.values():
            each.counted = each.size
        self._bytes = sum(each.counted for each in self._structures.values())

    def __oarlock_size__(self) -> tuple[int, int]:
        return self._bytes + self._consumers.channels._bytes, self._bytes_max

    def __oarlock_named__(self, name: str) -> Any:
        """Return the battery that a call's first argument selects, or None."""
        return self._structures[name].battery if name in self._structures else None

    # ---- Snapshots

    def snapshot(self) -> Stored:
        frozen, reading = freeze(self)
        rows = list(frozen.items)
        reading.clear()
        return Stored(self._bytes_max, self._last_token, rows)

    def _freeze(self) -> FrozenState:
        size = sum(each.row_count for each in self._structures.values())
        consumers = self._consumers.rows()
        rows = _Rows(self._structures.copy(), self._readers[-1], consumers)
        self._captures = [*(each for each in self._captures if each.reading), rows]
        return FrozenState((self._bytes_max, self._last_token), size + len(consumers), rows)

    def restore(self, state: Stored) -> None:
        self._structures, self._consumers, rows = {}, ConsumerTable(), iter(state.rows)
        for header in map(msgpack_decoder(Header).decode, rows):
            if header.kind == CONSUMERS:
                self._consumers = ConsumerTable.load(header, rows)
                continue
            self._structures[header.name] = found = _KINDS[header.kind]()
            found.load(header, rows)
        self._add_up()
        self._bytes_max, self._last_token = state.bytes_max, state.last_token

    def unload(self) -> list[Any]:
        """Give up the structures, to make room for those of a snapshot. Only `restore` may follow.

        Returns:
            The structures, or nothing while a capture still reads them. The call then has to be repeated.
        """
        if any(each.reading for each in self._captures):
            return []
        unloaded, self._structures, self._captures = self._structures, {}, []
        return [unloaded]


class _Rows:
    """The rows of a snapshot, which are encoded when a worker thread reads them.

    Freezing thousands of structures at once would block the event loop. So a structure is frozen just before
    its first change, and until then the thread reads the structure itself.
    """

    def __init__(self, structures: dict[str, Structure], reading: list[bool], last: list[Any]) -> None:
        self._last = last
        self._structures, self.reading = structures, reading
        self._preserved: dict[str, Iterable[Iterable[Any]]] = {}

    def preserve(self, name: str, found: Structure) -> None:
        if name not in self._preserved and self._structures.get(name) is found:
            self._preserved[name] = found.rows(name, found.battery, self.reading)

    def __iter__(self) -> Iterator[bytes]:
        preserved = self._preserved
        for name, each in self._structures.items():
            done = 0
            for row in self._until_changed(name, each):
                yield row
                done += 1
            for place, item in enumerate(chain.from_iterable(preserved.get(name, ()))):
                if place >= done:  # unlike `islice`, this lets other threads run
                    yield _encode(item)
        yield from map(_encode, self._last)

    def _until_changed(self, name: str, found: Structure) -> Iterator[bytes]:
        """Yield rows of the structure itself, for as long as no command has begun to change it."""
        if name in self._preserved:
            return
        try:
            # Freezing changes a battery, which this thread must not do.
            live = found.rows(name, _twin(found.battery), self.reading)
            for row in map(_encode, chain.from_iterable(live)):
                if (
                    name in self._preserved
                ):  # checked after encoding, because a change may have begun meanwhile
                    return
                yield row
        except Exception:
            if name not in self._preserved:  # Otherwise, a value that was read last is gone, or is new.
                raise


@cache
def _empty(kind: str) -> Any:
    """Return what a query reads in place of a structure that does not exist. It must not be changed."""
    return _KINDS[kind]()


def _twin(battery: Any) -> Any:
    """Return a shallow copy of a battery for a snapshot. After `copy`, it could hide no more keys."""
    twin = object.__new__(type(battery))
    vars(twin).update(vars(battery).copy())
    return twin


def kind_named(kind: str) -> type[Structure]:
    """Return the class of a kind of structure. Raises `UsageError`."""
    if kind not in _KINDS:
        raise UsageError(f"the kind of a structure is one of {', '.join(_KINDS)}, not {kind!r:.50}")
    return _KINDS[kind]


def check_name(name: object) -> None:
    """Raise `UsageError` unless this is a valid name for a structure."""
    if not (isinstance(name, str) and 0 < len(name) <= NAME_MAX):
        raise UsageError(
            f"the name of a structure is a string of 1 to {NAME_MAX} characters, not {name!r:.50}"
        )
