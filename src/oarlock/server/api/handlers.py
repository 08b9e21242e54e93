"""Helpers for gRPC handlers: decoding requests, replying from coroutines, and closing streams."""

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from google.protobuf.message import DecodeError, Message

from oarlock.rpc.grpc import Call, RpcError, StatusCode, UnaryHandler
from oarlock.server.api.errors import MALFORMED, Status, not_encoded, status_of


def parsed[Request: Message](kind: type[Request], message: bytes) -> Request:
    """Decode the request in `message`. Raises `RpcError` if it is malformed."""
    try:
        return kind.FromString(message)
    except DecodeError:
        raise RpcError(*MALFORMED) from None


def reply_with(call: Call, encode: Callable[..., bytes], *arguments: Any) -> None:
    """Reply with `encode(*arguments)`, or fail the call if encoding raises. For use in callbacks."""
    try:
        message = encode(*arguments)
    except Exception as error:
        return call.fail(*not_encoded(error, call.method))
    call.reply(message)


def awaited(answer: Callable[[Call, bytes], Coroutine[Any, Any, Message | bytes]]) -> UnaryHandler:
    """Wrap a coroutine function as a unary handler, which replies with its result or its exception.

    The coroutine keeps running if the client disconnects, because its command may already be committed.
    """
    tasks: dict[asyncio.Task[Message | bytes], None] = {}  # the event loop does not keep tasks alive

    def start(call: Call, message: bytes) -> None:
        task = asyncio.get_running_loop().create_task(answer(call, message))
        tasks[task] = None
        task.add_done_callback(partial(finish, call))

    def finish(call: Call, task: asyncio.Task[Message | bytes]) -> None:
        tasks.pop(task)
        if task.cancelled():
            return call.fail(StatusCode.CANCELLED, "the server is shutting down")
        if (error := task.exception()) is not None:
            return call.fail(*status_of(error))
        response = task.result()
        if isinstance(response, bytes):
            call.reply(response)
        else:
            reply_with(call, response.SerializeToString)

    return start


class OpenStreams:
    """A set of open streams, which are closed together when the member can no longer serve them.

    Args:
        reason: the error that the clients of these streams get.
    """

    def __init__(self, reason: Status) -> None:
        self._reason = reason
        self._tasks: dict[asyncio.Task[object] | None, bool] = {}
        """Maps the task of each open stream to whether the `end` method has cancelled it."""

    def __bool__(self) -> bool:
        return bool(self._tasks)

    @contextmanager
    def one(self) -> Iterator[None]:
        """Wrap the handler of one stream. Raises `RpcError` if `end` is called while the handler runs."""
        task = asyncio.current_task()
        self._tasks[task] = False
        try:
            yield
        except asyncio.CancelledError:
            if self._tasks[task] and task is not None and not task.uncancel():
                raise RpcError(*self._reason) from None
            raise
        finally:
            del self._tasks[task]

    def end(self) -> None:
        """Close all open streams."""
        for task, ended in self._tasks.items():
            if task is not None and not ended:
                self._tasks[task] = True
                task.cancel()
