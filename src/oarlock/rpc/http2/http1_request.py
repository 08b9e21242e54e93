"""A strict HTTP/1.1 request parser (RFC 9112).

Request smuggling exploits two parsers that disagree about where a request ends, so anything ambiguous is
rejected and the connection is closed. Ambiguous requests include those with folded headers, and
Content-Length combined with Transfer-Encoding. ``docs/internals/http2.md`` explains why this module does not
use h11.
"""

import re
from typing import Final

_TOKEN: Final = re.compile(rb"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_BAD_VALUE: Final = re.compile(rb"[\x00-\x08\x0a-\x1f\x7f]")
_TARGET: Final = re.compile(rb"[\x21-\x7e]+")
_ORIGIN: Final = re.compile(r"https?://[^/?#]*", re.IGNORECASE)
_LENGTH: Final = re.compile(r"[0-9]{1,15}")
_CHUNK: Final = re.compile(rb"([0-9A-Fa-f]{1,8})[ \t]*(;[^\x00-\x08\x0a-\x1f\x7f]*)?")
_CHUNK_COST: Final = 64
"""Each chunk counts as at least this many bytes, because tiny chunks are relatively costly to parse."""
_MAX_CHUNK_LINE: Final = 256
"""Maximum length of a chunk-size line, in bytes. Chunk extensions are ignored, as the RFC requires."""


def body_too_large(limit: int) -> str:
    """Return the text of a response with the status 413."""
    return f"the request body is too large: the limit is {limit:,} bytes"


class BadRequest(Exception):
    """An invalid HTTP/1.1 request. The server responds with an error status and closes the connection."""

    def __init__(self, status: int, reason: str) -> None:
        self.status = status
        self.reason = reason
        super().__init__(reason)


class RequestHead:
    """The request line and headers of an HTTP/1.1 request.

    Attributes:
        target: path and query. The host of an absolute URL is ignored.
        is_http11: whether the version is HTTP/1.1 and not 1.0.
        keep_alive: whether the client wants to keep the connection.
        length: size of the body in bytes; None if the body is chunked.
        expects_continue: whether the client waits for "100 Continue" before it sends the body.

    Raises:
        BadRequest: the request is invalid, or its framing is ambiguous.
    """

    def __init__(self, data: bytes) -> None:
        request_line, *lines = data.lstrip(b"\r\n").split(b"\r\n")
        self.method, self.target, version = _parse_request_line(request_line)
        self.headers = [_parse_field(line) for line in lines]
        fields = dict(self.headers)
        self.is_http11 = is_http11 = version == b"HTTP/1.1"
        if is_http11 and self._count("host") != 1:
            raise BadRequest(400, "a request needs exactly one Host")
        options = [option.strip().lower() for option in fields.get("connection", "").split(",")]
        self.keep_alive = is_http11 and "close" not in options
        self.length = self._length(fields, is_http11)
        expected = fields.get("expect", "").lower()
        if expected not in ("", "100-continue"):
            raise BadRequest(417, "only 100-continue is supported in an Expect header")
        self.expects_continue = bool(expected) and is_http11

    def _count(self, name: str) -> int:
        return [key for key, _ in self.headers].count(name)

    def _length(self, fields: dict[str, str], is_http11: bool) -> int | None:
        if "transfer-encoding" in fields:
            if "content-length" in fields or not is_http11 or self._count("transfer-encoding") != 1:
                raise BadRequest(400, "the body length is ambiguous")
            if fields["transfer-encoding"].lower() != "chunked":
                raise BadRequest(501, "only the chunked transfer encoding is supported")
            return None
        length = fields.get("content-length", "0")
        if not _LENGTH.fullmatch(length) or self._count("content-length") > 1:
            raise BadRequest(400, "Content-Length is not a single number")
        return int(length)


class ChunkedBodyReader:
    """Assembles a chunked HTTP/1.1 body (RFC 9112, section 7.1). Trailers are read and dropped.

    Args:
        max_body: maximum size of the body in bytes.
        max_trailers: maximum size of the trailers in bytes.
    """

    def __init__(self, max_body: int, max_trailers: int) -> None:
        self._max_body = max_body
        self._max_trailers = max_trailers
        self._body = bytearray()
        self._cost = 0
        self._trailing = False

    @property
    def held(self) -> int:
        """Size of the body so far, in bytes."""
        return len(self._body)

    def take(self, buffer: bytearray) -> bytes | None:
        """Remove complete chunks from the front of `buffer`. Return the body once it is complete.

        Raises:
            BadRequest: the chunks are invalid, or the body is too large.
        """
        position = 0
        while not self._trailing and (end := self._chunk(buffer, position)):
            position = end
        del buffer[:position]
        return bytes(self._body) if self._trailing and self._skip_trailers(buffer) else None

    def _chunk(self, buffer: bytearray, start: int) -> int:
        """Process the chunk at `start`.

        Return the position of the next chunk, or 0 if the chunk at `start` is incomplete.
        """
        line_end = buffer.find(b"\r\n", start, start + _MAX_CHUNK_LINE)
        if line_end < 0:
            if len(buffer) - start >= _MAX_CHUNK_LINE:
                raise BadRequest(400, "malformed chunk")
            return 0
        line = _CHUNK.fullmatch(buffer, start, line_end)
        if line is None:
            raise BadRequest(400, "malformed chunk")
        size = int(line[1], 16)
        if self._cost + size > self._max_body:
            raise BadRequest(413, body_too_large(self._max_body))
        begin = line_end + 2
        if not size:
            self._trailing = True
            return begin
        end = begin + size
        if len(buffer) < end + 2:
            return 0
        if buffer[end : end + 2] != b"\r\n":
            raise BadRequest(400, "a chunk exceeds its declared size")
        self._body += buffer[begin:end]
        self._cost += max(size, _CHUNK_COST)
        return end + 2

    def _skip_trailers(self, buffer: bytearray) -> bool:
        """Remove the trailers after the last chunk. Return whether the trailers have arrived completely."""
        if buffer[:2] == b"\r\n":
            del buffer[:2]
            return True
        end = buffer.find(b"\r\n\r\n", 0, self._max_trailers)
        if end < 0:
            if len(buffer) >= self._max_trailers:
                raise BadRequest(431, "the trailers are too large")
            return False
        for line in bytes(buffer[:end]).split(b"\r\n"):
            _parse_field(line)
        del buffer[: end + 4]
        return True


def looks_like_a_request(data: bytearray) -> bool:
    """Return whether `data` could start an HTTP/1.1 request, so that other protocols fail fast."""
    return bool(_TOKEN.match(data.lstrip(b"\r\n")[:1] or b"G"))


def _parse_request_line(line: bytes) -> tuple[str, str, bytes]:
    parts = line.split(b" ")
    if len(parts) != 3 or not _TOKEN.fullmatch(parts[0]) or not _TARGET.fullmatch(parts[1]):
        raise BadRequest(400, "this is neither HTTP/1.1 nor HTTP/2")
    method, target, version = parts
    if version not in (b"HTTP/1.1", b"HTTP/1.0"):
        raise BadRequest(
            505 if version.startswith(b"HTTP/") else 400, "this server speaks HTTP/1.1 and HTTP/2"
        )
    path = _ORIGIN.sub("", target.decode(), count=1) if target[:1] != b"/" else target.decode()
    return method.decode(), path if path[:1] not in ("", "?") else f"/{path}", version


def _parse_field(line: bytes) -> tuple[str, str]:
    name, colon, value = line.partition(b":")
    if not colon or not _TOKEN.fullmatch(name) or _BAD_VALUE.search(value):
        raise BadRequest(400, "malformed header field")
    return name.decode().lower(), value.strip(b" \t").decode("latin-1")
