"""One HTTP request that is not gRPC, and its answer. Handlers see no difference between HTTP/1.1 and HTTP/2.

A handler is a function that is called as ``handler(exchange)`` when the whole request has arrived. It must
not raise. It may answer at once or later, in one piece or in many.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from oarlock.errors import invariant

Headers = Sequence[tuple[str, str]]
"""Names and values. The names of a request's headers are in lower case."""


class Exchange:
    """An HTTP request that a handler answers.

    The handler sends the whole answer with `respond`. Or it starts with `begin`, calls `send` for each piece,
    and finishes with `end`. All of these methods do nothing if the client has disconnected.

    Attributes:
        method: the request's method. A HEAD request appears as GET, and the body of its answer is not sent.
        target: path and query, as sent.
        body: the whole body, of at most `Limits.max_http_body`.
        peer: address of the client, like ``ipv4:127.0.0.1:50000``.
        encrypted: whether the client uses TLS.
        always: headers that every answer gets in addition to the handler's.
        over: whether the answer is complete or the client has disconnected.
        streaming: whether the answer has begun with `begin`, so that its length is unknown.
        on_gone: called when the client disconnects before the end of the answer.
        on_writable: called when `writable` becomes true again.
    """

    def __init__(self, method: str, target: str, headers: Headers, body: bytes, peer: str) -> None:
        self.bodiless = method == "HEAD"
        self.method = "GET" if self.bodiless else method
        self.target = target
        self.headers = headers
        self.body = body
        self.peer = peer
        self.encrypted = False
        self.always: Headers = ()
        self.over = False
        self.on_gone: Callable[[], None] = _nothing
        self.on_writable: Callable[[], None] = _nothing
        self._begun = False
        self.streaming = False

    def header(self, name: str) -> str:
        """Return the first value of a header, given in lower case; "" if it is missing."""
        return next((value for key, value in self.headers if key == name), "")

    def respond(self, status: int, headers: Headers = (), body: bytes = b"") -> None:
        """Send the whole answer."""
        if not self.over:
            self._begin(status, headers, len(body))
            self._finish()
            self._send(b"" if self.bodiless else body, end=True)

    def begin(self, status: int, headers: Headers = ()) -> None:
        """Send the status and headers of an answer whose length is not known yet."""
        if not self.over:
            self._begin(status, headers, None)

    def send(self, data: bytes) -> None:
        """Send a piece of the body. It is queued if the client reads too slowly: check `writable`."""
        if data and not self.over and not self.bodiless:
            self._send(data, end=False)

    def end(self) -> None:
        """Complete the answer."""
        if not self.over:
            self._finish()
            self._send(b"", end=True)

    def crashed(self) -> None:
        """Report that the handler failed: with status 500, or by cutting an answer that has begun."""
        if self.over:
            return
        if self._begun:
            self._finish()
            self._break_off()
        else:
            self.respond(500, [("content-type", "text/plain; charset=utf-8")], b"internal error\n")

    def switch(
        self, headers: Headers, receive: Callable[[bytes], None]
    ) -> Callable[[bytes | memoryview], None]:
        """Continue with another protocol on this connection, with status 101. Only HTTP/1.1 can do that.

        `end` closes the connection. While `streaming` is false, it is also closed if the client is silent.

        Args:
            receive: called with all bytes that the client sends from now on.

        Returns:
            A function that sends bytes.
        """
        raise NotImplementedError

    def hold(self, change: int) -> None:
        """Count bytes that are held to build the answer towards the client's memory limit."""
        raise NotImplementedError

    def leave(self) -> None:
        """End the exchange because the client has disconnected. Called by the connection."""
        if not self.over:
            on_gone = self.on_gone
            self._finish()
            on_gone()

    def _finish(self) -> None:
        """End the exchange, and drop the callbacks: reference cycles would keep the body in memory."""
        self.over = True
        self.on_gone = self.on_writable = _nothing

    def _begin(self, status: int, headers: Headers, length: int | None) -> None:
        invariant(not self._begun, "a request can only be answered once")
        self._begun = True
        self.streaming = length is None
        self._send_head(status, [*self.always, *headers] if self.always else headers, length)

    @property
    def crowded(self) -> bool:
        """Whether the client still has to read a lot of other answers on its connection."""
        return False

    @property
    def writable(self) -> bool:
        """Whether more can be sent now without waiting. If not, wait for `on_writable`."""
        raise NotImplementedError

    def ask_for_room(self) -> None:
        """Request a call of `on_writable`, because a task starts to wait for room."""

    def _send_head(self, status: int, headers: Headers, length: int | None) -> None:
        raise NotImplementedError

    def _send(self, data: bytes, *, end: bool) -> None:
        raise NotImplementedError

    def _break_off(self) -> None:
        raise NotImplementedError


Handler = Callable[[Exchange], None]


def not_found(exchange: Exchange) -> None:
    """Answer with status 404. The default handler of a server."""
    exchange.respond(404, [("content-type", "text/plain; charset=utf-8")], b"not found\n")


def _nothing() -> None:
    """Do nothing. The default for callbacks."""
