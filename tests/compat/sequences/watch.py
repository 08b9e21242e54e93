"""Watches: what each is told, in which order, and how it ends.

How events are spread over responses is a matter of time, but those of one revision stay together.
"""

import asyncio
from typing import Any

from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import ClientStream, RpcError
from tests.compat.sequences.kinds import Chance
from tests.compat.sequences.server import Server

PATIENCE = 60.0
"""Seconds without an event that has to come."""

_Create = rpc_pb2.WatchCreateRequest


class Watch:
    """A watch is there until the end of the sequence, or only for its step if it starts in the past.

    In the past it competes with compactions, which etcd looks at ten times a second.
    """

    def __init__(self, name: str, *, past: bool) -> None:
        self.name = name
        self._past = past

    def draw(self, chance: Chance) -> rpc_pb2.WatchCreateRequest:
        revision = chance.randint(2, chance.age + 2) if self._past else 2 * chance.age + 10
        while revision in chance.compacted:
            revision += 1  # 3.5.1 forgets the deletions in just that one
        return _Create(
            start_revision=revision if self._past or chance.hit(0.1) else 0,
            filters=[kind for kind in (_Create.NOPUT, _Create.NODELETE) if chance.hit(0.1)],
            prev_kv=self._past and chance.hit(0.5),
            watch_id=chance.one_of(0, 0, 5),
            fragment=chance.hit(0.1),
            # Without an end, 3.5.1 looks at the first key only to say whether a user may.
            **chance.span(alone=1 if chance.careful else 0.3),
        )

    async def answer(self, server: Server, request: Any) -> object:
        stream = server.stream("Watch/Watch")
        try:
            await stream.send(rpc_pb2.WatchRequest(create_request=server.moved(request)).SerializeToString())
            created = await _receive(server, stream)
        except RpcError as error:
            return error.code.name, error.message
        if created.cancel_reason.startswith("rpc error"):
            created.cancel_reason = "refused"  # 3.5.1 has one reason for all that users may not do
            created.watch_id = -1  # 3.5.1 returns the requested ID

        async def rest() -> object:
            try:
                return None if created.canceled else await _until_now(server, stream, request)
            finally:
                stream.cancel()

        if self._past:
            return created, await rest()
        server.at_the_end(rest)
        return created


async def _receive(server: Server, stream: ClientStream) -> Any:
    async with asyncio.timeout(PATIENCE):
        data = await stream.receive()
    assert data is not None, f"{server.name} ended a stream of watches"
    return server.read(rpc_pb2.WatchResponse.FromString(data))


async def _until_now(server: Server, stream: ClientStream, request: rpc_pb2.WatchCreateRequest) -> object:
    """All events up to a last one, made for this; or the response that ends the watch, behind the events."""
    if len(request.filters) == 2:
        return None  # it will never hear of anything
    key = request.key or b"\0"
    last = 0
    while last <= request.start_revision:
        put = await server.ask("KV/Put", rpc_pb2.PutRequest(key=key, value=b"last"), rpc_pb2.PutResponse)
        deletion = rpc_pb2.DeleteRangeRequest(key=key)
        await server.ask("KV/DeleteRange", deletion, rpc_pb2.DeleteRangeResponse)
        if not isinstance(put, rpc_pb2.PutResponse):
            return put  # whoever asks may not write here, so there is no last event
        last = put.header.revision + (_Create.NODELETE not in request.filters)
    events: list[Any] = []
    while not events or events[-1].kv.mod_revision < last:
        response = await _receive(server, stream)
        if response.canceled:
            response.ClearField("header")
            return events, response
        if events and response.events and not request.fragment:
            assert events[-1].kv.mod_revision < response.events[0].kv.mod_revision, "a revision was torn"
        events += response.events
    return events


FROM_THE_PAST = Watch("Watch of the past", past=True)
FROM_NOW = Watch("Watch", past=False)
