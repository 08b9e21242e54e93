"""Validates HTTP/2 header lists (RFC 9113, sections 8.1 to 8.3).

A malformed list is a stream error of type PROTOCOL_ERROR: the stream is reset, and the connection stays open.
Each distinct block is checked once, not once per request, because the result is stored in the shared
`HeaderBlock`."""

import functools
import re
from typing import Final

from oarlock.rpc.http2.errors import ErrorCode, Http2StreamError
from oarlock.rpc.http2.hpack import HeaderBlock

REQUEST: Final = "request"
RESPONSE: Final = "response"
TRAILERS: Final = "trailers"

# RFC 9113 8.2.1 forbids fewer characters than RFC 9110 does for tokens. We accept more, for interoperability.
_BAD_NAME: Final = re.compile(rb"[\x00-\x20A-Z\x7f-\xff:]")
_BAD_VALUE: Final = re.compile(rb"[\x00\r\n]|^[ \t]|[ \t]$")
_CACHED_SIZE: Final = 256  # bytes; longer fields bypass the 1,024-entry cache
_CONNECTION_SPECIFIC: Final = frozenset(
    (b"connection", b"proxy-connection", b"keep-alive", b"transfer-encoding", b"upgrade")
)
_PSEUDO: Final = {
    REQUEST: frozenset((b":method", b":scheme", b":authority", b":path")),
    RESPONSE: frozenset((b":status",)),
    TRAILERS: frozenset[bytes](),
}


def validate(block: HeaderBlock, role: str) -> None:
    """Check ``block`` as a request, a response or trailers, and record the result on the block.

    Raises:
        Http2StreamError: PROTOCOL_ERROR, with the reason.
    """
    if block.oversize:
        raise Http2StreamError(ErrorCode.ENHANCE_YOUR_CALM, f"header list of a {role} is longer than allowed")
    pseudo = _check_fields(block, role)
    if role == REQUEST:
        _check_request(pseudo)
    elif role == RESPONSE:
        status = pseudo.get(b":status", b"")
        if len(status) != 3 or not status.isdigit():
            raise _malformed("a response needs one :status of three digits")
    block.role = role


def _check_fields(block: HeaderBlock, role: str) -> dict[bytes, bytes]:
    pseudo: dict[bytes, bytes] = {}
    allowed = _PSEUDO[role]
    regular = False
    length: int | None = None
    for name, value in block.fields:
        if name[:1] == b":":
            if regular:
                raise _malformed(f"{_show(name)} after regular fields")
            if name not in allowed or name in pseudo:
                raise _malformed(f"{_show(name)} is unknown, repeated or not allowed in a {role}")
            pseudo[name] = value
        else:
            regular = True
            if name == b"content-length":
                length = _content_length(value, length)
        if len(name) + len(value) <= _CACHED_SIZE:
            _check_field(name, value)
        else:
            _check_field.__wrapped__(name, value)
    block.content_length = length
    return pseudo


@functools.lru_cache(maxsize=1024)
def _check_field(name: bytes, value: bytes) -> None:
    """Check a single field. Valid fields are cached, because clients repeat most of them."""
    if name[:1] != b":":
        if not name or _BAD_NAME.search(name):
            raise _malformed(f"field name {_show(name)} has characters that are not allowed")
        if name in _CONNECTION_SPECIFIC or (name == b"te" and value != b"trailers"):
            raise _malformed(f"{_show(name)} is only allowed in HTTP/1.1")
    if _BAD_VALUE.search(value):
        raise _malformed(f"value of {_show(name)} has characters that are not allowed")


def _content_length(value: bytes, previous: int | None) -> int:
    if not value.isdigit() or len(value) > 15 or previous not in (None, int(value)):
        raise _malformed("content-length is not a single number")
    return int(value)


def _check_request(pseudo: dict[bytes, bytes]) -> None:
    if pseudo.get(b":method") == b"CONNECT":
        if b":scheme" in pseudo or b":path" in pseudo or b":authority" not in pseudo:
            raise _malformed("CONNECT needs :authority, without :scheme and :path")
        return
    for name in (b":method", b":scheme", b":path"):
        if not pseudo.get(name):
            raise _malformed(f"a request needs {_show(name)}")


def _malformed(reason: str) -> Http2StreamError:
    return Http2StreamError(ErrorCode.PROTOCOL_ERROR, reason)


def _show(name: bytes) -> str:
    return repr(name[:40])[1:]
