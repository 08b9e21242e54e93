"""The HTTP/1.1 server: where requests end, errors for invalid ones, and limits."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oarlock.rpc.http2.exchange import Exchange, not_found
from oarlock.rpc.http2.http1 import Http1Connection
from oarlock.rpc.http2.limits import Limits

Seen = tuple[str, str, bytes]


class Client:
    """A connection whose handler records every request, and answers at once unless ``waits`` is set."""

    def __init__(self, limits: Limits | None = None, *, waits: bool = False) -> None:
        self.seen: list[Seen] = []
        self.open: list[Exchange] = []
        self.waits = waits
        self.server = Http1Connection(limits or Limits(), self._answer)

    def _answer(self, exchange: Exchange) -> None:
        self.seen.append((exchange.method, exchange.target, exchange.body))
        if self.waits:
            self.open.append(exchange)
        elif exchange.target == "/health":
            exchange.respond(200, [("content-type", "application/json")], b'{"health":"true"}')
        else:
            exchange.respond(404, (), b"not found\n")

    def send(self, data: bytes) -> bytes:
        """Send data, and return the answer."""
        self.server.receive_data(data)
        return self.read()

    def read(self) -> bytes:
        pieces = []
        while piece := self.server.output.take():
            pieces.append(piece)
        return b"".join(pieces)


GET = b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n"


def post(body: bytes, *fields: bytes) -> bytes:
    fields = fields or (b"Content-Length: %d" % len(body),)
    return b"\r\n".join([b"POST /v3 HTTP/1.1", b"Host: x", *fields, b"", body])


def chunked(*chunks: bytes, trailers: bytes = b"") -> bytes:
    body = b"".join(b"%X\r\n%b\r\n" % (len(chunk), chunk) for chunk in chunks)
    return post(body + b"0\r\n" + trailers + b"\r\n", b"Transfer-Encoding: chunked")


def test_get_is_answered_and_the_connection_stays_open() -> None:
    one = Client()
    for _ in range(3):
        answer = one.send(GET)
        assert answer.startswith(b"HTTP/1.1 200 OK\r\n")
        assert answer.endswith(b'content-length: 17\r\n\r\n{"health":"true"}')
    assert not one.server.closed


def test_head_has_the_length_but_no_body() -> None:
    assert Client().send(b"HEAD" + GET[3:]).endswith(b"content-length: 17\r\n\r\n")


@pytest.mark.parametrize(
    "head", [b"GET /health HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n", b"GET /health HTTP/1.0\r\n\r\n"]
)
def test_connection_closes_on_request_and_for_http_1_0(head: bytes) -> None:
    one = Client()
    assert b"200 OK" in one.send(head)
    assert one.server.closed


@st.composite
def requests(draw: st.DrawFn) -> tuple[bytes, list[Seen]]:
    """Generate the bytes of some requests, and what a handler must receive."""
    data, seen = [], []
    for _ in range(draw(st.integers(1, 5))):
        body = draw(st.sampled_from([b"", b"\r\n\r\n", b"0\r\n\r\n", GET]) | st.binary(max_size=40))
        shape = draw(st.sampled_from(["get", "length", "chunks"]))
        if shape == "get":
            data.append(GET)
            seen.append(("GET", "/health", b""))
            continue
        seen.append(("POST", "/v3", body))
        if shape == "length":
            data.append(post(body))
        else:
            cut = draw(st.integers(0, len(body)))
            pieces = [piece for piece in (body[:cut], body[cut:]) if piece]
            data.append(chunked(*pieces, trailers=draw(st.sampled_from([b"", b"X-Sum: 1\r\n"]))))
    return b"".join(data), seen


@pytest.mark.slow
@given(requests(), st.data())
def test_requests_are_the_same_however_their_bytes_are_split(
    made: tuple[bytes, list[Seen]], data: st.DataObject
) -> None:
    stream, expected = made
    cuts = data.draw(st.lists(st.integers(0, len(stream)), max_size=10).map(sorted), label="cuts")
    one = Client()
    answers = b""
    for begin, end in zip([0, *cuts], [*cuts, len(stream)], strict=True):
        answers += one.send(stream[begin:end])
    assert one.seen == expected
    assert answers.count(b"HTTP/1.1 ") == len(expected)


@pytest.mark.parametrize(
    ("data", "code"),
    [
        (b"GET /nothing HTTP/1.1\r\nHost: x\r\n\r\n", 404),
        (b"GET /health HTTP/1.1\r\n\r\n", 400),
        (b"GET /health HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n", 400),
        (b"GET /health\r\n\r\n", 400),
        (b"GET  /health HTTP/1.1\r\nHost: x\r\n\r\n", 400),
        (b"GET /health HTTP/1.1\r\nHost: x\r\nbad header\r\n\r\n", 400),
        (b"GET /health HTTP/1.1\r\nHost: x\r\nname : value\r\n\r\n", 400),
        (b"GET /health HTTP/1.1\r\nHost: x\r\nfolded: a\r\n b\r\n\r\n", 400),
        (b"GET /health HTTP/2.7\r\nHost: x\r\n\r\n", 505),
        (b"GET /" + b"x" * 20_000, 431),
        (b"\x16\x03\x01\x02\x00", 400),
        # The end of the body is ambiguous.
        (post(b"hello", b"Content-Length: 5", b"Content-Length: 5"), 400),
        (post(b"hello", b"Content-Length: 5", b"Content-Length: 6"), 400),
        (post(b"hello", b"Content-Length: 5, 5"), 400),
        (post(b"hello", b"Content-Length: +5"), 400),
        (post(b"hello", b"Content-Length: 0x5"), 400),
        (post(b"hello", b"Content-Length: "), 400),
        (post(b"0\r\n\r\n", b"Content-Length: 5", b"Transfer-Encoding: chunked"), 400),
        (post(b"0\r\n\r\n", b"Transfer-Encoding: chunked", b"Transfer-Encoding: chunked"), 400),
        (post(b"0\r\n\r\n", b"Transfer-Encoding: chunked, identity"), 501),
        (post(b"0\r\n\r\n", b"Transfer-Encoding: xchunked"), 501),
        (b"POST / HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", 400),
        (post(b"5\nhello\r\n0\r\n\r\n", b"Transfer-Encoding: chunked"), 400),
        (post(b"-5\r\nhello\r\n0\r\n\r\n", b"Transfer-Encoding: chunked"), 400),
        (post(b"5\r\nhello!\r\n0\r\n\r\n", b"Transfer-Encoding: chunked"), 400),
        (post(b"123456789\r\n", b"Transfer-Encoding: chunked"), 400),
        (post(b"5;" + b"x" * 300, b"Transfer-Encoding: chunked"), 400),
        (post(b"0\r\n" + b"a: b\r\n" * 5_000, b"Transfer-Encoding: chunked"), 431),
        (post(b"", b"Content-Length: 99999999"), 413),
        (post(b"FFFFFFF\r\n", b"Transfer-Encoding: chunked"), 413),
        (post(b"", b"Content-Length: 5", b"Expect: 200-maybe"), 417),
        (GET * 100, 200),
    ],
)
def test_invalid_request_gets_the_right_status(data: bytes, code: int) -> None:
    answer = Client().send(data)
    assert answer.startswith(b"HTTP/1.1 ")
    assert int(answer.split()[1]) == code


def test_connection_closes_after_a_refused_request() -> None:
    one = Client()
    assert one.send(b"GET / HTTP/1.1\r\n\r\n" + GET).count(b"HTTP/1.1") == 1
    assert one.server.closed
    assert one.send(GET) == b""
    assert one.seen == []


@pytest.mark.parametrize("ending", ["body", "timeout", "shutdown"])
def test_a_body_that_is_too_large_is_discarded_so_that_its_sender_can_read_the_refusal(ending: str) -> None:
    one = Client(Limits(max_http_body=1000))
    assert one.send(post(b"", b"Content-Length: 5000") + bytes(2000)).endswith(b"limit is 1,000 bytes\n")
    one.server.tick(0.0)
    assert (one.send(bytes(2999)), one.server.held, one.server.closed) == (b"", 0, False)
    if ending == "body":
        one.send(b"x" + GET)
    elif ending == "timeout":
        one.server.tick(Limits().request_timeout + 1)
    else:
        one.server.shutdown()
    assert (one.server.closed, one.seen) == (True, [])


def test_an_endless_chunked_body_is_refused_at_the_limit() -> None:
    one = Client(Limits(max_http_body=100_000))
    answer = one.send(post(b"", b"Transfer-Encoding: chunked"))
    sent = 0
    while not answer:
        answer = one.send(b"400\r\n" + bytes(1024) + b"\r\n")
        sent += 1024
        assert sent <= one.server.held <= sent + 2048 or answer
    assert b" 413 " in answer
    assert sent <= 101_376


def test_a_client_that_expects_100_continue_gets_it() -> None:
    one = Client()
    head = post(b"", b"Content-Length: 2", b"Expect: 100-continue")
    assert one.send(head) == b"HTTP/1.1 100 Continue\r\n\r\n"
    assert b"404" in one.send(b"hi")
    assert one.seen == [("POST", "/v3", b"hi")]
    assert one.send(post(b"", b"Content-Length: 99999999", b"Expect: 100-continue")).split()[1] == b"413"


def test_requests_are_answered_one_at_a_time_and_pipelined_data_is_limited() -> None:
    one = Client(Limits(max_http1_head=1_000, max_http_body=1_000), waits=True)
    assert one.send(GET + GET) == b""
    assert len(one.open) == 1
    one.open[0].respond(200)
    assert one.read().count(b"HTTP/1.1 200") == 1
    assert len(one.open) == 2
    left: list[bool] = []
    one.open[1].on_gone = lambda: left.append(True)
    for _ in range(100):
        one.send(GET)
    assert one.server.closed
    assert one.server.held == 0
    assert left == [True]


def test_pipelined_data_is_limited_while_answers_are_unread() -> None:
    one = Client(Limits(max_http1_head=1_000, max_http_body=1_000, stream_output=100))
    one.server.receive_data(GET)
    for _ in range(100):
        one.server.receive_data(GET)
        assert one.server.held <= 3_000
    assert one.server.closed


def test_an_answer_may_be_sent_in_pieces() -> None:
    one = Client(waits=True)
    one.send(GET)
    one.open[0].begin(200, [("x", "y")])
    one.open[0].send(b"hello")
    assert one.read().endswith(b"x: y\r\ntransfer-encoding: chunked\r\n\r\n5\r\nhello\r\n")
    one.open[0].end()
    assert one.read() == b"0\r\n\r\n"
    assert not one.server.closed
    old = Client(waits=True)
    old.send(b"GET / HTTP/1.0\r\n\r\n")
    old.open[0].begin(200)
    old.open[0].send(b"hello")
    old.open[0].end()
    assert old.read().endswith(b"connection: close\r\n\r\nhello")
    assert old.server.closed


def test_a_sender_waits_for_its_reader() -> None:
    one = Client(Limits(stream_output=1000, output_batch=600), waits=True)
    one.send(GET)
    exchange, woken = one.open[0], []
    exchange.on_writable = lambda: woken.append(exchange.writable)
    exchange.begin(200)
    exchange.send(bytes(2000))
    assert not exchange.writable
    one.server.output.pause()
    assert one.read() == b""
    one.server.output.resume()
    assert len(one.read()) > 2000
    assert woken == [True]


def test_a_slow_head_a_slow_body_and_a_long_silence_end_the_connection() -> None:
    limits = Limits(handshake_timeout=10, http1_idle_timeout=60, request_timeout=30)
    slow, body, idle = Client(limits), Client(limits), Client(limits)
    slow.send(b"GET /hea")
    body.send(post(b"", b"Content-Length: 100"))
    idle.send(GET)
    for now in range(70):
        for one, byte in (slow, b"l"), (body, b"x"), (idle, b""):
            one.server.tick(now)
            if byte:
                one.send(byte)
        assert slow.server.closed == (now > 10)
        assert body.server.closed == (now > 30)
        assert idle.server.closed == (now > 60)


@pytest.mark.parametrize(
    ("target", "path"),
    [
        ("http://example.org:2379/health?a=b", "/health?a=b"),
        ("HTTPS://example.org", "/"),
        ("http://example.org?a", "/?a"),
        ("/http://example.org/x", "/http://example.org/x"),
        ("file:///etc/passwd", "file:///etc/passwd"),
        ("*", "*"),
    ],
)
def test_a_request_may_have_a_whole_url(target: str, path: str) -> None:
    one = Client(waits=True)
    one.send(b"GET %b HTTP/1.1\r\nHost: x\r\n\r\n" % target.encode())
    assert one.open[0].target == path


def test_every_answer_has_a_date_header() -> None:
    for request in (GET, b"nonsense\r\n\r\n"):
        server = Http1Connection(Limits(), not_found, lambda: "Sat, 01 Jan 2000 00:00:00 GMT")
        server.receive_data(request)
        assert b"\r\nDate: Sat, 01 Jan 2000 00:00:00 GMT\r\n" in server.output.take()


def test_a_reader_must_read_an_answer_at_a_minimum_speed() -> None:
    limits = Limits(stall_timeout=60, stall_bytes=1000, output_batch=600)
    one = Client(limits, waits=True)
    one.send(GET)
    one.open[0].respond(200, (), bytes(50_000))
    for now in range(0, 600, 10):  # 6,000 bytes per minute are enough
        one.server.output.take()
        one.server.tick(now)
    assert not one.server.closed
    for now in range(600, 800, 10):
        one.server.tick(now)
    assert one.server.closed


def test_a_stream_may_be_silent_for_hours_and_so_may_its_reader() -> None:
    one = Client(Limits(stall_timeout=60, stall_bytes=1000, output_batch=600), waits=True)
    one.send(GET)
    one.open[0].begin(200)
    one.read()
    for now in range(0, 10_000, 10):
        one.server.tick(now)
    one.open[0].send(bytes(50_000))
    for now in range(10_000, 20_000, 10):
        one.server.tick(now)
    assert not one.open[0].over
    one.open[0].end()  # the rest may be read at the usual minimum speed
    for now in range(20_000, 20_050, 10):
        one.server.tick(now)
    assert not one.server.closed
    assert len(one.read()) > 50_000


@pytest.mark.slow
@given(st.lists(st.binary(max_size=200), max_size=20))
def test_any_bytes_are_answered_or_the_server_waits_for_more(pieces: list[bytes]) -> None:
    one = Client()
    for piece in pieces:
        answer = one.send(piece)
        assert not answer or answer.startswith(b"HTTP/1.1 ")


def test_a_connection_that_switches_passes_on_every_byte_until_its_end() -> None:
    one, received = Client(Limits(request_timeout=5), waits=True), list[bytes]()
    one.server._handler = lambda exchange: one.open.append(exchange) or exchange.switch((), received.append)
    assert one.send(GET + b"early").startswith(b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\n")
    one.send(GET)
    assert received == [b"early", GET]
    one.open[0].end()
    assert one.server.closed
    one.send(b"late")
    assert received == [b"early", GET]


@pytest.mark.parametrize("streaming", [True, False])
def test_a_client_that_switches_and_says_nothing_is_cut_off(streaming: bool) -> None:
    one = Client(Limits(request_timeout=5), waits=True)
    one.server._handler = lambda exchange: (
        one.open.append(exchange) or exchange.switch((), list[bytes]().append)
    )
    one.send(GET)
    one.open[0].streaming = streaming
    for now in range(8):
        one.server.tick(now)
    assert one.server.closed != streaming


def test_a_shutdown_does_not_wait_for_a_client_that_switches_and_says_nothing() -> None:
    one = Client(waits=True)
    one.server._handler = lambda exchange: exchange.switch((), list[bytes]().append)
    one.send(GET)
    one.server.shutdown()
    assert one.server.closed
