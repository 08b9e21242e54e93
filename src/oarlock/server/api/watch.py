"""The Watch service, which streams key changes to clients.

`oarlock.server.api.watching.hub` delivers the changes. This module handles requests and encodes responses. An
event is encoded only once for all watches with the same keys and options.
"""

import asyncio
import random

from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Server, ServerStream
from oarlock.server.api.access.authorizer import Authorizer
from oarlock.server.api.handlers import parsed
from oarlock.server.api.header import HeaderEncoder
from oarlock.server.api.limits import Limits
from oarlock.server.api.watching.events import Batch
from oarlock.server.api.watching.hub import WatchHub
from oarlock.server.api.watching.watcher_group import Watcher, WatchFilter
from oarlock.server.kv.protobuf import varint
from oarlock.server.kv.scan import NO_END

DUPLICATE_ID = "mvcc: duplicate watch ID provided on the WatchStream"
EMPTY_RANGE = "mvcc: watcher range is empty"
COMPACTED = "etcdserver: mvcc: required revision has been compacted"
"""etcd's cancel reasons."""

"""A watch cancellation reason that etcd does not have."""

WATCHES_BYTES_MAX = 256 << 20
"""Memory limit for the watches of all clients: about 200,000 watches with typical keys."""
TOO_MANY = f"too many watches on this member: the limit is {WATCHES_BYTES_MAX >> 20} MiB of memory"
_WATCH_BYTES = 1024
"""Memory that a watch takes in addition to its keys."""

ALL_WATCHES = -1
"""The watch ID in a response that applies to all watches of a stream, or that rejects a new watch."""

_WATCH_ID = b"\x10"
_FRAGMENT = b"\x38\x01"
_Response = rpc_pb2.WatchResponse
_Filter = rpc_pb2.WatchCreateRequest.FilterType


class WatchService:
    """Serves `etcdserverpb.Watch` for one member: streams of changes to keys."""

    def __init__(self, hub: WatchHub, headers: HeaderEncoder, limits: Limits, authorizer: Authorizer) -> None:
        self.hub = hub
        self.authorizer = authorizer
        self.headers = headers
        self.limits = limits
        self.held = 0
        """Memory used by the watches of all clients, in bytes."""

    def register(self, server: Server) -> None:
        server.add_stream("/etcdserverpb.Watch/Watch", self.watch)

    async def watch(self, stream: ServerStream) -> None:
        client = _WatchStream(self, stream)
        try:
            async for message in stream.messages():
                client.handle(parsed(rpc_pb2.WatchRequest, message))
                await stream.drain()
            await stream.wait_closed()  # the client has half-closed, but still wants events
        finally:
            client.leave()


class _Watch(Watcher):
    """A client's watch on a key or range.

    Attributes:
        quiet: whether no event was sent since the last check for idle watches.
    """

    __slots__ = ("_client", "_fragment", "_id", "id", "progress_notify", "quiet")

    def __init__(
        self, client: _WatchStream, watch_id: int, interest: WatchFilter, request: rpc_pb2.WatchCreateRequest
    ) -> None:
        super().__init__(interest, request.start_revision, client)
        self._client = client
        self._fragment = request.fragment
        self._id = _WATCH_ID + varint(watch_id & (1 << 64) - 1) if watch_id else b""
        self.id = watch_id
        self.progress_notify = request.progress_notify
        self.quiet = True

    @property
    def size(self) -> int:
        """The watch's memory use in bytes."""
        return _WATCH_BYTES + 2 * (len(self.interest.key) + len(self.interest.range_end))

    def notify(self, batch: Batch) -> None:
        self.quiet = False
        client = self._client
        head = client.headers.encode(batch.revision) + self._id
        events = batch.events()
        if not self._fragment or len(events) <= client.fragment_bytes:
            return client.stream.write(head, events)
        for part, last in _fragments(batch.each_event(), client.fragment_bytes):
            client.stream.write(head if last else head + _FRAGMENT, part)

    def compacted(self, revision: int) -> None:
        # As in etcd, this header has no revision.
        self._client.respond(0, _Response(watch_id=self.id, canceled=True, compact_revision=revision))


class _WatchStream:
    """One stream of the Watch service, and the watches that its client has created on it."""

    def __init__(self, service: WatchService, stream: ServerStream) -> None:
        self.headers = service.headers
        self.stream = stream
        self._handler = asyncio.current_task()
        self.fragment_bytes = service.limits.request_bytes
        self._service = service
        self._hub = service.hub
        self._watches: dict[int, _Watch] = {}
        self._next_id = 0
        self._progress_due = False
        # Jitter the interval per stream, because many clients reconnect together after a restart.
        self._interval = service.limits.progress_interval * random.uniform(1.0, 1.1)
        self._timer: asyncio.TimerHandle | None = None

    def handle(self, request: rpc_pb2.WatchRequest) -> None:
        kind = request.WhichOneof("request_union")
        if kind == "create_request":
            self._create(request.create_request)
        elif kind == "cancel_request":
            self._cancel(request.cancel_request.watch_id)
        elif kind == "progress_request":
            self._progress_due = True
            self._send_progress()

    def respond(self, revision: int, response: rpc_pb2.WatchResponse) -> None:
        response.header.CopyFrom(self.headers.message(revision))
        self.stream.write(response.SerializeToString())

    def leave(self) -> None:
        """Remove the stream's watches after the client has disconnected."""
        if self._timer is not None:
            self._timer.cancel()
        for watch in self._watches.values():
            self._remove(watch)
        self._watches.clear()  # Each watch refers to this stream, and may have large keys.

    def _remove(self, watch: _Watch) -> None:
        self._service.held -= watch.size
        self._hub.remove(watch)

    # ---- Requests

    def _create(self, request: rpc_pb2.WatchCreateRequest) -> None:
        revision = self._hub.store.revision
        interest = WatchFilter(
            request.key or b"\0",
            request.range_end,
            request.prev_kv,
            puts=_Filter.NOPUT not in request.filters,
            deletes=_Filter.NODELETE not in request.filters,
        )
        if reason := self._cancel_reason(request, interest):
            rejected = _Response(watch_id=ALL_WATCHES, created=True, canceled=True, cancel_reason=reason)
            return self.respond(revision, rejected)
        request.start_revision = request.start_revision or revision + 1
        watch_id = request.watch_id or self._free_id()
        watch = self._watches[watch_id] = _Watch(self, watch_id, interest, request)
        self.respond(revision, _Response(watch_id=watch_id, created=True))
        self._service.held += watch.size
        self._hub.add(watch)
        if watch.progress_notify and self._timer is None:
            self._schedule_notices()

    def _cancel_reason(self, request: rpc_pb2.WatchCreateRequest, interest: WatchFilter) -> str:
        """Return why a new watch must be rejected, or an empty string."""
        if request.start_revision < 0:
            return COMPACTED
        if denial := self._service.authorizer.denial(self.stream, interest.key, interest.range_end):
            return denial
        if interest.range_end not in (b"", NO_END) and interest.key >= interest.range_end:
            return EMPTY_RANGE
        if request.watch_id and request.watch_id in self._watches:
            return DUPLICATE_ID
        if self._service.held > WATCHES_BYTES_MAX:
            return TOO_MANY
        return ""

    def _free_id(self) -> int:
        while self._next_id in self._watches:
            self._next_id += 1
        self._next_id += 1
        return self._next_id - 1

    def _cancel(self, watch_id: int) -> None:
        watch = self._watches.pop(watch_id, None)
        if watch is not None:
            self._remove(watch)
            self.respond(self._hub.store.revision, _Response(watch_id=watch_id, canceled=True))

    # ---- Progress

    def _send_progress(self) -> None:
        """Respond to a progress request once all watches of the stream are synced.

        As in etcd, no response is sent while any watch has a start revision in the future. After such a
        response, the client would resume that watch from a revision before its start revision.
        """
        if self._progress_due and not self._hub.has_unsynced(self):
            self._progress_due = False
            revision = self._hub.revision
            if all(watch.next_revision <= revision + 1 for watch in self._watches.values()):
                self.respond(revision, _Response(watch_id=ALL_WATCHES))

    def _schedule_notices(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(self._interval, self._notify)

    def _notify(self) -> None:
        """Send progress notifications to the idle watches that requested them."""
        self._schedule_notices()
        for watch in self._watches.values():
            if watch.progress_notify:
                if watch.quiet and self.writable and self._hub.is_synced(watch):
                    self.respond(self._hub.revision, _Response(watch_id=watch.id))
                watch.quiet = True

    # ---- Called by the hub

    @property
    def writable(self) -> bool:
        return self.stream.writable

    async def drain(self) -> None:
        await self.stream.drain()

    def caught_up(self) -> None:
        self._send_progress()

    def broken(self, error: Exception) -> None:
        self._progress_due = False
        if self._handler is not None:
            self._handler.cancel()


def _fragments(events: list[bytes], size: int) -> list[tuple[bytes, bool]]:
    """Split `events` into fragments of at most `size` bytes.

    An event larger than `size` gets its own fragment. Return each fragment with a flag that says whether it
    is the last.
    """
    parts: list[list[bytes]] = [[]]
    left = size
    for event in events:
        if parts[-1] and len(event) > left:
            parts.append([])
            left = size
        parts[-1].append(event)
        left -= len(event)
    return [(b"".join(part), part is parts[-1]) for part in parts]
