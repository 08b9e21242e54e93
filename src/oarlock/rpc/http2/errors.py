"""HTTP/2 error codes, and exceptions for protocol violations by the peer (RFC 9113, sections 5.4 and 7).

A *connection error* closes the connection with GOAWAY. A *stream error* resets one stream with RST_STREAM and
leaves other streams unaffected. Bugs in Oarlock raise `oarlock.errors.InvariantViolated` instead."""

from enum import IntEnum

from oarlock.errors import OarlockError


class ErrorCode(IntEnum):
    """The HTTP/2 error codes, as sent in RST_STREAM and GOAWAY (RFC 9113, section 7)."""

    NO_ERROR = 0x0
    PROTOCOL_ERROR = 0x1
    INTERNAL_ERROR = 0x2
    FLOW_CONTROL_ERROR = 0x3
    SETTINGS_TIMEOUT = 0x4
    STREAM_CLOSED = 0x5
    FRAME_SIZE_ERROR = 0x6
    REFUSED_STREAM = 0x7
    CANCEL = 0x8
    COMPRESSION_ERROR = 0x9
    CONNECT_ERROR = 0xA
    ENHANCE_YOUR_CALM = 0xB
    INADEQUATE_SECURITY = 0xC
    HTTP_1_1_REQUIRED = 0xD


_NAMES = {code.value: code.name for code in ErrorCode}  # much faster than calling the enum


def code_name(code: int) -> str:
    """Return the name of an error code, or its number if the code is unknown."""
    return _NAMES.get(code) or f"code {code:#x}"


class Http2Error(OarlockError):
    """The peer violated the HTTP/2 protocol.

    Attributes:
        code: the `ErrorCode` that is sent to the peer.
    """

    code: ErrorCode  # type: ignore[assignment]  # This protocol has its own codes.

    def __init__(self, code: ErrorCode, reason: str) -> None:
        self.code = code
        self.reason = reason
        super().__init__(f"{code.name}: {reason}")


class Http2ConnectionError(Http2Error):
    """An error that closes the HTTP/2 connection with GOAWAY (RFC 9113, section 5.4.1)."""


class Http2StreamError(Http2Error):
    """An error that resets one HTTP/2 stream with RST_STREAM (RFC 9113, section 5.4.2)."""
