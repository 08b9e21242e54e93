"""A command executes its arguments or refuses them in one line, whatever they are."""

import io
import os
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oarlock.cli import run
from oarlock.client.calls import Calls
from oarlock.rpc.grpc import RpcError, StatusCode

ODD = (
    *("", "-", "--", "=", ":", "a:b", ",", "é", os.fsdecode(b"\xff"), "0", "-1", "1e5", "0x1f", "0x", "1_0"),
    *("7fffffffffffffff", "8000000000000000", "ffffffffffffffff", "9" * 19, "9" * 40, "9" * 5000),
    *(
        "1h",
        "1m30s",
        ".5s",
        "5.",
        "-1s",
        "µs",
        "1µs",
        "nan",
        "inf",
        "true",
        "T",
        "http://",
        "[::1]:1",
        "[::1",
    ),
)
OPTIONS = (
    *("--rev", "--limit", "--order", "--prefix", "--from-key", "--keys-only", "--consistency", "--hex", "-w"),
    *("--user", "--password", "--auth-jwt-token", "--command-timeout", "--dial-timeout", "--endpoints"),
    *("--keepalive-time", "--insecure-discovery", "--insecure-transport", "--cacert"),
)
COMMANDS = (
    *("get", "put k", "put k v --lease", "del", "compaction", "watch", "watch k --rev", "lock", "elect x"),
    *("lease grant", "lease revoke", "lease timetolive", "lease keep-alive --once", "lock x --ttl"),
    *("user add --interactive=false", "user get", "role add", "role grant-permission r read", "move-leader"),
    *("member remove", "member add x --peer-urls", "member update 1 --peer-urls", "member add --peer-urls=x"),
)
TEXTS = st.sampled_from(ODD) | st.text(st.characters(exclude_characters="\0"), max_size=6).map(
    lambda text: os.fsdecode(text.encode(errors="replace"))
)


async def refuse(*_: object, **__: object) -> None:
    raise RpcError(StatusCode.INVALID_ARGUMENT, "refused")


def check(*arguments: str) -> None:
    """Run a command whose requests all fail, and check that it reports the error in one line."""
    with pytest.MonkeyPatch.context() as patch:
        err = io.StringIO()
        patch.setattr(Calls, "_with_retries", refuse)
        patch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(b"typed\n")))
        patch.setattr(sys, "stdout", io.TextIOWrapper(io.BytesIO(), errors="replace"))
        patch.setattr(sys, "stderr", err)
        code = run(list(arguments))
    assert code in (1, 2, 4, 5, 128), arguments
    assert err.getvalue().startswith("oarlock: "), arguments
    assert err.getvalue().count("\n") == 1, arguments


@pytest.mark.slow
@pytest.mark.parametrize("command", COMMANDS)
def test_an_odd_argument_is_refused_in_one_line(command: str) -> None:
    for text in ODD:
        check(*command.split(), text)


@pytest.mark.slow
@given(st.dictionaries(st.sampled_from(OPTIONS), TEXTS, min_size=1, max_size=3), st.booleans())
def test_odd_options_are_refused_in_one_line(options: dict[str, str], joined: bool) -> None:
    words = [
        word for name, text in options.items() for word in ([f"{name}={text}"] if joined else [name, text])
    ]
    check("get", "k", *words)
