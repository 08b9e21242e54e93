"""`oarlock txn` executes the whole transaction, or reports in one line what is wrong and where."""

import codecs
import io
import sys
from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oarlock.cli import run
from oarlock.cli.etcd import txn
from oarlock.rpc.etcd_pb import rpc_pb2

Typed = Callable[[bytes], tuple[int, list[rpc_pb2.TxnRequest], str]]


@pytest.fixture(scope="module")
def typed() -> Typed:
    """Run `oarlock txn` with this input; returns the exit code, the requests sent, and standard error."""

    def call(data: bytes) -> tuple[int, list[rpc_pb2.TxnRequest], str]:
        sent: list[rpc_pb2.TxnRequest] = []

        def ask(_: object, method: str, request: rpc_pb2.TxnRequest, *rest: object, write: bool) -> object:
            sent.append(request)
            return rpc_pb2.TxnResponse()

        with pytest.MonkeyPatch.context() as patch:
            err = io.StringIO()
            patch.setattr(txn, "ask", ask)
            patch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data)))
            patch.setattr(sys, "stdout", io.TextIOWrapper(io.BytesIO()))
            patch.setattr(sys, "stderr", err)
            return run(["txn"]), sent, err.getvalue()

    return call


PLAIN = 'value("é") = "1"\n\nput é "two words"\n\nget é\n\n'


@pytest.mark.parametrize(
    "data",
    [
        PLAIN.encode(),
        codecs.BOM_UTF8 + PLAIN.encode(),
        PLAIN.replace("\n", "\r\n").encode(),
    ],
    ids=["plain", "mark", "Windows"],
)
def test_a_transaction_may_have_a_byte_order_mark_or_windows_line_ends(typed: Typed, data: bytes) -> None:
    code, (request,), _ = typed(data)
    assert (code, request.compare[0].key, request.success[0].request_put.value) == (
        0,
        "é".encode(),
        b"two words",
    )
    assert request.failure[0].request_range.key == "é".encode()


def test_a_transaction_in_utf_16_is_refused(typed: Typed) -> None:
    assert typed(PLAIN.encode("utf-16")) == (
        2,
        [],
        "oarlock: standard input: not UTF-8 text: save it as UTF-8\n",
    )


def test_bytes_that_are_not_utf8_are_kept(typed: Typed) -> None:
    _, (request,), _ = typed(b'value("\xff") = "\\xfe"\n\nput \xff \xfd\n\n\n')
    assert (request.compare[0].key, request.compare[0].value) == (b"\xff", b"\xfe")
    assert request.success[0].request_put.value == b"\xfd"


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (
            r'value("C:\xyz") = "1"',
            r"line 1: \x is not a valid escape; in double quotes, write a backslash as \\",
        ),
        ('version("k") > "9223372036854775808"', 'line 1: "9223372036854775808" does not fit in 64 bits'),
        ('version("k") > "1_0"', 'line 1: "1_0" is not a number'),
        ("value(k) = 1", "line 1: malformed comparison"),
        ('\nput k "C:\\xyz"', r"line 2: \x is not a valid escape"),
        ("\nget k\nput --help", "line 3: No such option"),
        ("\nget k -w json", "line 2: No such option"),
        ("\nput k", "line 2: VALUE is missing"),
        ("\nget k --rev 9223372036854775808", "line 2: Invalid value for '--rev'"),
        ("\n\nfoo", "line 3: unknown command 'foo'; use put, get, del"),
        ("\nput a b\n", "the input ends before the transaction is complete"),
    ],
)
def test_an_invalid_line_is_reported_and_nothing_is_sent(typed: Typed, data: str, message: str) -> None:
    code, sent, err = typed(data.encode() + b"\n\n" * (not data.endswith("\n")))
    assert (code, sent) == (3, [])
    assert err.startswith(f"oarlock: {message}")
    assert err.count("\n") == 1


PIECES = st.sampled_from(
    [
        *("put ", "get ", "del ", "k ", '"k" ', "'v' ", "--", "--lease=", "--rev=", "--prefix ", "-", "help"),
        *("value", "version", "lease", "mod", '("k") ', "= ", "> ", '"1" ', '"-1"', "9" * 20, "=true "),
        *("\\", "\\x", '"', "'", "\n", "\n\n", "\r\n", "\0", "\ufeff", "é", "\u2028", "\ud800"),
    ]
)
LINES = st.lists(PIECES | st.text(max_size=5), max_size=30).map(
    lambda pieces: "".join(pieces).encode(errors="surrogatepass")
)


@pytest.mark.slow
@given(LINES | st.binary(max_size=40))
def test_any_input_is_executed_whole_or_refused_in_one_line(typed: Typed, data: bytes) -> None:
    code, sent, err = typed(data + b"\n\n\n")
    assert (code, len(sent), err.count("\n")) in ((0, 1, 0), (3, 0, 1), (2, 0, 1))
