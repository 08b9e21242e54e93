"""Calls a method by its name, with arguments in JSON, for tools that lack the state machine's class."""

from functools import partial
from typing import Any

import msgspec

from oarlock.errors import UsageError
from oarlock.library.named.client.raw_calls import ADVICE, STORING, has_structures, stores_garbage
from oarlock.library.remote.client import RemoteAccess
from oarlock.library.remote.messages import EncodeCall, GetSchema, decode_schema
from oarlock.machine.encoding.encoders import encode_json


async def call_with_json(
    access: RemoteAccess, name: str, args: list[bytes], kwargs: dict[str, bytes], timeout: float
) -> str:
    """Call a command or a query, and return the result as JSON. The timeout applies to each request."""
    try:
        encoded = await access.ask(partial(EncodeCall, name, args, kwargs), timeout, repeat=True)
    except UsageError as error:
        if name in STORING and error.code == "argument_mismatch" and await _has_structures(access, timeout):
            error.add_note(ADVICE)
        raise
    is_command, call = msgspec.msgpack.decode(encoded, type=tuple[bool, bytes])
    if stores_garbage(call) and await _has_structures(access, timeout):
        raise UsageError(f"{name} was not run, because no client could read the value: {ADVICE}")
    decode = access.methods.decoder(name)
    if is_command:
        result = await access.submit(call, decode, timeout)
    else:
        result = decode(await access.query_encoded(call, timeout, 0.0))
    return encode_json(_with_text_keys(msgspec.to_builtins(result))).decode()


async def _has_structures(access: RemoteAccess, timeout: float) -> bool:
    return has_structures(decode_schema(await access.ask(GetSchema, timeout, repeat=True)))


def _with_text_keys(value: Any) -> Any:
    """Convert dictionary keys that JSON does not allow, such as tuples, to JSON strings."""
    if isinstance(value, dict):
        return {
            key if isinstance(key, str) else msgspec.json.encode(key).decode(): _with_text_keys(each)
            for key, each in value.items()
        }
    return list(map(_with_text_keys, value)) if isinstance(value, list) else value
