"""Histories for the checker: each client's requests, their timing, and the responses.

A history is a file of JSON lines. The first line is a header, and each following line is one operation::

    {"oarlock_history": 1, "model": "kv"}
    {"client": 1, "key": "k", "call": 1, "return": 3, "op": "put", "args": ["a"], "result": {"revision": 2}}
    {"client": 2, "key": "k", "call": 2, "return": null, "op": "delete"}

All times come from one clock, in any unit. An operation without a `return` got no response: it may take
effect at any time after its call, or never. Operations that definitely failed are left out of the history. If
one operation's return time equals another operation's call time, the two count as concurrent. A coarse clock
therefore causes no false positives.

A client has one operation in flight at a time. A client starts its next operation after a response or a
timeout.
"""

import math
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import msgspec

from oarlock.errors import UsageError

VERSION = 1
LINE_BYTES_MAX = 1 << 20
_BYTE_ORDER_MARK = "\ufeff".encode()
OPERATIONS_MAX = 2_000_000
"""This size limit bounds memory use to a few GB."""


class HistoryError(UsageError):
    """A history is malformed, or does not fit its model.

    Attributes:
        line: the line in the file, or the number of the operation if there is no file. Numbers start at 1; 0
            means that the error concerns the whole history.
        message: what is wrong, without the line number.
    """

    _code = "history_error"

    def __init__(self, message: str, line: int = 0, *, what: str = "line") -> None:
        self.line = line
        self.message = message
        super().__init__(f"{what} {line}: {message}" if line else message)


class Operation(
    msgspec.Struct,
    frozen=True,
    kw_only=True,
    rename={"called": "call", "returned": "return"},
    forbid_unknown_fields=True,  # reject misspelled fields instead of ignoring them
):
    """One operation of one client in a history: its times, arguments and result."""

    client: int | str
    key: str | None = None
    """The object operated on. Keys are checked separately where the model allows it."""
    called: float
    """When the client sent the request."""
    returned: float | None = None
    """The time at which the client received the response, or None if no response arrived."""
    op: str
    """Name of the operation, as defined by the model."""
    args: Sequence[Any] = ()
    result: Any = None
    """The response; ignored if `returned` is None."""


class History(msgspec.Struct, frozen=True):
    """The operations of all clients, and the name of the model to check them against."""

    operations: Sequence[Operation]
    model: str = ""
    lines: Sequence[int] = ()
    """The line number of each operation, if the history was read from a file."""


class _Header(msgspec.Struct, forbid_unknown_fields=True):
    oarlock_history: int
    model: str = ""


def parse_history(lines: Iterable[bytes | str]) -> History:
    """Parse the lines of a history; empty lines are skipped.

    Raises:
        HistoryError: a line is invalid; the error includes the line number.
    """
    numbered = _lines(lines)
    number, text = next(numbered, (0, b""))
    header = _decode(msgspec.json.Decoder(_Header), text, number) if number else None
    if header is None:
        raise HistoryError('empty: a history begins with {"oarlock_history": 1, "model": "…"}')
    if header.oarlock_history != VERSION:
        raise HistoryError(
            f"history version {header.oarlock_history} is not supported, only version {VERSION}", number
        )
    decoder = msgspec.json.Decoder(Operation)
    operations: list[Operation] = []
    numbers: list[int] = []
    for number, text in numbered:
        if len(operations) == OPERATIONS_MAX:
            raise HistoryError(
                f"more than {OPERATIONS_MAX:,} operations: check a part of the history", number
            )
        operations.append(_decode(decoder, text, number))
        numbers.append(number)
    validate(operations, numbers)
    return History(operations, header.model, numbers)


def encode_history(history: History) -> Iterator[bytes]:
    """Return the lines of a history, each with its newline."""
    encoder = msgspec.json.Encoder()
    yield encoder.encode(_Header(VERSION, history.model)) + b"\n"
    for operation in history.operations:
        yield encoder.encode(operation) + b"\n"


def validate(operations: Sequence[Operation], lines: Sequence[int] | None = None) -> None:
    """Check that times are finite and ordered, and that completed operations of one client do not overlap.

    Raises:
        HistoryError: a check failed. The error includes the line number, or the operation's number if `lines`
            is not given.
    """

    def wrong(index: int, message: str) -> HistoryError:
        if lines is None:
            return HistoryError(message, index + 1, what="operation")
        return HistoryError(message, lines[index])

    by_client: dict[tuple[type, int | str], list[int]] = {}
    for index, operation in enumerate(operations):
        end = operation.called if operation.returned is None else operation.returned
        if not (math.isfinite(operation.called) and math.isfinite(end)):
            raise wrong(index, "times must be finite numbers")
        if end < operation.called:
            raise wrong(index, f"it returns at {end}, before its call at {operation.called}")
        # Clients 1 and "1" are different.
        by_client.setdefault((type(operation.client), operation.client), []).append(index)
    for mine in by_client.values():
        mine.sort(key=lambda index: (operations[index].called, operations[index].returned or math.inf))
        busy_until, busy_with = -math.inf, 0
        for index in mine:
            operation = operations[index]
            if operation.called < busy_until:
                first = busy_with + 1 if lines is None else lines[busy_with]
                raise wrong(
                    index,
                    f"client {operation.client} calls at {operation.called}, while its operation of "
                    f"{'operation' if lines is None else 'line'} {first} is in flight until {busy_until}: "
                    "a client has one operation at a time, so give concurrent ones different clients",
                )
            if operation.returned is not None and operation.returned >= busy_until:
                busy_until, busy_with = operation.returned, index


def _lines(lines: Iterable[bytes | str]) -> Iterator[tuple[int, bytes]]:
    for number, line in enumerate(lines, 1):
        text = line.encode(errors="surrogatepass") if isinstance(line, str) else line
        if number == 1:
            text = text.removeprefix(_BYTE_ORDER_MARK)
        if len(text) > LINE_BYTES_MAX:
            raise HistoryError(f"longer than {LINE_BYTES_MAX:,} bytes", number)
        if stripped := text.strip():
            yield number, stripped


def _decode(decoder: msgspec.json.Decoder[Any], text: bytes, number: int) -> Any:
    if b"\0" in text:
        raise HistoryError("not UTF-8, but possibly UTF-16: save the file as UTF-8", number)
    try:
        return decoder.decode(text.decode())  # how msgspec reports invalid UTF-8 depends on its version
    except msgspec.DecodeError as error:  # also raised for wrong types and missing fields
        raise HistoryError(f"invalid: {error}", number) from None
    except RecursionError:
        raise HistoryError("nested too deeply", number) from None
    except UnicodeDecodeError:
        raise HistoryError("not UTF-8", number) from None
