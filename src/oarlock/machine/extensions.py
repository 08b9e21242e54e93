"""`Extensions`: the built-in locks and the TTLs of keys, which are replicated alongside a state machine.

Like client sessions, locks and TTLs are stored separately from the result of the application's `snapshot`
method. The snapshots and checksums of existing classes, including subclasses of the built-in collections, are
therefore unaffected.

The *feature level* says what the log and the snapshots may contain. A log entry raises it, so that earlier
entries keep their effect when they are replayed. The *epoch* separates a restored or recovered cluster from
its source. See `oarlock.library.member.features` for when both are logged.
"""

from __future__ import annotations

import heapq
import math
import weakref
from collections.abc import Callable
from functools import partial
from typing import Annotated, Any

import msgspec

from oarlock.decoders import msgpack_decoder
from oarlock.errors import UsageError, WrongVersion
from oarlock.machine import clock
from oarlock.machine.declare import StateMachine, command
from oarlock.machine.generics import hints_of
from oarlock.machine.lock_table import LockTable, Semaphore
from oarlock.machine.parts import by_prefix
from oarlock.machine.pydantic_models import fields_of, from_fields

BUILT_IN = "oarlock/"
"""The prefix of the built-in commands. The prefix cannot collide with a method or attribute name."""
LOCKS = f"{BUILT_IN}locks."
ENABLE, BEGIN_EPOCH = f"{BUILT_IN}enable", f"{BUILT_IN}begin_epoch"
"""The commands that only a member may propose."""
LEVEL = 2
"""The feature level of this release.

- 0: what 0.1 has.
- 1: the built-in locks, TTLs, delays and dead letters of 0.2.
- 2: epochs, commands for a part of a part, derived snapshots, details (`oarlock.machine.details`) and loans
  (`oarlock.machine.loans`).
"""
_OBSOLETE_MAX = 100
"""The expiry heap is never rebuilt while it has fewer than this many obsolete entries."""
_encode = msgspec.msgpack.Encoder(enc_hook=fields_of).encode


class NotEnabled(WrongVersion):
    """A call needs a feature level that the cluster does not have yet."""


class Epoch(msgspec.Struct, array_like=True, frozen=True):
    """The latest restore or forced recovery. All fields are 0 in a cluster that has had none."""

    number: int = 0
    """A number above all earlier fencing tokens and session IDs, and below all later ones."""
    cluster_id: int = 0
    origin: int = 0
    """The history ID of the bootstrapped cluster, by which clients recognize its successors."""
    offset: int = 0
    """How far the tokens are ahead of the wall clock."""


class StoredExtensions(msgspec.Struct, array_like=True, frozen=True):
    """The built-in locks and the TTLs of keys, as stored in a snapshot."""

    last_token: int
    semaphores: dict[str, Semaphore]
    deadlines: dict[str, tuple[msgspec.Raw, list[float]]]
    """Each collection's expiring keys and their deadlines, keyed by the collection's command prefix."""
    level: int = 1
    epoch: Epoch = Epoch()


class Deadlines:
    """The expiry times of the keys in one replicated collection.

    Args:
        battery: Returns the collection, or None if it no longer exists.
    """

    def __init__(self, battery: Callable[[], Any]) -> None:
        self.battery = battery
        self.by_key: dict[Any, float] = {}
        self._heap: list[tuple[float, int, Any]] = []
        """A heap of (deadline, serial, key), possibly with obsolete entries. The serial breaks ties."""
        self._serial = 0

    @property
    def earliest(self) -> float:
        heap = self._heap
        while heap and self.by_key.get(heap[0][2]) != heap[0][0]:
            heapq.heappop(heap)
        return heap[0][0] if heap else math.inf

    def add(self, key: Any, until: float) -> None:
        self.by_key[key] = until
        self._serial += 1
        heapq.heappush(self._heap, (until, self._serial, key))
        if len(self._heap) > 2 * len(self.by_key) + _OBSOLETE_MAX:
            current = {entry[2]: entry for entry in self._heap if self.by_key.get(entry[2]) == entry[0]}
            self._heap = sorted(current.values())

    def expire(self, now: float) -> list[Any]:
        """Delete the expired keys from the collection, and return them."""
        keys = []
        while self.earliest <= now:
            keys.append(key := heapq.heappop(self._heap)[2])
            del self.by_key[key]
            if (battery := self.battery()) is not None:
                battery.__oarlock_expire__(key)
        return keys


class Extensions(StateMachine):
    """The built-in locks and the TTLs of keys that belong to one state machine.

    Attributes:
        level: The feature level: see `LEVEL`.
        deadlines: The expiry times in each collection that has used TTLs, keyed by the collection's command
            prefix, such as "cache.".
        on_deadline: Called when a key gets a TTL.
        on_epoch: Called when an epoch begins.
    """

    def __init__(self, machine: StateMachine) -> None:
        self._machine = machine
        self.level = 0
        self.epoch = Epoch()
        self.on_epoch: Callable[[], None] = lambda: None
        self.locks = LockTable()
        self.deadlines: dict[str, Deadlines] = {}
        self.on_deadline: Callable[[float], None] = lambda until: None

    @command
    def enable(self, level: Annotated[int, msgspec.Meta(le=LEVEL)] = 1) -> None:
        self.level = max(self.level, level)

    @command
    def begin_epoch(self, cluster_id: int, source: int, microseconds: int) -> None:
        """End the sessions and tasks of the source's clients. Idempotent for each cluster.

        Their locks cannot be renewed, but last until they are released or expire: a holder may be cut off.

        The state cannot know how many tokens the source has issued since the backup, or another cluster from
        the same backup. But none issues a token per microsecond, so the wall clock is ahead of them all.

        Args:
            source: The history ID of the cluster from which this one was restored or recovered.
        """
        if self.epoch.cluster_id == cluster_id:
            return
        offset = self.epoch.offset
        if microseconds + offset <= self.locks.last_token:  # after `skip_tokens`, or if the clock is wrong
            offset = self.locks.last_token
        self.level = max(self.level, 2)
        self.epoch = Epoch(microseconds + offset, cluster_id, self.epoch.origin or source, offset)
        self.locks.last_token = self.epoch.number
        for part in by_prefix(self._machine).values():
            if hasattr(part, "__oarlock_release__"):
                part.__oarlock_release__()
        self.on_epoch()

    @property
    def next_expiry(self) -> float:
        """The cluster time at which the next key expires."""
        return min(each.earliest for each in self.deadlines.values()) if self.deadlines else math.inf

    def add_deadlines(self, battery: StateMachine) -> Deadlines:
        """Start tracking TTLs for a collection.

        Raises `UsageError` if the collection is neither the state machine nor one of its attributes.
        """
        for prefix, each in by_prefix(self._machine).items():
            if each is battery:
                self.deadlines[prefix] = Deadlines(partial(self._find, prefix))
                return self.deadlines[prefix]
        raise UsageError(
            f"keys can only expire in a {type(battery).__name__} that is the state machine or one of its "
            "attributes, not in one inside a container"
        )

    def encode(self) -> bytes:
        """Encode the state for a snapshot; return b"" if locks and TTLs are not enabled yet."""
        deadlines = {
            prefix: (msgspec.Raw(_encode(list(each.by_key))), list(each.by_key.values()))
            for prefix, each in sorted(self.deadlines.items())
            if each.by_key
        }
        newer = (self.level, self.epoch) if self.level > 1 else ()
        return (
            _encode((self.locks.last_token, self.locks.semaphores, deadlines, *newer)) if self.level else b""
        )

    def install(self, stored: StoredExtensions | None) -> None:
        """Restore the locks and TTLs from a snapshot, after the state machine itself has been restored."""
        stored = stored or StoredExtensions(0, {}, {}, 0)
        self.level, self.epoch = stored.level, stored.epoch
        self.locks.load(stored.last_token, stored.semaphores)
        self.deadlines.clear()
        for prefix, (keys, times) in stored.deadlines.items():
            if (battery := self._find(prefix)) is not None:  # unless the part is retired
                key_type = hints_of(battery.__oarlock_expire__, battery)["key"]
                decode = msgpack_decoder(list[key_type], from_fields).decode  # type: ignore[valid-type]
                deadlines = self.deadlines[prefix] = Deadlines(partial(self._find, prefix))
                for key, until in zip(decode(keys), times, strict=True):
                    deadlines.add(key, until)

    def _find(self, prefix: str) -> Any:
        """Look up a collection by its command prefix.

        The result is not cached, because `restore` may replace the collection.
        """
        found: Any = self._machine
        for name in prefix.split(".")[:-1]:
            found = getattr(found, "__dict__", {}).get(name)
        return found if hasattr(found, "__oarlock_expire__") else None


def encode_enable(level: int) -> bytes:
    """Encode the command that raises the feature level. Release 0.2 knows it only without an argument."""
    return _encode((ENABLE, (level,) if level > 1 else ()))


# ---- For the commands of batteries

_unreplicated: list[Deadlines] = []
"""The TTLs in collections that a unit test uses without a replica."""


def _expire_unreplicated(now: float) -> None:
    _unreplicated[:] = [each for each in _unreplicated if each.battery() is not None]
    for each in _unreplicated:
        each.expire(now)


clock.on_test_time.append(_expire_unreplicated)


def require_extensions() -> None:
    """Raise `UsageError` in an entry that a member of 0.2 has logged before it enabled its features."""
    if (extensions := clock.running_extensions()) is not None and not extensions.level:
        raise UsageError("this cluster had not enabled TTLs, delays and dead letters yet: try again")


def deadlines_of(battery: StateMachine) -> dict[Any, float]:
    """Return the expiry times of a collection's keys.

    Deleting a key from the returned dictionary removes the key's TTL.
    """
    found = _find_deadlines(battery)
    return {} if found is None else found.by_key


def prepare_expiry(battery: StateMachine, ttl: float) -> Callable[[Any], None]:
    """Return a function that makes a key expire after `ttl` seconds.

    Raises:
        UsageError: The TTL is invalid, or this cluster or collection cannot use TTLs. Call this function
            before changing any state, so that the error leaves the state intact.
    """
    if not 0 < ttl < math.inf:
        raise UsageError(f"a TTL must be a positive number of seconds, not {ttl}")
    until, extensions = clock.now() + ttl, clock.running_extensions()
    deadlines = _find_deadlines(battery)
    if extensions is not None:
        require_extensions()
        deadlines = deadlines or extensions.add_deadlines(battery)
        extensions.on_deadline(until)
    elif deadlines is None:
        _unreplicated.append(deadlines := Deadlines(weakref.ref(battery)))
    return partial(deadlines.add, until=until)


def _find_deadlines(battery: StateMachine) -> Deadlines | None:
    own: Deadlines | None = getattr(battery, "__oarlock_deadlines__", None)  # of a named structure
    if own is not None:
        return own
    extensions = clock.running_extensions()
    each: Deadlines
    for each in _unreplicated if extensions is None else extensions.deadlines.values():
        if each.battery() is battery:
            return each
    return None
