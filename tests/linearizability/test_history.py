"""Histories as JSON lines: they can be read back, and an error names the line."""

import math

import pytest

from oarlock.linearizability import History, HistoryError, Operation, encode_history, parse_history
from oarlock.linearizability import history as module
from oarlock.linearizability.history import LINE_BYTES_MAX, validate
from tests.linearizability.histories import did, long_history

HEADER = b'{"oarlock_history": 1, "model": "kv"}'
LINE = b'{"client": 1, "key": "k", "call": 1, "return": 2, "op": "get", "result": {"kv": null}}'


def test_a_written_history_can_be_read_back() -> None:
    operations = long_history(1, operations=200, clients=3, keys=2, unanswered=0.2, model="kv")
    history = parse_history(encode_history(History(operations, "kv")))
    assert history.model == "kv"
    for written, read in zip(operations, history.operations, strict=True):
        assert (read.client, read.key, read.op) == (written.client, written.key, written.op)
        assert (read.called, read.returned) == (written.called, written.returned)
        assert (list(read.args), read.result) == (list(written.args), written.result)
    assert list(encode_history(history)) == list(encode_history(History(operations, "kv")))


def test_a_byte_order_mark_is_ignored() -> None:
    for first in (b"\xef\xbb\xbf" + HEADER, "\ufeff" + HEADER.decode()):
        assert parse_history([first, LINE]).model == "kv"


def test_optional_fields_may_be_omitted() -> None:
    history = parse_history([HEADER, b"", '{"client": "c", "call": 0.5, "op": "get"}\n', b"  "])
    assert list(history.operations) == [Operation(client="c", called=0.5, op="get", args=())]
    assert history.lines == [3]


@pytest.mark.parametrize(
    ("lines", "message"),
    [
        ([], "empty: a history begins with"),
        ([b"", b"\n"], "empty: a history begins with"),
        ([LINE], "line 1: invalid"),
        ([b"[]"], "line 1: invalid"),
        ([b'{"oarlock_history": 2}'], "line 1: history version 2 is not supported, only version 1"),
        ([HEADER, LINE, b"{"], "line 3: invalid"),
        ([HEADER, b"", b'{"client": 1, "call": 1}'], "line 3: .*missing required field `op`"),
        ([HEADER, b'{"client": 1, "call": 1, "op": "get", "end": 2}'], "line 2: .*unknown field `end`"),
        ([HEADER, b'{"client": 1, "call": "now", "op": "get"}'], "line 2: .*Expected `float`, got `str`"),
        ([HEADER, b'{"client": 1.5, "call": 1, "op": "get"}'], "line 2: invalid"),
        ([HEADER, b'{"client": "\xff", "call": 1, "op": "get"}'], "line 2: not"),
        ([HEADER, b'{"client": 1, "call": 1, "op": "get", "args": ' + b"[" * 9999], "line 2: "),
        ([HEADER, b'{"client": 1, "call": 1e999, "op": "get"}'], "line 2: "),
        ([HEADER, b'{"client": 1, "call": 3, "return": 2, "op": "get"}'], "line 2: it returns at 2"),
        ([HEADER, b'"' + b"x" * LINE_BYTES_MAX], "line 2: longer than 1,048,576 bytes"),
    ],
)  # fmt: skip
def test_an_invalid_line_is_named(lines: list[bytes], message: str) -> None:
    with pytest.raises(HistoryError, match=message):
        parse_history(lines)


def test_overlapping_operations_of_a_client_are_named_with_both_lines() -> None:
    second = LINE.replace(b'"call": 1, "return": 2', b'"call": 1.5, "return": 3')
    with pytest.raises(HistoryError) as caught:
        parse_history([HEADER, LINE, second])
    assert str(caught.value) == (
        "line 3: client 1 calls at 1.5, while its operation of line 2 is in flight until 2.0: "
        "a client has one operation at a time, so give concurrent ones different clients"
    )
    assert caught.value.line == 3


def test_a_client_may_continue_after_an_unanswered_operation_and_at_the_moment_of_an_answer() -> None:
    validate([did(1, (0, None), "read"), did(1, (1, 2), "read"), did(1, (2, 3), "read")])


def test_the_number_1_and_the_string_1_are_different_clients() -> None:
    validate([did(1, (0, 5), "read"), did("1", (1, 2), "read")])


@pytest.mark.parametrize("times", [(math.nan, 1), (0, math.inf), (-math.inf, None)])
def test_infinite_times_are_refused(times: tuple[float, float | None]) -> None:
    with pytest.raises(HistoryError, match=r"^operation 1: times must be finite numbers"):
        validate([did(1, times, "read")])


def test_the_length_of_a_history_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "OPERATIONS_MAX", 2)
    lines = [LINE.replace(b'"client": 1', b'"client": %d' % n) for n in range(3)]
    with pytest.raises(HistoryError, match="line 4: more than 2 operations"):
        parse_history([HEADER, *lines])
