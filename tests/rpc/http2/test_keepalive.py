"""Timeouts and keepalive of connections, with a clock that the test controls."""

from oarlock.rpc.http2 import frames
from oarlock.rpc.http2.client_connection import ClientConnection
from oarlock.rpc.http2.errors import ErrorCode
from oarlock.rpc.http2.frames import FrameTemplate, frame
from oarlock.rpc.http2.hpack import encode_stateless
from oarlock.rpc.http2.limits import Limits
from tests.rpc.http2.pump import (
    REQUEST_BLOCK,
    OurServer,
    Recorder,
    everything,
    goaway_code,
    parse,
    reset_codes,
)

OK = FrameTemplate(encode_stateless([(b":status", b"200")]), encode_stateless([(b"grpc-status", b"0")]))
WHOLE = frames.headers(1, REQUEST_BLOCK, end_stream=True)
OPEN = frames.headers(1, REQUEST_BLOCK, end_stream=False)


class Clock:
    """Calls a server's `tick` for every second, and collects its output."""

    def __init__(self, server: OurServer) -> None:
        self.server = server
        self.now = 1000.0
        self.said = b""
        server.connection.keepalive.advance(self.now)

    def run(self, seconds: int, *, answer_pings: bool = True) -> bytes:
        said = b""
        for _ in range(seconds):
            self.now += 1.0
            self.server.connection.tick(self.now)
            new = everything(self.server.connection)
            said += new
            for kind, flags, _, payload in parse(new):
                if answer_pings and kind == frames.PING and not flags:
                    said += self.server.feed(frames.ping(payload, ack=True))
        return said


def started(limits: Limits | None = None) -> tuple[OurServer, Clock]:
    server = OurServer(limits)
    clock = Clock(server)
    server.greet()
    return server, clock


def test_handshake_must_be_completed_in_time() -> None:
    server = OurServer()
    clock = Clock(server)
    server.feed(frames.PREFACE[:10])
    clock.run(9)
    assert not server.connection.closed
    assert goaway_code(clock.run(3)) == ErrorCode.SETTINGS_TIMEOUT


def test_partial_frame_must_be_completed_in_time() -> None:
    server, clock = started()
    server.feed(OPEN[:20])
    assert goaway_code(clock.run(40)) == ErrorCode.PROTOCOL_ERROR


def test_header_block_must_be_completed_in_time() -> None:
    server, clock = started()
    server.feed(frame(frames.HEADERS, 0, 1, REQUEST_BLOCK))
    assert goaway_code(clock.run(40)) == ErrorCode.PROTOCOL_ERROR


def test_busy_connection_may_have_a_partial_frame_at_every_tick() -> None:
    server, clock = started()
    ping = frames.ping(b"12345678")
    rest = ping
    for _ in range(100):
        server.feed(rest + ping[:5])
        rest = ping[5:]
        clock.run(1)
    assert not server.connection.closed


def test_silent_client_gets_a_ping_and_is_then_disconnected() -> None:
    server, clock = started()
    assert parse(clock.run(31, answer_pings=False))[0][0] == frames.PING
    assert goaway_code(clock.run(20, answer_pings=False)) == ErrorCode.NO_ERROR
    assert server.connection.closed


def test_client_that_answered_while_our_process_was_suspended_is_kept() -> None:
    """When the process resumes, the clock ticks before the answer is read from the socket."""
    server, clock = started()
    assert parse(clock.run(31, answer_pings=False))[0][0] == frames.PING
    for answers in (True, False):
        clock.now += 1000
        clock.run(1, answer_pings=False)
        assert not server.connection.closed
        if answers:
            server.feed(frames.ping(b"oarlock?", ack=True))
            assert parse(clock.run(31, answer_pings=False))[0][0] == frames.PING
    clock.run(1, answer_pings=False)
    assert server.connection.closed


def test_client_that_answers_pings_may_be_silent_for_any_time() -> None:
    server, clock = started()
    clock.run(1800)
    assert not server.connection.closed


def test_connection_without_streams_is_closed_after_an_hour() -> None:
    server, clock = started()
    clock.run(3600)
    assert not server.connection.closed
    assert goaway_code(clock.run(10)) == ErrorCode.NO_ERROR


def test_stream_keeps_the_connection_open() -> None:
    server, clock = started()
    server.feed(WHOLE)
    clock.run(4000)
    assert not server.connection.closed


def test_unary_request_must_arrive_in_time() -> None:
    server, clock = started()
    server.feed(OPEN)
    clock.run(50)
    assert server.connection.streams
    assert reset_codes(clock.run(40)) == {1: ErrorCode.ENHANCE_YOUR_CALM}
    assert server.accepted[0].end is not None


def test_long_lived_request_has_no_time_limit() -> None:
    server, clock = started()
    server.feed(OPEN)
    server.accepted[0].long_lived = True
    clock.run(1000)
    assert server.connection.streams


def test_stream_is_reset_if_its_reader_reads_nothing() -> None:
    server, clock = started()
    server.feed(frames.settings({frames.SETTINGS_INITIAL_WINDOW_SIZE: 0}) + WHOLE)
    server.connection.output.message(server.accepted[0], OK, b"", b"x" * 100_000)
    clock.run(50)
    assert server.connection.streams
    assert reset_codes(clock.run(40)) == {1: ErrorCode.ENHANCE_YOUR_CALM}
    assert server.connection.output.queued == 0


def test_stream_is_reset_if_its_reader_reads_one_byte_per_second() -> None:
    server, clock = started()
    server.feed(frames.settings({frames.SETTINGS_INITIAL_WINDOW_SIZE: 0}) + WHOLE)
    server.connection.output.message(server.accepted[0], OK, b"", b"x" * 100_000)
    said = b""
    for _ in range(100):
        said += server.feed(frames.window_update(1, 1)) + clock.run(1)
    assert reset_codes(said) == {1: ErrorCode.ENHANCE_YOUR_CALM}


def test_reader_of_a_long_lived_stream_may_pause_for_an_hour() -> None:
    server, clock = started()
    server.feed(frames.settings({frames.SETTINGS_INITIAL_WINDOW_SIZE: 0}) + WHOLE)
    stream = server.accepted[0]
    stream.long_lived = True
    stream.send_data(b"x" * 100_000)
    clock.run(3600)
    assert stream.end is None
    said = server.feed(frames.window_update(0, 100_000) + frames.window_update(1, 100_000))
    assert sum(len(payload) for kind, *_, payload in parse(said) if kind == frames.DATA) == 100_000


def test_stream_of_a_slow_but_steady_reader_is_kept() -> None:
    server, clock = started()
    server.feed(frames.settings({frames.SETTINGS_INITIAL_WINDOW_SIZE: 0}) + WHOLE)
    server.connection.output.message(server.accepted[0], OK, b"", b"x" * 200_000)
    for _ in range(200):
        server.feed(frames.window_update(0, 500) + frames.window_update(1, 500))
        assert not reset_codes(clock.run(1))
    assert server.connection.streams


def test_client_sends_keepalive_pings_only_while_a_stream_is_open() -> None:
    """gRPC servers close connections that send PINGs without an open stream."""
    connection = ClientConnection(Limits(keepalive_interval=10, keepalive_timeout=5))
    connection.receive_data(frames.settings({}))
    connection.tick(now := 1000.0)
    everything(connection)

    def seconds_until_a_ping(start: float) -> int:
        for second in range(1, 60):
            connection.tick(start + second)
            if any(kind == frames.PING for kind, *_ in parse(everything(connection))):
                return second
        return 0

    assert seconds_until_a_ping(now) == 0
    connection.open(Recorder(connection, 0))
    assert seconds_until_a_ping(now + 59) == 10


def test_a_server_may_hold_a_request_back_for_as_long_as_its_client_waits() -> None:
    connection = ClientConnection(Limits(keepalive_interval=1e9))
    connection.receive_data(frames.settings({frames.SETTINGS_INITIAL_WINDOW_SIZE: 0}))
    stream = Recorder(connection, 0)
    connection.open(stream)
    stream.send_headers(REQUEST_BLOCK)
    stream.send_data(b"x", end=True)
    for now in range(1000):
        connection.tick(now)
    assert stream.end is None


PROBE = bytes((2, 4, 16, 16, 9, 14, 7, 7))
"""The payload with which grpc-go estimates the bandwidth."""


def test_a_bandwidth_probe_is_acknowledged_with_the_next_response() -> None:
    server, clock = started()
    assert server.feed(frames.ping(PROBE) + WHOLE) == b""
    server.connection.output.message(server.accepted[0], OK, b"", b"body")
    said = parse(everything(server.connection))
    assert said[-1] == (frames.PING, frames.ACK, 0, PROBE)
    assert [kind for kind, *_ in said[:-1]] == [frames.HEADERS, frames.DATA, frames.HEADERS]
    assert clock.run(1) == b""


def test_every_bandwidth_probe_is_acknowledged_by_the_next_tick() -> None:
    server, clock = started()
    assert server.feed(frames.ping(PROBE)) == b""
    assert clock.run(1) == frames.ping(PROBE, ack=True)
    assert server.feed(3 * frames.ping(PROBE)) == 3 * frames.ping(PROBE, ack=True)
