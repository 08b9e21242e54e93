"""`Extensions`: the built-in locks and the TTLs of keys, which are replicated alongside a state machine.

Like client sessions, locks and TTLs are stored separately from the result of the application's `snapshot`
method. The snapshots and checksums of existing classes, including subclasses of the built-in collections, are
therefore unaffected.

So are the feature level (see `oarlock.machine.levels`) and the *epoch*, which separates a restored or
recovered cluster from its source. See `oarlock.library.versions.features` for when both are logged.
"""

import math
import weakref
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import islice
from typing import Annotated, Any
from zlib import crc32

import msgspec

from oarlock.errors import UsageError, WrongVersion
from oarlock.machine import clock
from oarlock.machine.built_in.cleanup import Cleanup
from oarlock.machine.built_in.deadlines import Deadlines, FrozenDeadlines
from oarlock.machine.built_in.lock_table import LockTable, Semaphore
from oarlock.machine.built_in.tenure import Tenure
from oarlock.machine.declare import StateMachine, command
from oarlock.machine.encoding.codec import Codec
from oarlock.machine.encoding.encoded import array_header, map_header
from oarlock.machine.encoding.former_names import current_name
from oarlock.machine.encoding.pydantic_models import fields_of
from oarlock.machine.levels import LEVEL, Since
from oarlock.machine.parts import by_prefix
from oarlock.machine.values.generics import hints_of
from oarlock.machine.versions import BUILT_IN

LOCKS = f"{BUILT_IN}locks."
ENABLE, BEGIN_EPOCH = f"{BUILT_IN}enable", f"{BUILT_IN}begin_epoch"
"""The commands that only a member may propose."""
_SLICE_KEYS = 1024
"""How many keys or deadlines a snapshot's thread encodes at a time, while it holds the GIL."""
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
    tenure: Tenure = Tenure()


class PreparedExtensions(StoredExtensions, frozen=True, kw_only=True):
    """`StoredExtensions` of which a worker thread has loaded the TTLs of the large collections."""

    loaded: dict[str, Deadlines]


class Extensions(StateMachine):
    """The built-in locks and the TTLs of keys that belong to one state machine.

    Args:
        on_epoch: Is called when an epoch begins. A client, which runs no commands, needs none.

    Attributes:
        level: The feature level: see `oarlock.machine.levels`.
        tenure: Says which build is in force.
        deadlines: The expiry times in each collection that has used TTLs, keyed by the collection's command
            prefix, such as "cache.". Their weight is a checksum of the times.
        cleanup: Frees expired keys and cleared collections in steps.
    """

    def __init__(self, machine: StateMachine, on_epoch: Callable[[], None] | None = None) -> None:
        self._machine, self._on_epoch = machine, on_epoch
        self.level = 0
        self.epoch = Epoch()
        self.tenure = Tenure()
        self.locks = LockTable()
        self.deadlines: dict[str, Deadlines] = {}
        self.cleanup = Cleanup()
        self._on_deadline: Callable[[float], None] | None = None
        self._on_abandoned: Callable[[Any], None] | None = None

    @command
    def enable(self, level: Annotated[int, msgspec.Meta(le=LEVEL)] = 1) -> None:
        self._set_level(max(self.level, level))

    def _set_level(self, level: int) -> None:
        """Set the feature level, and tell the parts whose state depends on it."""
        self.level = level
        for part in by_prefix(self._machine).values():
            if hasattr(part, "__oarlock_level__"):
                part.__oarlock_level__(level)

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
        self._set_level(max(self.level, Since.EPOCHS))
        self.epoch = Epoch(microseconds + offset, cluster_id, self.epoch.origin or source, offset)
        self.locks.last_token = self.epoch.number
        for part in by_prefix(self._machine).values():
            if hasattr(part, "__oarlock_release__"):
                part.__oarlock_release__()
        if self._on_epoch is not None:
            self._on_epoch()

    # ---- Optional observers: see `oarlock.machine.observers`

    def report_deadlines_to(self, observer: Callable[[float], None]) -> None:
        """From now on, pass the deadline of each key that gets a TTL to this observer."""
        self._on_deadline = observer

    def report_abandoned_jobs_to(self, observer: Callable[[Any], None]) -> None:
        """From now on, pass the entry of each job that has no attempt left to this observer."""
        self._on_abandoned = observer

    def note_deadline(self, until: float) -> None:
        """Note that the running command gives a key a TTL."""
        self.cleanup.note_key()
        if self._on_deadline is not None:
            self._on_deadline(until)

    def note_abandoned(self, entry: Any) -> None:
        """Note that the running command buries a job, because it has no attempt left."""
        if self._on_abandoned is not None:
            self._on_abandoned(entry)

    # ---- TTLs

    @property
    def next_expiry(self) -> float:
        """The cluster time at which the next key expires."""
        return min(each.earliest for each in self.deadlines.values()) if self.deadlines else math.inf

    def expire(self, now: float) -> Iterator[tuple[str, tuple[Any, ...]]]:
        """Expire the keys that are due, and yield the prefix and the arguments of each deletion.

        The arguments are the key, or are empty if too many keys of a collection have expired to name them.
        """
        for prefix, deadlines in self.deadlines.items():
            if deadlines.earliest > now:
                continue
            if (keys := deadlines.expire(now, self.cleanup)) is None:
                self.cleanup.add_sweep(deadlines, deadlines.sweep)
                yield prefix, ()
            for key in keys or ():
                yield prefix, (key,)

    def add_deadlines(self, battery: StateMachine) -> Deadlines:
        """Start tracking TTLs for a collection.

        Raises `UsageError` if the collection is neither the state machine nor one of its attributes.
        """
        for prefix, each in by_prefix(self._machine).items():
            if each is battery:
                self.deadlines[prefix] = Deadlines(partial(self._find, prefix), _checksum)
                return self.deadlines[prefix]
        raise UsageError(
            f"keys can only expire in a {type(battery).__name__} that is the state machine or one of its "
            "attributes, not in one inside a container"
        )

    # ---- Snapshots

    def capture(self) -> list[bytes | Iterator[bytes]]:
        """Capture the state for a snapshot, as pieces of its encoding. A worker thread can run the iterators.

        There are no pieces if locks and TTLs are not enabled yet.
        """
        if self.level < Since.BUILT_INS:
            return []
        frozen = {prefix: each.freeze() for prefix, each in sorted(self.deadlines.items()) if each}
        has_epoch = self.level >= Since.EPOCHS  # compat-data: 0.2
        newer: tuple[object, ...] = (self.level, self.epoch) if has_epoch else ()
        if self.tenure.number:
            newer += (self.tenure.stored(),)
        return [
            array_header(3 + len(newer)),
            *map(_encode, (self.locks.last_token, self.locks.semaphores)),
            map_header(len(frozen)),
            *(_encode_deadlines(prefix, each, self._key_encoder(prefix)) for prefix, each in frozen.items()),
            *map(_encode, newer),
        ]

    def _key_encoder(self, prefix: str) -> Callable[[Any], bytes]:
        """Return the function that encodes a list of a collection's keys."""
        battery = self._find(prefix)
        if battery is None or self.level < Since.TAGS:  # compat-data: 0.3
            return _encode
        return codec_of_keys(battery).encode

    def encode(self) -> bytes:
        """Encode the state all at once: see `capture`."""
        return b"".join(each if isinstance(each, bytes) else b"".join(each) for each in self.capture())

    def install(self, stored: StoredExtensions | None) -> None:
        """Restore the locks and TTLs from a snapshot, after the state machine itself has been restored."""
        stored = stored or StoredExtensions(0, {}, {}, 0)
        self._set_level(stored.level)
        self.epoch, self.tenure = stored.epoch, stored.tenure
        self.locks.load(stored.last_token, stored.semaphores)
        for each in self.deadlines.values():
            each.abandon()
            if len(each) > self.cleanup.step:
                self.cleanup.release(each.containers(), ())
        self.deadlines.clear()
        self.cleanup.cancel_sweeps()
        loaded = stored.loaded if isinstance(stored, PreparedExtensions) else {}
        for prefix, (keys, times) in stored.deadlines.items():
            if (battery := self._find(prefix)) is not None:  # unless the part is retired
                find = partial(self._find, prefix)
                if prefix in loaded:
                    self.deadlines[prefix] = loaded[prefix].moved_to(find)
                else:
                    self.deadlines[prefix] = load_deadlines(find, codec_of_keys(battery).load(keys), times)
                _deadlines_among(self.deadlines.values(), battery)  # `restore` may have given it two names

    def _find(self, prefix: str) -> Any:
        """Look up a collection by its command prefix.

        The result is not cached, because `restore` may replace the collection.
        """
        found: Any = self._machine
        for name in prefix.split(".")[:-1]:
            found = getattr(found, "__dict__", {}).get(current_name(type(found), name))
        return found if hasattr(found, "__oarlock_expire__") else None


def load_deadlines(find: Callable[[], Any], keys: Iterable[Any], times: list[float]) -> Deadlines:
    """Return the TTLs of a collection that has been restored."""
    deadlines = Deadlines(find, _checksum)
    deadlines.load(zip(keys, times, strict=True))
    return deadlines


def _checksum(table: Any, key: Any, until: float) -> int:
    """Return the weight of a TTL. Equal keys can differ in their encoding, so only the time counts."""
    return crc32(_encode(until))


def codec_of_keys(battery: Any) -> Codec:
    key_type = hints_of(battery.__oarlock_expire__, battery)["key"]
    return Codec(list[key_type])  # type: ignore[valid-type]


def _encode_deadlines(
    prefix: str, frozen: FrozenDeadlines, encode_keys: Callable[[Any], bytes]
) -> Iterator[bytes]:
    """Yield one item of `StoredExtensions.deadlines`."""
    yield _encode(prefix) + array_header(2)
    for field, encode in enumerate((encode_keys, _encode)):
        yield array_header(frozen.size)
        items = frozen.items()
        while values := [item[field] for item in islice(items, _SLICE_KEYS)]:
            yield encode(values)[len(array_header(len(values))) :]


def encode_enable(level: int) -> bytes:
    """Encode the command that raises the feature level. The first level is its default argument."""
    return _encode((ENABLE, (level,) if level > Since.BUILT_INS else ()))


# ---- For the commands of batteries

_unreplicated: list[Deadlines] = []
"""The TTLs in collections that a unit test uses without a replica."""
_NO_DEADLINES = Deadlines(lambda: None)


def _expire_unreplicated(now: float) -> None:
    _unreplicated[:] = [each for each in _unreplicated if each.battery() is not None]
    for each in _unreplicated:
        each.expire(now)


clock.on_test_time.append(_expire_unreplicated)


def require_extensions() -> None:  # compat-data: 0.2
    """Raise `UsageError` in an entry that a member of 0.2 has logged before it enabled its features."""
    if (extensions := clock.running_extensions()) is not None and extensions.level < Since.BUILT_INS:
        raise UsageError("this cluster had not enabled TTLs, delays and dead letters yet: try again")


def deadlines_of(battery: StateMachine) -> Deadlines:
    """Return the expiry times of a collection's keys. To add one, use `prepare_expiry`."""
    found = _find_deadlines(battery)
    return _NO_DEADLINES if found is None else found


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
        if deadlines is None:
            deadlines = extensions.add_deadlines(battery)
        extensions.note_deadline(until)
    elif deadlines is None:
        _unreplicated.append(deadlines := Deadlines(weakref.ref(battery)))
    return partial(deadlines.add, until=until)


def _find_deadlines(battery: StateMachine) -> Deadlines | None:
    own: Deadlines | None = getattr(battery, "__oarlock_deadlines__", None)  # of a named structure
    if own is not None:
        return own
    extensions = clock.running_extensions()
    return _deadlines_among(_unreplicated if extensions is None else extensions.deadlines.values(), battery)


def _deadlines_among(candidates: Iterable[Deadlines], battery: StateMachine) -> Deadlines | None:
    """Return the first deadlines that belong to a collection. No others may hide its keys afterwards."""
    found: Deadlines | None = None
    for each in candidates:
        # Each of them has to notice if its collection has moved, before that collection changes.
        if each.battery() is not battery:
            continue
        if found is None:
            found = each
        else:  # The collection is in two attributes, and only the first deadlines learn of its changes.
            each.stop_hiding()
    return found
