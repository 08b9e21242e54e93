"""The JSON gateway: serves the etcd v3 API as POSTs with JSON, for clients without gRPC, such as curl.

The gateway turns a request into the call object that handlers expect, and calls the gRPC server's handler.
Every gRPC method is therefore available as JSON.

::

    paths           maps paths to methods
    json_messages   converts messages to and from JSON
    calls           the call objects, which turn a handler's replies into HTTP responses
"""

from functools import cache, partial
from typing import Final

from google.protobuf.descriptor import MethodDescriptor
from google.protobuf.message import EncodeError, Message
from google.protobuf.message_factory import GetMessageClass

from oarlock.rpc.etcd_pb.pool import POOL
from oarlock.rpc.grpc import RpcError, Server, StatusCode
from oarlock.rpc.grpc.call_context import status_of_failure
from oarlock.rpc.grpc.framing import check_prefix
from oarlock.rpc.grpc.server_calls import StreamingCall
from oarlock.rpc.http2.exchange import Exchange
from oarlock.server.api.errors import TOO_DEEP, Status
from oarlock.server.api.gateway import calls
from oarlock.server.api.gateway.json_messages import fill, values
from oarlock.server.api.gateway.paths import PATHS
from oarlock.server.api.gateway.websocket import WebSocketExchange, open_websocket, wants_websocket
from oarlock.server.api.scheduling.worker import Worker

_PREFIXES: Final = ("/v3/", "/v3beta/")
_SMALL_BYTES: Final = 4096
"""Bodies up to this size are decoded before authorization.

For a small body, decoding costs less than an additional authorization check before decoding.
"""
_TEXT: Final = [("Content-Type", "text/plain; charset=utf-8")]


class Gateway:
    """Serves ``POST /v3/…`` by calling the handlers of a gRPC server."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._worker = Worker()

    def __call__(self, exchange: Exchange) -> None:
        path = exchange.target.partition("?")[0]
        prefix = next((prefix for prefix in _PREFIXES if path.startswith(prefix)), path)
        names = PATHS.get(path.removeprefix(prefix))
        if names is None:
            exchange.respond(404, _TEXT, b"Not Found\n")
        elif wants_websocket(exchange):
            open_websocket(exchange, self, 2 * self._server.max_message_bytes)
        elif exchange.method != "POST":
            exchange.respond(405, [("Allow", "POST"), *_TEXT], b"Method Not Allowed\n")
        else:
            self._call(exchange, *names)

    def _call(self, exchange: Exchange, service: str, name: str) -> None:
        method = f"/{service}/{name}"
        if method not in self._server.call_counters:
            return calls.refuse(
                exchange, StatusCode.UNIMPLEMENTED, f"unknown method {name} for service {service}"
            )
        kind, handler = self._server.handler(method, lambda name: _metadata(exchange, name))
        descriptor = _describe(service, name)
        response = GetMessageClass(descriptor.output_type)
        read = partial(_read, exchange.body, descriptor, self._server.max_message_bytes)

        def call(messages: list[bytes] | Status) -> None:
            if isinstance(messages, tuple):
                return calls.refuse(exchange, *messages)
            try:
                if isinstance(exchange, WebSocketExchange) and descriptor.client_streaming:
                    more = partial(_read, method=descriptor, limit=self._server.max_message_bytes)
                    calls.WebSocketStream(self._server, exchange, method, response, handler, messages, more)
                elif kind is StreamingCall:
                    wait = calls.GatewayStream if descriptor.server_streaming else calls.LongRunningCall
                    wait(self._server, exchange, method, response, handler, messages)
                else:
                    unary = calls.GatewayCall(self._worker, self._server, exchange, method, response)
                    try:
                        handler(unary, messages[0])
                    except Exception as error:
                        unary.fail(*status_of_failure(error, method))
            except RpcError as error:
                calls.refuse(exchange, error.code, error.message)

        sender = calls.JsonCaller(
            exchange, method, calls.refuse_stream if descriptor.server_streaming else calls.refuse
        )
        go_on = partial(sender.convert, self._worker, len(exchange.body), read, call)
        if len(exchange.body) <= _SMALL_BYTES:
            return go_on()  # the caller is authorized once the body is decoded
        self._server.admit(sender, go_on)


def _metadata(exchange: Exchange, name: bytes) -> bytes:
    """Return a gRPC metadata value from the HTTP headers."""
    return exchange.header(calls.METADATA + name.decode()).encode("latin-1")


def _read(body: bytes, method: MethodDescriptor, limit: int) -> list[bytes] | Status:
    """Decode the messages of a request, or return an error status if none is valid.

    Unless the method is client-streaming, only the first message is decoded. A missing body counts as an
    empty message. In a client stream, the first malformed message and all later ones are ignored, as in etcd.
    """
    kind = GetMessageClass(method.input_type)
    messages: list[bytes] = []
    try:
        for value in values(body):
            messages.append(_message(kind, value, limit))
            if not method.client_streaming:
                break
    except RpcError as error:
        if not messages:
            return StatusCode.UNKNOWN if method.client_streaming else error.code, error.message
    return messages if messages or method.client_streaming else [b""]


def _message(kind: type[Message], value: object, limit: int) -> bytes:
    message = kind()
    try:
        fill(message, value)
        data = message.SerializeToString()
    except RecursionError, EncodeError:  # Some releases of protobuf limit the depth of what they encode.
        raise RpcError(*TOO_DEEP) from None
    check_prefix(0, len(data), limit)
    return data


@cache
def _describe(service: str, name: str) -> MethodDescriptor:
    return POOL.FindServiceByName(service).methods_by_name[name]
