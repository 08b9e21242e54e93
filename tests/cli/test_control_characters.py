"""Names, keys and values from a cluster cannot control a terminal, or forge a row."""

import asyncio
import json
import os
import pty
import sys
import tty
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from oarlock.cli import run
from tests.server.api.single import SingleMember

pytestmark = pytest.mark.processes
ODD = "x\x1b[31m\x9b\r\nforged"
SHOWN = rb"x\x1b[31m\x9b\r\nforged"


@pytest.fixture
async def member(tmp_path: Path) -> AsyncIterator[SingleMember]:
    async with SingleMember(tmp_path) as member, member.client() as client:
        configuration = member.replica.configuration
        named = replace(configuration.members[0], name=ODD)
        member.replica.configuration = replace(configuration, members=(named,))
        await client.put(ODD, "two\nlines\x07")
        await client.user_add(ODD, "password")
        yield member


async def output(member: SingleMember, words: str, *, terminal: bool) -> bytes:
    reader, writer = pty.openpty() if terminal else os.pipe()
    if terminal:
        tty.setraw(writer)
    command = ("-m", "oarlock.cli", *words.split(), f"--endpoints={member.endpoint}")
    try:
        process = await asyncio.create_subprocess_exec(sys.executable, *command, stdout=writer)
        assert await process.wait() == 0
        os.write(writer, b"END")
        data = b""
        while not data.endswith(b"END"):
            data += os.read(reader, 1 << 16)
        return data.removesuffix(b"END")
    finally:
        os.close(reader)
        os.close(writer)


async def test_a_terminal_gets_escapes_and_a_pipe_the_exact_keys_and_values(member: SingleMember) -> None:
    assert await output(member, "get --prefix x", terminal=True) == SHOWN + b"\ntwo\nlines\\x07\n"
    assert await output(member, "get --prefix x", terminal=False) == ODD.encode() + b"\ntwo\nlines\x07\n"


@pytest.mark.parametrize("words", ["member list", "member list -w table", "user list"])
async def test_a_name_stays_in_its_row(member: SingleMember, words: str) -> None:
    assert SHOWN in await output(member, words, terminal=False)


def test_a_history_cannot_forge_a_line_of_its_verdict(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    read = {"call": 0, "return": 1, "op": "read", "result": "never written"}
    rows = [{"oarlock_history": 1, "model": "register"}]
    rows += [{"client": key, "key": key, **read} for key in (ODD, ODD + "2")]
    (tmp_path / "history").write_text("\n".join(map(json.dumps, rows)))
    assert run(["check", str(tmp_path / "history")]) == 1
    assert "\nforged" not in capsys.readouterr().out


DECEPTIVE = "a\x7f\x9b\u202e\u2066\u200f\u2028\u200bé👩\u200d🚀"
IN_JSON = r"a\u007f\u009b\u202e\u2066\u200f\u2028\u200b" + "é👩\u200d🚀"


async def test_a_terminal_gets_no_character_that_reorders_or_hides_text(member: SingleMember) -> None:
    async with member.client() as client:
        await client.put("key", value := DECEPTIVE.encode() + b"\x9b\xff")
        await client.user_add(DECEPTIVE, "password")
    shown = (r"a\x7f\x9b\u202e\u2066\u200f\u2028\u200b" + "é👩\u200d🚀").encode() + b"\\x9b\xff"
    assert await output(member, "get key", terminal=True) == b"key\n" + shown + b"\n"
    assert await output(member, "get key", terminal=False) == b"key\n" + value + b"\n"
    users = await output(member, "user list -w json", terminal=True)
    assert IN_JSON.encode() in users
    assert json.loads(users)["users"] == [DECEPTIVE, ODD]


def test_json_has_escapes_that_keep_its_meaning(oarlock_member, capsys: pytest.CaptureFixture[str]) -> None:
    oarlock_member.client.dict("texts", str).set(DECEPTIVE, DECEPTIVE)
    oarlock_member.client.counter("counts").add(DECEPTIVE)
    oarlock_member.client.queue(DECEPTIVE, str).put(DECEPTIVE)
    for words in (
        ["get", "texts"],
        ["get", "texts", DECEPTIVE],
        ["get", "texts", DECEPTIVE, "-w", "json"],
        ["call", "counter_copy", "counts"],
        ["list", "-w", "json"],
        ["jobs", DECEPTIVE, "--waiting", "-w", "json"],
    ):
        assert run(["replica", *words, "--timeout", "60"]) == 0
        printed = capsys.readouterr().out
        assert IN_JSON in printed, words
        assert DECEPTIVE in json.dumps(json.loads(printed), ensure_ascii=False)
