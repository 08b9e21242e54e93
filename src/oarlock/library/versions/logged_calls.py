"""Describes the commands in a log without the class that runs them."""

import reprlib
from collections.abc import Callable
from typing import Any

import msgspec

from oarlock.errors import DECODE_ERRORS
from oarlock.machine import Command
from oarlock.machine.backends.entries import (
    EXECUTED_PREFIX,
    FRAGMENT_PREFIX,
    Executed,
    Subject,
    decode_executed,
)
from oarlock.machine.values.calls import Call, decode_call
from oarlock.machine.values.results import split_result

_shortened = reprlib.Repr()
_shortened.maxstring = _shortened.maxother = 60


def call_in(data: bytes) -> Call | None:
    """Return the call that a command encodes; None if it belongs to the key-value store, or is invalid."""
    try:
        return decode_call(decode_executed(data).call if data.startswith(EXECUTED_PREFIX) else data)
    except DECODE_ERRORS:
        return None


def executed_in(data: bytes) -> Executed | None:
    """Return what the leader of a database has run; None for any other entry."""
    try:
        return decode_executed(data) if data.startswith(EXECUTED_PREFIX) else None
    except DECODE_ERRORS:
        return None


def executed_command_in(data: bytes) -> Executed | None:
    """Like `executed_in`, without the schema and the upgrades."""
    entry = executed_in(data)
    return entry if entry is not None and entry.subject is Subject.COMMAND else None


def plain_result(encoded: bytes) -> Any:
    """Return an encoded result as plain data, or as it is if only its type could decode it."""
    try:
        return msgspec.msgpack.decode(split_result(encoded)[0])
    except (TypeError, *DECODE_ERRORS):
        return encoded


def name_of(call: Call) -> str:
    """Return the name of a command, in a form that is safe to print."""
    return call.name if call.name.isprintable() else repr(call.name)


def format_call(call: Call, show: Callable[[Any], str]) -> str:
    """Describe a call on one line. `show` describes the plain data of an argument."""
    shown = []
    for raw in call.arguments:
        try:
            shown.append(show(msgspec.msgpack.decode(raw)))
        except (TypeError, *DECODE_ERRORS):
            shown.append(f"<MessagePack {show(bytes(raw).hex())}>")
    return f"{name_of(call)}({', '.join(shown)})"


def describe(command: Command, show: Callable[[Any], str] = _shortened.repr) -> str:
    """Describe a logged command as a call, by default with shortened arguments."""
    if command.data.startswith(FRAGMENT_PREFIX):
        return f"{len(command.data):,} bytes of a large transaction, whose call follows"
    if (call := call_in(command.data)) is None:
        return f"{len(command.data)} bytes that are not the call of a command"
    return format_call(call, show) + (f" in session {call.session}" if call.session else "")
