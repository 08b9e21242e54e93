"""Encodes the exception of a logged command as a shared member does for its workers."""

import msgspec

from oarlock.decoders import msgpack_decoder
from oarlock.library.remote.failures import Failure

_decode = msgpack_decoder(Failure).decode


def encode_cause(error: BaseException, is_brief: bool) -> bytes:
    return msgspec.msgpack.encode(Failure.of(error, is_brief=is_brief))


def decode_cause(data: bytes) -> BaseException:
    """Rebuild an exception, without importing its class. Members trust each other's entries."""
    return _decode(data).exception()
