"""Options are parsed as in etcdctl, and wrong ones give its exit codes."""

import subprocess
from typing import Any

import click
import pytest

from oarlock.cli.etcd.connection import make_client
from oarlock.cli.flags import command
from oarlock.cli.options import client_options
from tests.cli.conftest import Oarlock
from tests.unused import unused_address

NOWHERE = (f"--endpoints={unused_address()}", "--command-timeout=100ms")


def read(*arguments: str) -> dict[str, Any]:
    """The parameters that a command gets from these arguments."""

    @command("look")
    @click.argument("keys", nargs=-1)
    @click.option("--prefix", is_flag=True)
    @click.option("-i", "--interactive", is_flag=True, default=True)
    @client_options()
    def look(**_: Any) -> None: ...

    return look.make_context("look", list(arguments)).params


@pytest.mark.parametrize(
    ("written", "value"),
    [
        ("", False),
        ("--prefix", True),
        ("--prefix=true", True),
        ("--prefix=T", True),
        ("--prefix=0", False),
        ("--prefix --prefix=false", False),
        ("--prefix=false --prefix", True),
    ],
)
def test_a_boolean_option_may_have_a_value(written: str, value: bool) -> None:
    found = read("a", *written.split(), "b")
    assert (found["prefix"], found["keys"]) == (value, ("a", "b"))


def test_words_that_only_look_like_options_are_left_alone() -> None:
    assert read("--password", "--prefix=x")["password"] == "--prefix=x"
    assert read("--", "--prefix=x")["keys"] == ("--prefix=x",)


def test_short_options_accept_a_value_after_an_equals_sign() -> None:
    found = read("-w=json", "-i=false", "a=b")
    assert (found["write_out"], found["interactive"], found["keys"]) == ("json", False, ("a=b",))


def test_the_command_line_overrides_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ETCDCTL_HEX", "true")
    assert (read()["hex"], read("--hex=false")["hex"]) == (True, False)


def test_endpoints_can_be_given_in_several_options() -> None:
    assert read("--endpoints=a,b", "--endpoints", "c")["endpoints"] == ("a", "b", "c")


@pytest.mark.parametrize(
    ("text", "seconds"), [("5", 5), ("1.5s", 1.5), ("1m30s", 90), ("1h", 3600), ("250ms", 0.25), ("0", 0)]
)
def test_durations_are_written_as_in_go(text: str, seconds: float) -> None:
    assert read("--dial-timeout", text)["dial_timeout"] == seconds


def test_every_global_option_of_etcdctl_is_accepted_before_and_after_the_command(
    oarlock: Oarlock, etcdctl_binary: str
) -> None:
    usage = subprocess.run([etcdctl_binary, "--help"], capture_output=True, text=True, timeout=120).stdout
    options = [
        line.split("\t")[0].split()[-1] for line in usage.partition("OPTIONS:")[2].strip().splitlines()
    ]
    assert len(options) > 15
    for option in options:
        name, _, default = option.partition("=")
        if name in ("--help[", "--debug[", "--endpoints", "--cacert", "--cert", "--key", "--command-timeout"):
            continue
        flag = name.rstrip("[") + "=" + default.strip('"]')
        for arguments in ([*NOWHERE, flag, "get", "x"], ["get", "x", *NOWHERE, flag]):
            code, _, err = oarlock(*arguments)
            assert (code, err.partition(" 0.1 s")[0]) == (1, "oarlock: no answer within"), flag


def test_debug_prints_the_settings_but_no_secrets(oarlock: Oarlock, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("logging.basicConfig", lambda **_: None)  # it would affect the other tests
    _, _, err = oarlock("get", "x", *NOWHERE, "--debug", "--user=me:secret")
    assert f"{NOWHERE[0]}\n" in err
    assert "--user=…\n" in err
    assert "secret" not in err


def test_a_signed_token_replaces_the_user_name() -> None:
    options = read("--auth-jwt-token=abc", "--user=me")
    assert make_client(options)._login.token == (("token", "abc"),)


WRONG = [
    (128, "get"),
    (128, "get a b --prefix"),
    (128, "get a --prefix --from-key"),
    (128, "get a --keys-only --count-only"),
    (1, "watch a --rev x"),
    (1, "get a --bogus"),
    (1, "get a --prefix=maybe"),
    (1, "get a --limit many"),
    (1, "get a --rev 99999999999999999999"),
    (1, "get a --command-timeout soon"),
    (4, "get a --consistency x"),
    (4, "get a --order x"),
    (4, "get a -w nonsense"),
    (4, "-w nonsense get a"),
    (128, "put a v --ignore-value"),
    (128, "put a v --lease x"),
    (128, "lease grant 99999999999999999999"),
    (128, "lease revoke x"),
    (1, "lock a --ttl x"),
    (128, "member add x"),
    (128, "member remove x"),
    (128, "role grant-permission a b c"),
    (128, "elect a"),
]


@pytest.mark.parametrize(("code", "line"), WRONG, ids=[line for _, line in WRONG])
def test_wrong_usage_prints_one_line_and_exits_with_etcdctls_code(
    oarlock: Oarlock, etcdctl_binary: str, code: int, line: str
) -> None:
    theirs = subprocess.run([etcdctl_binary, *line.split()], capture_output=True, timeout=120)
    ours, out, err = oarlock(*line.split())
    assert (ours, out, theirs.returncode) == (code, "", code)
    assert err.startswith("oarlock: ")
    assert err.count("\n") == 1


@pytest.mark.parametrize("endpoint", ["http://[::1", "http://a:b:c"])
def test_an_invalid_endpoint_is_refused(oarlock: Oarlock, endpoint: str) -> None:
    code, out, err = oarlock("get", "a", "--endpoints", endpoint)
    assert (code, out, err.count("\n")) == (128, "", 1)


def test_help_is_a_command_too(oarlock: Oarlock) -> None:
    assert oarlock("help") == oarlock("--help")
    assert oarlock("help", "member", "add") == oarlock("member", "add", "--help")
