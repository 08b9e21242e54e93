"""Tells the leader which member has forwarded a call, so that it can check the result for its class.

The member's ID follows the last field of the `Call`, where decoding ignores it. The leader removes it before
it logs the call.
"""

from msgspec.structs import astuple

from oarlock.decoders import msgpack_decoder
from oarlock.errors import DECODE_ERRORS
from oarlock.machine.encoding.encoded import Encoded, array_header
from oarlock.machine.encoding.pydantic_models import encode_value
from oarlock.machine.values.calls import Call, encode_decoded

# compat-data: 0.11, whose leaders log the ID. So a new field of `Call` has to leave this place free.
PLACE = 12
_HEADER = array_header(PLACE + 1)
_decode_id = msgpack_decoder(int).decode


def with_forwarder(call: Call, member: int) -> bytes:
    """Encode a call that a member has forwarded."""
    return encode_value((*astuple(call), member))


def without_forwarder(call: Call, data: bytes) -> tuple[bytes, int]:
    """Return a call as it is logged, and the member that has forwarded it, or 0."""
    if not data.startswith(_HEADER):
        return data, 0
    try:
        member: int = _decode_id(Encoded(data).items[PLACE])
    except DECODE_ERRORS:
        return data, 0
    return encode_decoded(call), member
