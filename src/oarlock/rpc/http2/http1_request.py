"""Determines strictly where an HTTP/1.1 request begins and ends (RFC 9112).

Request smuggling is possible when two parties disagree about the end of a request. So nothing is guessed
here. For example, a request with both Content-Length and ``Transfer-Encoding``, or with folded headers, is
refused, and the connection is closed.
"""

from __future__ import annotations

import re
from typing import Final

_TOKEN: Final = re.compile(rb"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_BAD_VALUE: Final = re.compile(rb"[\x00-\x08\x0a-\x1f\x7f]")
_TARGET: Final = re.compile(rb"[\x21-\x7e]+")
_ORIGIN: Final = re.compile(r"https?://[^/?#]*", re.IGNORECASE)
_LENGTH: Final = re.compile(r"[0-9]{1,15}")
_CHUNK: Final = re.compile(rb"([0-9A-Fa-f]{1,8})[ \t]*(;[^\x00-\x08\x0a-\x1f\x7f]*)?")
_CHUNK_COST: Final = 64
"""Smallest size that a chunk counts for, in bytes: tiny chunks cost more work than their size suggests."""
_MAX_CHUNK_LINE: Final = 256
"""Longest line with a chunk's size and extensions, in bytes. Extensions are skipped, as the RFC requires."""


class Refused(Exception):
    """An invalid HTTP/1.1 request. It is answered with an error status, and the connection is closed."""

    def __init__(self, status: int, reason: str) -> None:
        self.status = status
        self.reason = reason
        super().__init__(reason)


class Head:
    """The request line and headers of an HTTP/1.1 request.

    Attributes:
        target: path and query. If the client sent a whole URL, its host is ignored.
        modern: whether the version is HTTP/1.1 and not 1.0.
        keep_alive: whether the client wants to keep the connection.
        length: size of the body in bytes; None if the body is chunked.
        expects: whether the client waits for "100 Continue" before it sends the body.

    Raises:
        Refused: the request is invalid, or its end is ambiguous.
    """

    def __init__(self, data: bytes) -> None:
        request_line, *lines = data.lstrip(b"\r\n").split(b"\r\n")
        self.method, self.target, version = _parse_request_line(request_line)
        self.headers = [_parse_field(line) for line in lines]
        fields = dict(self.headers)
        self.modern = modern = version == b"HTTP/1.1"
        if modern and self._count("host") != 1:
            raise Refused(400, "a request needs exactly one Host")
        options = [option.strip().lower() for option in fields.get("connection", "").split(",")]
        self.keep_alive = modern and "close" not in options
        self.length = self._length(fields, modern)
        expected = fields.get("expect", "").lower()
        if expected not in ("", "100-continue"):
            raise Refused(417, "only 100-continue is supported in an Expect header")
        self.expects = bool(expected) and modern

    def _count(self, name: str) -> int:
        return [key for key, _ in self.headers].count(name)

    def _length(self, fields: dict[str, str], modern: bool) -> int | None:
        if "transfer-encoding" in fields:
            if "content-length" in fields or not modern or self._count("transfer-encoding") != 1:
                raise Refused(400, "it is not clear where the body ends")
            if fields["transfer-encoding"].lower() != "chunked":
                raise Refused(501, "the only transfer encoding is chunked")
            return None
        length = fields.get("content-length", "0")
        if not _LENGTH.fullmatch(length) or self._count("content-length") > 1:
            raise Refused(400, "Content-Length is not one number")
        return int(length)


class Chunks:
    """Assembles a chunked HTTP/1.1 body (RFC 9112, section 7.1). Trailers are read and dropped.

    Args:
        max_body: largest size of the body in bytes.
        max_trailers: largest size of the trailers in bytes.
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
            Refused: the chunks are invalid, or the body is too large.
        """
        position = 0
        while not self._trailing and (end := self._chunk(buffer, position)):
            position = end
        del buffer[:position]
        return bytes(self._body) if self._trailing and self._skip_trailers(buffer) else None

    def _chunk(self, buffer: bytearray, start: int) -> int:
        """Process the chunk at `start`. Return the position of the next one, or 0 if it is incomplete."""
        line_end = buffer.find(b"\r\n", start, start + _MAX_CHUNK_LINE)
        if line_end < 0:
            if len(buffer) - start >= _MAX_CHUNK_LINE:
                raise Refused(400, "malformed chunk")
            return 0
        line = _CHUNK.fullmatch(buffer, start, line_end)
        if line is None:
            raise Refused(400, "malformed chunk")
        size = int(line[1], 16)
        if self._cost + size > self._max_body:
            raise Refused(413, "the request body is too large")
        begin = line_end + 2
        if not size:
            self._trailing = True
            return begin
        end = begin + size
        if len(buffer) < end + 2:
            return 0
        if buffer[end : end + 2] != b"\r\n":
            raise Refused(400, "a chunk is longer than it says")
        self._body += buffer[begin:end]
        self._cost += max(size, _CHUNK_COST)
        return end + 2

    def _skip_trailers(self, buffer: bytearray) -> bool:
        """Remove the trailers after the last chunk. Return whether they are complete."""
        if buffer[:2] == b"\r\n":
            del buffer[:2]
            return True
        end = buffer.find(b"\r\n\r\n", 0, self._max_trailers)
        if end < 0:
            if len(buffer) >= self._max_trailers:
                raise Refused(431, "the trailers are too large")
            return False
        for line in bytes(buffer[:end]).split(b"\r\n"):
            _parse_field(line)
        del buffer[: end + 4]
        return True


def looks_like_a_request(data: bytearray) -> bool:
    """Return whether data may be the start of an HTTP/1.1 request, so that others are refused at once."""
    return bool(_TOKEN.match(data.lstrip(b"\r\n")[:1] or b"G"))


def _parse_request_line(line: bytes) -> tuple[str, str, bytes]:
    parts = line.split(b" ")
    if len(parts) != 3 or not _TOKEN.fullmatch(parts[0]) or not _TARGET.fullmatch(parts[1]):
        raise Refused(400, "this is neither HTTP/1.1 nor HTTP/2")
    method, target, version = parts
    if version not in (b"HTTP/1.1", b"HTTP/1.0"):
        raise Refused(505 if version.startswith(b"HTTP/") else 400, "this server speaks HTTP/1.1 and HTTP/2")
    path = _ORIGIN.sub("", target.decode(), count=1) if target[:1] != b"/" else target.decode()
    return method.decode(), path if path[:1] not in ("", "?") else f"/{path}", version


def _parse_field(line: bytes) -> tuple[str, str]:
    name, colon, value = line.partition(b":")
    if not colon or not _TOKEN.fullmatch(name) or _BAD_VALUE.search(value):
        raise Refused(400, "malformed header field")
    return name.decode().lower(), value.strip(b" \t").decode("latin-1")
