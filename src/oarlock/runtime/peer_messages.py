"""Typed out-of-band messages between the members of a cluster."""

from collections.abc import Callable, Iterable
from typing import Any

import msgspec

from oarlock.decoders import msgpack_decoder
from oarlock.errors import DECODE_ERRORS
from oarlock.raft import NodeId
from oarlock.runtime.runtime import Runtime


def subscribe(runtime: Runtime, kinds: Any, receive: Callable[[NodeId, Any], object]) -> None:
    """Pass each message of the given struct types to `receive`, if its sender is a member."""
    decode = msgpack_decoder(kinds).decode

    def listener(sender: NodeId, data: bytes) -> None:
        try:
            message = decode(data)
        except DECODE_ERRORS:
            return  # meant for another subscriber
        if sender in runtime.configuration.ids:
            receive(sender, message)

    runtime.out_of_band.listeners.append(listener)


def send(runtime: Runtime, message: msgspec.Struct, to: Iterable[NodeId]) -> None:
    """Send a message to other members. Delivery is not guaranteed."""
    runtime.out_of_band.send(msgspec.msgpack.encode(message), to)
