"""The flood budget: bursts are allowed, work and time pay off strikes, and an excess ends the connection."""

from collections.abc import Callable

import pytest

from oarlock.rpc.http2 import frames
from oarlock.rpc.http2.errors import ErrorCode, Http2ConnectionError, Http2StreamError
from oarlock.rpc.http2.flood_budget import FrameRateLimiter
from oarlock.rpc.http2.frames import FrameTemplate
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


def budget() -> FrameRateLimiter:
    return FrameRateLimiter("things", limit=10, per_second=5, per_unit=2)


def test_only_a_burst_above_the_limit_is_refused() -> None:
    account = budget()
    for _ in range(10):
        account.strike(0)
    with pytest.raises(Http2ConnectionError, match="too many things") as caught:
        account.strike(0)
    assert caught.value.code is ErrorCode.ENHANCE_YOUR_CALM


def test_time_pays_off_strikes() -> None:
    account = budget()
    for _ in range(100):
        account.strike(0)
        account.forgive(0.2)
    assert account.debt == 0


def test_each_unit_of_work_pays_off_strikes_only_once() -> None:
    account = budget()
    for _ in range(10):
        account.strike(0)
    account.strike(1)  # one unit of work pays off two strikes
    account.strike(1)
    with pytest.raises(Http2ConnectionError):
        account.strike(1)


@pytest.mark.slow
@pytest.mark.parametrize(("size", "long_lived"), [(30_000, True), (50_000, True), (1_000_000, False)])
def test_a_client_may_return_its_windows_after_each_frame(size: int, long_lived: bool) -> None:
    """It sends two window updates for each full frame: for the stream and for the connection."""
    server = OurServer()
    server.greet()
    stream_id, received = 1, 0
    while received < 1 << 28:
        server.feed(frames.headers(stream_id, REQUEST_BLOCK, end_stream=not long_lived))
        stream = server.accepted.pop()
        if long_lived:
            stream.long_lived = True
            stream.send_headers(encode_stateless([(b":status", b"200")]))
        for _ in range(100 if long_lived else 1):
            if long_lived:
                stream.send_data(bytes(size))
            else:
                server.connection.output.message(stream, OK, b"", bytes(size))
            out = everything(server.connection)
            while sizes := [len(payload) for kind, _, _, payload in parse(out) if kind == frames.DATA]:
                received += sum(sizes)
                updates = [
                    frames.window_update(which, part) for part in sizes if part for which in (0, stream_id)
                ]
                out = server.feed(b"".join(updates))
            assert goaway_code(out) is None
        stream_id += 2


@pytest.mark.parametrize("cancel", [lambda id: frames.reset(id, 8), lambda id: frames.window_update(id, 0)])
def test_rapid_reset_ends_the_connection(cancel: Callable[[int], bytes]) -> None:
    """It makes no difference whether the client resets its streams or makes the server reset them."""
    server = OurServer(Limits(max_resets=100))
    server.greet()
    flood = [
        frames.headers(stream_id, REQUEST_BLOCK, end_stream=True) + cancel(stream_id)
        for stream_id in range(1, 400, 2)
    ]
    assert goaway_code(server.feed(b"".join(flood))) == ErrorCode.ENHANCE_YOUR_CALM
    assert len(server.accepted) == 101


def test_requests_refused_for_lack_of_room_do_not_count_as_cancelled() -> None:
    class Full(Recorder):
        def on_data(self, data: bytes, end: bool) -> None:
            raise Http2StreamError(ErrorCode.REFUSED_STREAM, "no room")

    server = OurServer(Limits(max_resets=100), Full)
    server.greet()
    requests = [
        frames.headers(stream_id, REQUEST_BLOCK, end_stream=False)
        + frames.frame(frames.DATA, frames.END_STREAM, stream_id, b"x")
        for stream_id in range(1, 401, 2)
    ]
    assert list(reset_codes(server.feed(b"".join(requests))).values()) == [ErrorCode.REFUSED_STREAM] * 200
    assert not server.connection.closed


def test_client_that_cancels_half_of_its_requests_is_tolerated() -> None:
    server = OurServer(Limits(max_resets=100))
    server.greet()
    for stream_id in range(1, 4000, 4):
        server.feed(frames.headers(stream_id, REQUEST_BLOCK, end_stream=True))
        server.connection.output.message(server.accepted[-1], OK, b"", b"x")
        server.feed(frames.headers(stream_id + 2, REQUEST_BLOCK, end_stream=True))
        server.feed(frames.reset(stream_id + 2, 8))
        everything(server.connection)
    assert not server.connection.closed


def test_window_change_counts_according_to_the_number_of_streams() -> None:
    server = OurServer(Limits(max_strikes=1000))
    server.greet()
    opening = [frames.headers(stream_id, REQUEST_BLOCK, end_stream=True) for stream_id in range(1, 3201, 2)]
    server.feed(b"".join(opening))
    change = frames.settings({frames.SETTINGS_INITIAL_WINDOW_SIZE: 1000})
    assert goaway_code(server.feed(change * 20)) == ErrorCode.ENHANCE_YOUR_CALM
