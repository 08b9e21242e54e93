"""Watches: deliver every change exactly once and in order, even across connection failures.

::

    found = await client.get("config/", prefix=True)
    async with client.watch("config/", prefix=True, revision=found.header.revision + 1) as watch:
        async for event in watch:
            print(event.type, event.kv.key, event.kv.value)

A watch tracks the next revision to deliver. If the connection fails, the watch resumes from that revision at
the next endpoint that responds. A watch has no background task and receives events only while the caller
iterates, so a slow caller applies backpressure to the server.

A cluster restored from a backup reuses revisions for different changes. Before resuming, a watch therefore
checks that the cluster ID is unchanged, and that the cluster has reached the last revision that the watch
saw. The watch also checks that the cluster's MVCC history contains the last event received, unless that
event's revision has been compacted.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import Any, Literal, Unpack

import msgspec

from oarlock.client.calls import BACKOFF_MIN, Calls, decoded
from oarlock.client.errors import ClusterRestored, Compacted
from oarlock.client.keys import Key, RangeOptions, key_range
from oarlock.client.results import Header, KeyValue, header, pair
from oarlock.errors import RequestTimeout
from oarlock.host.concurrency.loop_affinity import LoopAffinity
from oarlock.rpc.etcd_pb import kv_pb2, rpc_pb2
from oarlock.rpc.grpc import ClientStream, RpcError, StatusCode

_DENIED = "permission denied"
_WITH_LEADER = (("hasleader", "true"),)
"""gRPC metadata that makes a member close the watch stream when the member has no leader."""


class Event(msgspec.Struct, frozen=True):
    """A change to a key, as a watch reports it."""

    type: Literal["PUT", "DELETE"]
    kv: KeyValue
    """The key-value pair after the change.

    For a deletion, only `key` and `mod_revision` (the revision of the deletion) are set.
    """
    prev_kv: KeyValue | None = None
    """The key-value pair before the change, if `prev_kv` was requested and that revision is not compacted."""


class Batch(msgspec.Struct, frozen=True):
    """The events that a watch reports for one or more revisions.

    A batch without events is a progress notification: the server only reports its revision, in the header.
    """

    header: Header
    events: list[Event]


class Watch:
    """A watch, created by `Client.watch`.

    Enter the watch with `async with`, and then iterate over its events.
    """

    def __init__(self, calls: Calls, request: rpc_pb2.WatchCreateRequest) -> None:
        self._calls = calls
        self._request = request
        self._stream: ClientStream | None = None
        self._own_loop: LoopAffinity | None = None
        """The event loop that the stream uses."""
        self._cancel_stream: Callable[[], None]
        """Cancels the stream from another event loop."""
        self._id = 0
        self._events: deque[Event] = deque()
        """Events that were received but not returned yet."""
        self._partial: list[Event] = []
        """The buffered events of a revision that is split across several responses."""
        self._cluster_id = 0
        self._seen = 0
        """The highest revision that the cluster has reported; 0 before the watch has started."""
        self._last: Event | None = None

    @property
    def next_revision(self) -> int:
        """The revision from which the watch would resume: all earlier revisions have been received."""
        return self._request.start_revision

    async def __aenter__(self) -> Watch:
        """Start the watch, which reports every change made after this method returns.

        Raises:
            RequestTimeout: No endpoint responded within the client's timeout.
        """
        await self._begin()
        return self

    async def __aexit__(self, *_: object) -> None:
        stream = self._current_stream()
        if stream is not None:
            stream.cancel()

    def __aiter__(self) -> Watch:
        return self

    async def __anext__(self) -> Event:
        """Wait for the next event.

        Raises:
            Compacted: The next revisions have been compacted.
            ClusterRestored: The cluster has lost the history that the watch was following.
            RpcError: The server rejects the watch, for example because the user may not read these keys.
        """
        self._claim()
        while not self._events:
            self._events.extend((await self._receive()).events)
        return self._events.popleft()

    async def batches(self) -> AsyncIterator[Batch]:
        """Yield progress notifications, and batches of events that never split a revision.

        Example::

            async for batch in watch.batches():
                mirror.apply(batch.events)
        """
        while True:
            yield await self._receive()

    async def request_progress(self) -> None:
        """Request a progress notification (an empty batch), which is lost if the connection fails."""
        stream = self._current_stream()
        if stream is not None and not stream.done:
            request = rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest())
            await stream.send(request.SerializeToString())

    def _current_stream(self) -> ClientStream | None:
        """Return the watch's stream if the stream belongs to the running event loop.

        Raises `UsageError` if another event loop is using the watch.
        """
        self._claim()
        return self._stream

    def _claim(self) -> None:
        """Move the watch to the running loop. Raises `UsageError` if its previous loop is still running."""
        if self._own_loop is not None:
            if self._own_loop.is_here:
                return
            if self._own_loop.runs:
                self._own_loop.check()
        self._own_loop = LoopAffinity("this watch", "anext(watch)", "start another watch here")
        if self._stream is not None:
            self._stream = None
            self._cancel_stream()

    async def _begin(self) -> None:
        self._claim()
        connections = self._calls._pool.here()
        request = rpc_pb2.WatchRequest(create_request=self._request)
        stream, created = await self._calls._open_stream(
            "Watch/Watch", request, rpc_pb2.WatchResponse, _WITH_LEADER
        )
        try:
            if created.canceled:
                raise _reason(created)
            if self._seen:
                await self._check_history()
            self._claim()
        except BaseException:
            stream.cancel()
            raise
        self._stream, self._id = stream, created.watch_id
        self._cancel_stream = partial(connections.soon, stream.cancel)
        self._partial.clear()
        self._cluster_id = self._cluster_id or created.header.cluster_id
        if not self._request.start_revision:
            self._request.start_revision = created.header.revision + 1
        # etcd's gRPC proxy may respond with the requested revision, which does not exist yet.
        self._seen = max(self._seen, 1, min(created.header.revision, self._request.start_revision - 1))

    async def _check_history(self) -> None:
        """Raise `ClusterRestored` unless the cluster still has the history that this watch has followed."""
        # A linearizable read, because the member serving the new stream may merely be lagging.
        now = (await self._calls._send("KV/Range", key=self._request.key or b"\0", count_only=True)).header
        if self._cluster_id and now.cluster_id and now.cluster_id != self._cluster_id:
            why = f"its ID was {self._cluster_id:x}, and is now {now.cluster_id:x}"
        elif now.revision < self._seen:
            why = f"its revision was {self._seen}, and is now {now.revision}"
        elif self._last is not None and not await self._has(self._last):
            why = f"revision {self._last.kv.mod_revision} now holds a different change"
        else:
            return
        raise ClusterRestored(now.revision + 1, why)

    async def _has(self, event: Event) -> bool:
        """Return True if the cluster's history contains `event`, or if the event's revision was compacted."""
        try:
            found = await self._calls._send("KV/Range", key=event.kv.key, revision=event.kv.mod_revision)
        except RpcError as error:
            if error.code is StatusCode.OUT_OF_RANGE:
                return True
            raise
        return list(map(pair, found.kvs)) == ([event.kv] if event.type == "PUT" else [])

    async def _receive(self) -> Batch:
        while True:
            try:
                stream = self._current_stream()
                data = None if stream is None else await stream.receive()
            except RpcError:
                data = None  # a permanent error is reported again when the watch resumes
            if data is None:
                await self._resume()
                continue
            response = decoded("Watch", data, rpc_pb2.WatchResponse)
            if response.canceled:
                raise _reason(response)
            if (batch := self._take(response)) is not None:
                return batch

    async def _resume(self) -> None:
        self._stream = None
        while self._stream is None:
            await asyncio.sleep(BACKOFF_MIN)  # do not flood a server that ends every watch immediately
            try:
                await self._begin()
            except RequestTimeout:
                pass  # keep trying until an endpoint is available

    def _take(self, response: rpc_pb2.WatchResponse) -> Batch | None:
        """Return the events of complete revisions.

        If a response is fragmented, buffer the events of its last revision.
        """
        events = [*self._partial, *map(_event, response.events)]
        self._partial = []
        self._seen = max(self._seen, response.header.revision)
        if response.fragment and events:
            last = events[-1].kv.mod_revision
            self._partial = [event for event in events if event.kv.mod_revision == last]
            events = events[: -len(self._partial)]
        if events:
            # Not the header's revision: a server that is catching up sends the history in parts.
            self._request.start_revision = events[-1].kv.mod_revision + 1
            self._last = events[-1]
        elif response.fragment:
            return None
        elif response.watch_id == self._id:
            # A response to `request_progress` belongs to no watch, and may overtake events in etcd 3.5.1.
            # This member may also lag behind the previous one.
            reached = response.header.revision + 1
            self._request.start_revision = max(self._request.start_revision, reached)
        return Batch(header(response.header), events)


class Watches(Calls):
    """The part of `Client` that creates watches."""

    def watch(
        self,
        key: Key,
        *,
        revision: int = 0,
        prev_kv: bool = False,
        puts: bool = True,
        deletes: bool = True,
        progress_notify: bool = False,
        **options: Unpack[RangeOptions],
    ) -> Watch:
        """Watch a key, or a range of keys as in `get`, and report every change.

        Args:
            revision: The first revision to report, which may be in the past, or 0 to start now.
            prev_kv: Include the key and value before the change.
            puts, deletes: Whether to report put events and delete events, respectively.
            progress_notify: Make the server report its revision periodically while there are no events. With
                progress notifications, an idle watch never has to resume from a compacted revision.

        Example::

            async with client.watch("jobs/", prefix=True, deletes=False) as watch:
                async for event in watch:
                    print("new or changed:", event.kv.key)
        """
        rest: dict[str, Any] = dict(options)
        start, end = key_range(key, rest)
        filters = rpc_pb2.WatchCreateRequest.FilterType
        unwanted = [*([] if puts else [filters.NOPUT]), *([] if deletes else [filters.NODELETE])]
        request = rpc_pb2.WatchCreateRequest(
            key=start,
            range_end=end,
            start_revision=revision,
            prev_kv=prev_kv,
            filters=unwanted,
            progress_notify=progress_notify,
            fragment=True,
            **rest,
        )
        return Watch(self, request)


def _event(message: kv_pb2.Event) -> Event:
    kind: Literal["PUT", "DELETE"] = "DELETE" if message.type == kv_pb2.Event.DELETE else "PUT"
    return Event(kind, pair(message.kv), pair(message.prev_kv) if message.HasField("prev_kv") else None)


def _reason(response: rpc_pb2.WatchResponse) -> Exception:
    """Return the error for a watch that the server has cancelled."""
    if response.compact_revision:
        return Compacted(response.compact_revision)
    text = response.cancel_reason or "the server cancelled the watch"
    denied = text.endswith(_DENIED)
    # etcd puts the whole gRPC error into the reason.
    return RpcError(
        StatusCode.PERMISSION_DENIED if denied else StatusCode.CANCELLED, text.rpartition("desc = ")[2]
    )
