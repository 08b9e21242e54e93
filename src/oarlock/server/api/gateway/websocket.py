"""Serves the JSON gateway over WebSockets, which give browsers bidirectional streams.

Each WebSocket carries one call, as in etcd. The client sends one JSON request per message, and the server
sends one line of the response per message. Browsers cannot set headers on a WebSocket, so the auth token is
passed as the subprotocol list ``Bearer, TOKEN``.
"""

import re
from collections import deque
from collections.abc import Callable
from typing import Final

from oarlock.rpc.http2 import websocket as ws
from oarlock.rpc.http2.exchange import Exchange, Handler, Headers, noop

_KEY: Final = re.compile("[A-Za-z0-9+/]{22}==")
_MESSAGE_OVERHEAD: Final = 100
"""Memory overhead of a queued message, in bytes."""
LATER_BYTES: Final = 64 << 10
"""Size limit for each WebSocket message after the first.

The limit is low because later messages are decoded on the event loop.
"""


def wants_websocket(exchange: Exchange) -> bool:
    """Whether the request asks for an upgrade to WebSocket."""
    options = exchange.header("connection").lower()
    upgrades = exchange.header("upgrade").lower() == "websocket" and "upgrade" in options
    return upgrades and exchange.method == "GET"


def open_websocket(exchange: Exchange, handler: Handler, max_message: int) -> None:
    """Accept a WebSocket, and pass its call to `handler` once the first request has arrived."""
    key = exchange.header("sec-websocket-key")
    if exchange.header("sec-websocket-version") != "13":
        return exchange.respond(426, [("Sec-WebSocket-Version", "13")], b"only version 13 is supported\n")
    if not _KEY.fullmatch(key):
        return exchange.respond(400, (), b"this is not a WebSocket handshake\n")
    headers = [("Upgrade", "websocket"), ("Sec-WebSocket-Accept", ws.accept_key(key))]
    if "Bearer" in map(str.strip, exchange.header("sec-websocket-protocol").split(",")):
        headers.append(("Sec-WebSocket-Protocol", "Bearer"))
    WebSocketExchange(exchange, handler, max_message, headers)


class WebSocketExchange(Exchange):
    """Presents a WebSocket to the gateway as a POST request.

    Attributes:
        on_message: called when `next_message` has another message to return.
    """

    def __init__(self, http: Exchange, handler: Handler, max_message: int, headers: Headers) -> None:
        super().__init__("POST", http.target, _with_token(http), b"", http.peer)
        self.on_message: Callable[[], None] = noop
        self._http = http
        self._handler = handler
        self._max_waiting = max_message
        self._reader = ws.FrameReader(max_message)
        self._waiting: deque[bytes] = deque()
        self._waiting_bytes = self._held = 0
        self._line: list[bytes] = []
        """The buffered chunks of the current response line."""
        http.on_gone = self.leave
        http.on_writable = lambda: self.on_writable()
        self._write = http.switch(headers, self._receive)

    def next_message(self) -> bytes | None:
        """Return the next queued message, or None.

        The WebSocket's first message is not returned here, because it becomes the request `body`.
        """
        if not self._waiting:
            return None
        message = self._waiting.popleft()
        self._waiting_bytes -= len(message) + _MESSAGE_OVERHEAD
        self._account()
        return message

    def _receive(self, data: bytes) -> None:
        try:
            for kind, payload in self._reader.read(data):
                if self._http.over:
                    return
                if kind == ws.CLOSE:
                    self._close(ws.close_code(payload))
                elif kind == ws.PING and self._http.writable:  # skip the pong if the client is not reading
                    self._write(ws.frame_head(ws.PONG, len(payload)) + payload)
                elif kind in (ws.TEXT, ws.BINARY) and payload.strip():
                    self._take(payload)
        except ws.WebSocketError as violation:
            self._close(violation.code, violation.reason)
        self._account()

    def _take(self, message: bytes) -> None:
        if not self._http.streaming:
            self._http.streaming = True
            self._reader.max_message = LATER_BYTES
            self.body = message
            self._handler(self)
            return
        self._waiting.append(message)
        self._waiting_bytes += len(message) + _MESSAGE_OVERHEAD
        if self._waiting_bytes > self._max_waiting:
            reason = f"the queued requests exceed {self._max_waiting} bytes: wait for their responses"
            raise ws.WebSocketError(ws.TOO_LARGE, reason)
        self.on_message()

    def _account(self) -> None:
        """Count buffered input against the client's memory limit."""
        held = self._reader.held + self._waiting_bytes
        self._http.hold(held - self._held)
        self._held = held

    def _close(self, code: int, reason: str = "") -> None:
        """End the call because the client has closed the WebSocket or violated the protocol."""
        self.leave()
        self._end(code, reason)

    def _end(self, code: int, reason: str = "") -> None:
        if not self._http.over:
            self._write(ws.close_frame(code, reason))
            self._http.end()

    # ---- The handler's interface

    def _finish(self) -> None:
        super()._finish()
        self.on_message = noop

    @property
    def writable(self) -> bool:
        return self._http.writable

    @property
    def crowded(self) -> bool:
        return self._http.crowded

    def hold(self, change: int) -> None:
        self._http.hold(change)

    def _send_head(self, status: int, headers: Headers, length: int | None) -> None:
        """Do nothing: WebSocket messages have no HTTP status, so errors are reported in the body."""

    def _send(self, data: bytes, *, end: bool) -> None:
        """Send each line as one message."""
        if data:
            self._line.append(data)
        if self._line and (end or data.endswith(b"\n")):
            parts: list[bytes | memoryview] = [*self._line]
            if self._line[-1].endswith(b"\n"):
                # Not copied, because many watchers may share a large part.
                parts[-1] = memoryview(self._line[-1])[:-1]
            self._line = []
            self._write(ws.frame_head(ws.TEXT, sum(map(len, parts))))
            for part in parts:
                self._write(part)
        if end:
            self._end(ws.NORMAL)

    def _abort_response(self) -> None:
        self._end(1011, "internal error")


def _with_token(http: Exchange) -> Headers:
    """Return the request headers, adding an Authorization header if the subprotocol list has a token."""
    _, bearer, token = http.header("sec-websocket-protocol").partition("Bearer,")
    if not bearer:
        return http.headers
    others = [(name, value) for name, value in http.headers if name != "authorization"]
    return [*others, ("authorization", f"Bearer {token.strip()}")]
