"""The command tree: quick help, and one-line errors."""

import asyncio
import os
import resource
import subprocess
import sys

import pytest

from oarlock.cli import _COMMANDS
from tests.cli.conftest import Oarlock
from tests.polling import comes_below
from tests.unused import unused_address

COMMANDS = (
    *("serve", "put", "get", "del", "member", "move-leader", "endpoint", "doctor"),
    *("demo", "bench", "version", "check", "sim", "completion"),
    *(
        "txn",
        "watch",
        "lease",
        "lock",
        "elect",
        "compaction",
        "user",
        "role",
        "auth",
        "alarm",
        "defrag",
        "snapshot",
    ),
)
HELP_SECONDS = 0.2
"""CPU time allowed for `oarlock --help`."""


@pytest.mark.processes
async def test_help_is_printed_by_a_new_process() -> None:
    async def seconds() -> float:
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        command = [sys.executable, "-m", "oarlock", "--help"]
        done = await asyncio.to_thread(subprocess.run, command, capture_output=True, timeout=120)
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        assert done.returncode == 0
        # It never waits, so on an idle machine its CPU time is its response time.
        return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime

    await comes_below(HELP_SECONDS, seconds, attempts=20)


@pytest.mark.processes
def test_help_does_not_import_what_the_commands_need() -> None:
    code = (
        "import sys, oarlock.cli; oarlock.cli.run(['--help']); "
        "print(sorted({'asyncio', 'google.protobuf', 'rich', 'lmdb', 'uvloop'} & set(sys.modules)))"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=120)
    assert done.stdout.splitlines()[-1] == "[]"


@pytest.mark.parametrize("arguments", [["--help"], ["-h"], []])
def test_help_lists_every_command(oarlock: Oarlock, arguments: list[str]) -> None:
    _, out, err = oarlock(*arguments)
    for command in {*COMMANDS, *_COMMANDS}:
        assert (out + err).count(f"\n  {command}  ") == 1
    assert "The library" in out + err


@pytest.mark.parametrize("command", COMMANDS)
def test_every_command_has_help(oarlock: Oarlock, command: str) -> None:
    code, out, err = oarlock(command, "--help")
    assert (code, err) == (0, "")
    assert out.startswith("Usage: oarlock")


def test_help_lists_a_commands_own_options_apart_from_the_global_ones(oarlock: Oarlock) -> None:
    own, _, common = oarlock("get", "--help")[1].partition("\nGlobal options:\n")
    assert "--prefix" in own
    assert "--help" in own
    assert "--endpoints" in common
    assert "--cacert" in common
    assert "--endpoints" not in own
    assert "\n  KEY" not in own


def test_serve_help_lists_every_flag_that_is_obeyed(oarlock: Oarlock) -> None:
    from oarlock.server.flag_table import SUPPORTED

    _, out, _ = oarlock("serve", "-h")
    for option in SUPPORTED:
        assert f"--{option.flag}" in out


@pytest.mark.parametrize("arguments", [["version"], ["serve", "--version"]])
def test_version_prints_the_versions_of_oarlock_and_the_api(oarlock: Oarlock, arguments: list[str]) -> None:
    code, out, _ = oarlock(*arguments)
    assert code == 0
    assert out.startswith("oarlock 0.")
    assert "etcd API 3.5" in out


@pytest.mark.parametrize(
    "arguments", [["nonsense"], ["serve", "--bogus"], ["serve", "-h=x"], ["serve", "stray"]]
)
def test_unknown_commands_and_flags_are_refused(oarlock: Oarlock, arguments: list[str]) -> None:
    code, out, err = oarlock(*arguments)
    assert (code, out) == (2, "")
    assert err.startswith("oarlock: ")
    assert err.count("\n") == 1


def test_a_misspelt_command_gets_a_suggestion(oarlock: Oarlock) -> None:
    assert "Did you mean serve?" in oarlock("serv")[2]


@pytest.mark.parametrize("arguments", [[], ["member"]])
def test_help_is_printed_without_a_command(oarlock: Oarlock, arguments: list[str]) -> None:
    code, out, err = oarlock(*arguments)
    assert (code, err) == (0, "")
    assert out.startswith("Usage: ")


def test_common_options_may_precede_the_command_as_in_etcdctl(oarlock: Oarlock) -> None:
    nowhere = unused_address()
    for command in (["get", "x"], ["member", "list"], ["lock", "x", "true"]):
        options = [f"--endpoints={nowhere}", "--hex", "--command-timeout", "0.1s"]
        code, out, err = oarlock(*options, *command)
        assert (code, out) == (1, "")
        assert nowhere in err


def test_options_can_be_set_in_the_environment(oarlock: Oarlock, monkeypatch: pytest.MonkeyPatch) -> None:
    nowhere = unused_address()
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", nowhere)
    monkeypatch.setenv("ETCDCTL_COMMAND_TIMEOUT", "0.2s")
    monkeypatch.setenv("OARLOCK_COMMAND_TIMEOUT", "0.1s")
    _, _, err = oarlock("get", "x")
    assert err.startswith("oarlock: no answer within 0.1 s")
    assert nowhere in err


@pytest.mark.processes
@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_shells_complete_commands(oarlock: Oarlock, shell: str) -> None:
    code, out, _ = oarlock("completion", shell)
    assert code == 0
    assert "_OARLOCK_COMPLETE" in out


@pytest.mark.processes
@pytest.mark.parametrize(("words", "found"), [("oarlock mo", "move-leader"), ("oarlock lease gr", "grant")])
def test_a_partial_word_is_completed(words: str, found: str) -> None:
    asked = {"_OARLOCK_COMPLETE": "bash_complete", "COMP_WORDS": words, "COMP_CWORD": str(words.count(" "))}
    command = [sys.executable, "-c", "import oarlock.cli; oarlock.cli.main()"]
    done = subprocess.run(command, env={**os.environ, **asked}, capture_output=True, text=True, timeout=120)
    assert done.stdout == f"plain,{found}\n"
