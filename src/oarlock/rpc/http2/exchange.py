"""A plain (non-gRPC) HTTP request and its response, with one interface for HTTP/1.1 and HTTP/2.

``handler(exchange)`` is called once the whole request has arrived, and must not raise. The handler may
respond immediately or later, and may stream its response.
"""

from collections.abc import Callable, Sequence

from oarlock.errors import invariant

Headers = Sequence[tuple[str, str]]
"""Name-value pairs. Request header names are lowercase."""


class Exchange:
    """An HTTP request, with methods for sending its response.

    A handler either calls `respond`, or streams the response with `begin`, `send` and `end`. The methods that
    send the response do nothing once the client has disconnected.

    Attributes:
        method: the request's method. A HEAD request appears as GET, and the response body is not sent.
        target: path and query, as sent.
        body: the whole body, of at most `Limits.max_http_body`.
        peer: address of the client, like ``ipv4:127.0.0.1:50000``.
        encrypted: whether the client uses TLS.
        is_loopback_http1: whether the request uses HTTP/1, and its listener is bound to a loopback address.
        always: headers added to every response.
        over: whether the response is complete or the client has disconnected.
        streaming: whether the response was started with `begin`, without a known length.
        on_gone: called when the client disconnects before the response is complete.
        on_writable: called when `writable` becomes true again.
    """

    def __init__(self, method: str, target: str, headers: Headers, body: bytes, peer: str) -> None:
        self.is_head = method == "HEAD"
        self.method = "GET" if self.is_head else method
        self.target = target
        self.headers = headers
        self.body = body
        self.peer = peer
        self.encrypted = self.is_loopback_http1 = False
        self.always: Headers = ()
        self.over = False
        self.on_gone: Callable[[], None] = noop
        self.on_writable: Callable[[], None] = noop
        self._begun = False
        self.streaming = False

    def header(self, name: str) -> str:
        """Return the first value of the header with this lowercase name, or "" if it is absent."""
        return next((value for key, value in self.headers if key == name), "")

    def respond(self, status: int, headers: Headers = (), body: bytes = b"") -> None:
        """Send a complete response."""
        if not self.over:
            self._begin(status, headers, len(body))
            self._finish()
            self._send(b"" if self.is_head else body, end=True)

    def begin(self, status: int, headers: Headers = ()) -> None:
        """Send the status and headers of a response of unknown length."""
        if not self.over:
            self._begin(status, headers, None)

    def send(self, data: bytes) -> None:
        """Send or queue a chunk of the body. Check `writable` for backpressure."""
        if data and not self.over and not self.is_head:
            self._send(data, end=False)

    def end(self) -> None:
        """Complete the response."""
        if not self.over:
            self._finish()
            self._send(b"", end=True)

    def crashed(self) -> None:
        """Report a handler failure with status 500, or abort the response if it has started."""
        if self.over:
            return
        if self._begun:
            self._finish()
            self._abort_response()
        else:
            self.respond(500, [("content-type", "text/plain; charset=utf-8")], b"internal error\n")

    def switch(
        self, headers: Headers, receive: Callable[[bytes], None]
    ) -> Callable[[bytes | memoryview], None]:
        """Upgrade the connection to another protocol, with status 101. HTTP/1.1 only.

        `end` closes the connection. Unless `streaming` is true, the upgraded connection is closed when the
        client stays idle.

        Args:
            receive: called with all bytes that the client sends from now on.

        Returns:
            A function that sends bytes.
        """
        raise NotImplementedError

    def hold(self, change: int) -> None:
        """Count the memory used to build the response against the connection's memory limit."""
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
        self.on_gone = self.on_writable = noop

    def _begin(self, status: int, headers: Headers, length: int | None) -> None:
        invariant(not self._begun, "a request can have only one response")
        self._begun = True
        self.streaming = length is None
        self._send_head(status, [*self.always, *headers] if self.always else headers, length)

    @property
    def crowded(self) -> bool:
        """Whether the connection has a large backlog of unread responses."""
        return False

    @property
    def writable(self) -> bool:
        """Whether more can be sent without waiting for `on_writable`."""
        raise NotImplementedError

    def request_writable(self) -> None:
        """Request an `on_writable` callback, because a task is about to wait for it."""

    def _send_head(self, status: int, headers: Headers, length: int | None) -> None:
        raise NotImplementedError

    def _send(self, data: bytes, *, end: bool) -> None:
        raise NotImplementedError

    def _abort_response(self) -> None:
        raise NotImplementedError


Handler = Callable[[Exchange], None]


def not_found(exchange: Exchange) -> None:
    """The default handler, which responds with status 404."""
    exchange.respond(404, [("content-type", "text/plain; charset=utf-8")], b"not found\n")


def noop() -> None:
    """Do nothing. The default for callbacks."""
