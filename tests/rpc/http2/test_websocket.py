"""WebSocket frames: any division into frames and packets gives the same messages, and limits hold."""

import contextlib
import itertools

import pytest
from hypothesis import given
from hypothesis import strategies as st
from websockets.frames import Frame, Opcode
from websockets.utils import accept_key

from oarlock.rpc.http2 import websocket as ws


def frame(kind: int, payload: bytes, final: bool = True) -> bytes:
    return Frame(Opcode(kind), payload, final).serialize(mask=True)


@pytest.mark.slow
@given(st.lists(st.lists(st.binary(max_size=70), min_size=1), max_size=4), st.integers(1, 50), st.booleans())
def test_messages_arrive_whole_however_they_are_divided(
    messages: list[list[bytes]], packet: int, pings: bool
) -> None:
    sent = b""
    for parts in messages:
        for number, part in enumerate(parts):
            sent += frame(0 if number else ws.BINARY, part, number == len(parts) - 1)
            sent += frame(ws.PING, b"x") * pings
    reader = ws.FrameReader(1 << 20)
    read = [each for at in range(0, len(sent), packet) for each in reader.read(sent[at : at + packet])]
    assert [payload for kind, payload in read if kind == ws.BINARY] == [b"".join(each) for each in messages]
    assert sum(kind == ws.PING for kind, _ in read) == pings * sum(map(len, messages))
    assert reader.held == 0


@pytest.mark.parametrize("size", [0, 125, 126, 65535, 65536])
def test_frames_of_every_length_are_read_and_written(size: int) -> None:
    text = b"x" * size
    assert list(ws.FrameReader(1 << 20).read(frame(ws.TEXT, text))) == [(ws.TEXT, text)]
    assert ws.frame_head(ws.TEXT, size) + text == Frame(Opcode.TEXT, text).serialize(mask=False)
    assert ws.accept_key("dGhlIHNhbXBsZSBub25jZQ==") == accept_key("dGhlIHNhbXBsZSBub25jZQ==")


@pytest.mark.parametrize(
    ("data", "code"),
    [
        (frame(ws.BINARY, b"x" * 1001), ws.TOO_LARGE),
        (frame(ws.BINARY, b"", False) + frame(0, b"", False) * 20, ws.TOO_LARGE),
        (b"\x82\xff" + (1 << 63).to_bytes(8) + bytes(4), ws.TOO_LARGE),
        (frame(ws.PING, b"") * 10_001, ws.TOO_OFTEN),
        (frame(ws.TEXT, b"\xff"), ws.NOT_TEXT),
        (Frame(Opcode.TEXT, b"x").serialize(mask=False), ws.PROTOCOL_ERROR),
        (frame(0, b"x"), ws.PROTOCOL_ERROR),
        (frame(ws.TEXT, b"x", False) + frame(ws.TEXT, b"x"), ws.PROTOCOL_ERROR),
        (b"\x89\xfe\x00\x7e", ws.PROTOCOL_ERROR),  # a long ping
        (b"\x09\x80", ws.PROTOCOL_ERROR),  # a ping in parts
        (b"\xc1\x80", ws.PROTOCOL_ERROR),  # compressed
        (b"\x83\x80", ws.PROTOCOL_ERROR),  # an unknown kind
    ],
    ids=itertools.count(),  # the frames have random masks, and tests need the same names in all processes
)
def test_violations_are_reported_with_their_code(data: bytes, code: int) -> None:
    with pytest.raises(ws.WebSocketError) as violation:
        list(ws.FrameReader(1000).read(data))
    assert violation.value.code == code


@given(st.lists(st.binary(max_size=20), max_size=5))
def test_anything_else_is_a_violation_or_incomplete(packets: list[bytes]) -> None:
    reader = ws.FrameReader(1000)
    with contextlib.suppress(ws.WebSocketError):
        for packet in packets:
            assert all(len(payload) < len(packet) + 100 for _, payload in reader.read(packet))
