"""Encodes gRPC request headers and caches them by method and metadata."""

import asyncio
from typing import Final

from oarlock import __version__
from oarlock.rpc.grpc.metadata import encode_metadata, format_timeout
from oarlock.rpc.http2.frames import DEFAULT_FRAME_SIZE, FrameTemplate
from oarlock.rpc.http2.hpack import Encoder, encode_stateless

USER_AGENT: Final = f"grpc-python-oarlock/{__version__}".encode()
MAX_TEMPLATES: Final = 1024
"""Maximum number of header blocks cached per connection, in case every call has different metadata."""

CallMetadata = tuple[tuple[str, str | bytes], ...]


class RequestHeaders:
    """Encodes request headers for one gRPC connection.

    Blocks must be sent in the order they were encoded, because HPACK refers back to earlier headers.
    """

    def __init__(self, encoder: Encoder, scheme: bytes, authority: bytes) -> None:
        self._encoder = encoder
        self._scheme = scheme
        self._authority = authority
        self._templates: dict[str | tuple[str, CallMetadata], FrameTemplate] = {}
        self._version = -1

    def check(self, method: str, metadata: CallMetadata) -> None:
        """Raise `UsageError` if the metadata is invalid. The HPACK table is not changed."""
        if (method, metadata) not in self._templates:
            encode_metadata(metadata)

    def template(self, method: str, metadata: CallMetadata) -> FrameTemplate:
        """Return the frame template for a request. Raises `UsageError` if the metadata is invalid."""
        if self._encoder.table.version != self._version:  # cached blocks are stale
            self._templates.clear()
            self._version = self._encoder.table.version
        key = (method, metadata) if metadata else method
        template = self._templates.get(key)
        if template is None:
            fields = [
                (b":method", b"POST"),
                (b":scheme", self._scheme),
                (b":path", method.encode("latin-1")),
                (b":authority", self._authority),
                (b"te", b"trailers"),
                (b"content-type", b"application/grpc"),
                (b"user-agent", USER_AGENT),
                *encode_metadata(metadata),
            ]
            block, stable = self._encoder.encode(fields)
            template = FrameTemplate(block)
            if stable and len(block) <= DEFAULT_FRAME_SIZE and len(self._templates) < MAX_TEMPLATES:
                self._templates[key] = template
        return template

    def block(self, method: str, metadata: CallMetadata, deadline: float | None) -> bytes:
        """Encode request headers, with a ``grpc-timeout`` for a deadline in `loop.time()`."""
        block = self.template(method, metadata).block
        if deadline is None:
            return block
        left = max(deadline - asyncio.get_running_loop().time(), 1e-6)
        return block + encode_stateless([(b"grpc-timeout", format_timeout(left))])
