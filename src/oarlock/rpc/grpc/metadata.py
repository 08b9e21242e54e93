"""Encodes and decodes gRPC's headers: timeouts, status messages and metadata (gRPC over HTTP/2 protocol)."""

import base64
import binascii
import re
from collections.abc import Sequence
from typing import Final
from urllib.parse import unquote_to_bytes

from oarlock.errors import UsageError
from oarlock.rpc.grpc.status import RpcError, StatusCode

Metadata = Sequence[tuple[str, str | bytes]]
"""Names and values. A metadata value is `bytes` if its name ends in ``-bin``."""

_UNITS: Final = {b"H": 3600.0, b"M": 60.0, b"S": 1.0, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}
_RESERVED: Final = frozenset((b"te", b"content-type", b"user-agent"))
_NAME: Final = re.compile(r"[0-9a-z_.-]+")
_TEXT: Final = re.compile(r"[\x20-\x7e]*")


def parse_timeout(value: bytes) -> float:
    """Return the seconds of a ``grpc-timeout``, which has up to eight digits and a unit.

    Raises:
        RpcError: INTERNAL, for an invalid timeout, as in grpc-go.
    """
    digits, unit = value[:-1], _UNITS.get(value[-1:])
    if unit is None or not digits.isdigit() or len(digits) > 8:
        raise RpcError(StatusCode.INTERNAL, f"malformed grpc-timeout: {value[:40]!r}")
    return int(digits) * unit


def format_timeout(seconds: float) -> bytes:
    """Format a ``grpc-timeout`` in the finest unit that fits eight digits, never rounding down to 0."""
    for unit, factor in ((b"u", 1e6), (b"m", 1e3), (b"S", 1.0)):
        amount = int(seconds * factor)
        if amount < 100_000_000:
            return b"%d%b" % (max(amount, 1), unit)
    return b"99999999S"


def encode_message(text: str) -> bytes:
    """Encode a ``grpc-message``: UTF-8, percent-encoded except for printable ASCII."""
    return b"".join(
        b"%c" % byte if 0x20 <= byte <= 0x7E and byte != 0x25 else b"%%%02X" % byte for byte in text.encode()
    )


def decode_message(value: bytes) -> str:
    """Decode a ``grpc-message``. Never fails, because an invalid message must not hide the status."""
    return unquote_to_bytes(value).decode("utf-8", "replace")


def encode_metadata(metadata: Metadata) -> list[tuple[bytes, bytes]]:
    """Convert metadata to header fields.

    Raises:
        UsageError: HTTP/2 or gRPC does not allow a name or value.
    """
    fields = []
    for name, value in metadata:
        if not _NAME.fullmatch(name) or name.startswith("grpc-") or name.encode() in _RESERVED:
            raise UsageError(f"metadata name {name!r} is not allowed")
        if name.endswith("-bin"):
            raw = value if isinstance(value, bytes) else value.encode()
            fields.append((name.encode(), base64.b64encode(raw).rstrip(b"=")))
        else:
            if not isinstance(value, str) or not _TEXT.fullmatch(value) or value != value.strip(" "):
                raise UsageError(
                    f"value of metadata {name!r} is not printable ASCII; use a name ending in -bin for bytes"
                )
            fields.append((name.encode(), value.encode()))
    return fields


def decode_metadata(fields: Sequence[tuple[bytes, bytes]]) -> list[tuple[str, str | bytes]]:
    """Convert header fields to metadata, without pseudo-headers and gRPC's own headers.

    Values of ``-bin`` names that are not valid base64 are omitted."""
    metadata: list[tuple[str, str | bytes]] = []
    for name, value in fields:
        if name[:1] == b":" or name[:5] == b"grpc-" or name in _RESERVED:
            continue
        if name[-4:] != b"-bin":
            metadata.append((name.decode("latin-1"), value.decode("latin-1")))
            continue
        for part in value.split(b","):  # a proxy may have joined the values of a repeated header
            try:
                raw = base64.b64decode(part.strip() + b"=" * (-len(part.strip()) % 4), validate=True)
            except binascii.Error, ValueError:
                continue
            metadata.append((name.decode("latin-1"), raw))
    return metadata
