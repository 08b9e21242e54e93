"""`QueueLists`: keeps the queues of consumers under observation from one of their waits to the next.

Finding a consumer's queues, and counting their items, takes time for each queue. A consumer waits again after
every job, and by then only the few queues that commands have changed need to be counted again.
"""

import asyncio
from collections.abc import Callable
from typing import Annotated, Any, NamedTuple

import msgspec

from oarlock.decoders import msgpack_decoder
from oarlock.errors import DECODE_ERRORS, UsageError
from oarlock.library.long_polls import READY_QUEUES, digest

QUEUES_MAX, NAME_MAX = 1000, 200
"""The limits on the queues of one wait, and on their names, are those of a consumer."""
_KEPT_SECONDS = 60.0
"""For how long a list is kept. Use does not extend this, because building it once a minute costs little."""
_KEPT_MAX = 100_000
"""Limit on the total length of the lists. The oldest make room."""

_Name = Annotated[str, msgspec.Meta(max_length=NAME_MAX)]
_Names: Any = Annotated[list[_Name], msgspec.Meta(max_length=QUEUES_MAX)]
_decode_names: Callable[[msgspec.Raw], list[str]] = msgpack_decoder(_Names).decode


class QueuesWait(msgspec.Struct, array_like=True, frozen=True):
    """The arguments of `oarlock.library.long_polls.ready_queues_call`."""

    names: msgspec.Raw
    """They are only decoded if their list is new."""
    other: bytes
    known: bytes


_decode_wait = msgpack_decoder(QueuesWait).decode


def decode_queues_wait(call: bytes) -> QueuesWait:
    """Decode a call that begins with `READY_QUEUES`. Raises `UsageError`."""
    try:
        return _decode_wait(call[len(READY_QUEUES) :])
    except DECODE_ERRORS as error:
        raise UsageError(f"not a wait for queues: {error}") from None


class _Kept[Q](NamedTuple):
    queues: dict[Q, str]
    until: float


class QueueLists[Q]:
    """The lists of queues that consumers have recently waited for. Equal lists are stored only once.

    Args:
        observe: Takes a queue's name, and returns an observer of that queue. Raises `UsageError` if the
            queue cannot be observed.
        release: Undoes one call of `observe`.
    """

    def __init__(self, observe: Callable[[str], Q], release: Callable[[Q], None]) -> None:
        self._observe, self._release = observe, release
        self._clock = asyncio.get_running_loop().time
        self._lists: dict[bytes, _Kept[Q]] = {}
        """By the digest of the encoded names, oldest first."""
        self._length = 0

    def find(self, names: msgspec.Raw) -> dict[Q, str]:
        """Return the queues with their names. They may be released as soon as the caller awaits anything."""
        if (kept := self._lists.get(key := digest(bytes(names)))) is not None:
            return kept.queues
        try:
            decoded = dict.fromkeys(_decode_names(names))
        except DECODE_ERRORS as error:
            raise UsageError(f"not a list of queues: {error}") from None
        if not decoded:
            return {}
        while self._length + len(decoded) > _KEPT_MAX:
            self._drop_oldest()
        queues: dict[Q, str] = {}
        try:
            for name in decoded:
                queues[self._observe(name)] = name
        except UsageError:
            self._release_all(queues)
            raise
        self._lists[key] = _Kept(queues, self._clock() + _KEPT_SECONDS)
        self._length += len(queues)
        return queues

    def drop_expired(self) -> None:
        while self._lists and next(iter(self._lists.values())).until <= self._clock():
            self._drop_oldest()

    def _drop_oldest(self) -> None:
        queues = self._lists.pop(next(iter(self._lists))).queues
        self._length -= len(queues)
        self._release_all(queues)

    def _release_all(self, queues: dict[Q, str]) -> None:
        for queue in queues:
            self._release(queue)
