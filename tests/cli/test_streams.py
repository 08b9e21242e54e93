"""The output of a command is written whole, or the command fails."""

import io
import json
import os
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from types import SimpleNamespace

import click
import pytest

from oarlock.cli import main
from oarlock.cli.output import json_line
from oarlock.cli.streams import OutputError, replace_streams
from oarlock.ready.wording import json_text
from tests.unused import unused_address

MUCH = 3_000_000


@pytest.fixture
def standard_output(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., None]]:
    """Use an open file as the standard output of the commands."""
    streams: list[io.TextIOWrapper] = []

    def use(descriptor: int, encoding: str = "utf-8") -> None:
        for name in ("stdout", "stderr"):
            streams.append(os.fdopen(os.dup(descriptor), "w", encoding=encoding))
            monkeypatch.setattr(sys, name, streams[-1])
        os.close(descriptor)
        replace_streams()

    yield use
    for stream in streams:
        stream.close()


@pytest.mark.parametrize("write", [click.echo, print])
def test_a_full_non_blocking_pipe_receives_everything(
    standard_output: Callable[..., None], write: Callable[[str], None]
) -> None:
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    standard_output(writing)
    read: list[int] = []

    def read_all() -> None:
        while data := os.read(reading, 1 << 16):
            read.append(len(data))
            if sum(read) == MUCH + 1:
                break

    reader = threading.Thread(target=read_all)
    reader.start()
    write("x" * MUCH)
    reader.join(60)
    os.close(reading)
    assert sum(read) == MUCH + 1


def test_a_closed_pipe_is_distinguished_from_a_full_disk(standard_output: Callable[..., None]) -> None:
    reading, writing = os.pipe()
    os.close(reading)
    standard_output(writing)
    with pytest.raises(OutputError) as left:
        click.echo("x")
    standard_output(os.open("/dev/full", os.O_WRONLY))
    with pytest.raises(OutputError, match="No space left on device") as full:
        click.echo(b"x")
    assert (left.value.broken_pipe, full.value.broken_pipe) == (True, False)
    click.echo("standard error is full too", err=True)


@pytest.mark.parametrize("encoding", ["utf-8", "ascii", "cp1251"])
def test_the_output_is_utf_8_in_every_locale(standard_output: Callable[..., None], encoding: str) -> None:
    reading, writing = os.pipe()
    standard_output(writing, encoding)
    print("✓ é 😀", os.fsdecode(b"\xff"))
    assert os.read(reading, 100) == "✓ é 😀".encode() + b" \xff\n"
    os.close(reading)


@pytest.mark.parametrize("render", [json_line, json_text])
def test_json_is_printable_and_keeps_its_meaning(
    standard_output: Callable[..., None], render: Callable[[object], str]
) -> None:
    value = {"Jürgen": "Łukasz 日本 😀 \x7f\u202e\ud800"}
    reading, writing = os.pipe()
    standard_output(writing)
    click.echo(render(value))
    written = os.read(reading, 1000).decode()
    os.close(reading)
    assert json.loads(written) == value
    assert "Jürgen" in written
    assert written.strip().isprintable()


@pytest.mark.processes
@pytest.mark.parametrize(
    "arguments", [["--help"], ["get", "-h"], ["completion", "bash"], ["sim", "replay", "7"]]
)
def test_a_full_disk_is_reported_in_one_line_and_fails_the_command(
    standard_output: Callable[..., None],
    arguments: list[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    messages = io.StringIO()
    standard_output(os.open("/dev/full", os.O_WRONLY))
    monkeypatch.setattr("oarlock.cli.replace_streams", lambda: monkeypatch.setattr(sys, "stderr", messages))
    monkeypatch.setattr(sys, "argv", ["oarlock", *arguments])
    with pytest.raises(SystemExit) as end:
        main()
    assert (end.value.code, messages.getvalue()) == (1, "oarlock: standard output: No space left on device\n")


@pytest.mark.processes
def test_head_ends_a_command_quietly_with_etcdctls_code() -> None:
    command = [sys.executable, "-m", "oarlock.cli", "completion", "bash"]
    reading, writing = os.pipe()
    os.close(reading)
    done = subprocess.run(command, stdout=writing, stderr=subprocess.PIPE, timeout=120)
    os.close(writing)
    assert (done.returncode, done.stderr) == (141, b"")


@pytest.mark.processes
@pytest.mark.parametrize("closed", ["<&-", ">&-", "2>&-"])
def test_a_command_works_without_one_of_its_standard_streams(closed: str) -> None:
    arguments = ["put", "k", "v", f"--endpoints={unused_address()}", "--command-timeout=50ms"]
    command = ["sh", "-c", f'exec "$@" {closed}', "sh", sys.executable, "-m", "oarlock.cli", *arguments]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=120)
    messages = "" if closed == "2>&-" else "oarlock: no answer within 0.05 s"
    assert (done.returncode, done.stdout, done.stderr[: len(messages)]) == (1, "", messages)


def test_a_windows_console_keeps_its_own_stream(monkeypatch: pytest.MonkeyPatch) -> None:
    class Console(io.StringIO):
        def isatty(self) -> bool:
            return True

    console = Console()
    monkeypatch.setattr(sys, "stdout", console)
    monkeypatch.setattr(sys, "stderr", console)
    monkeypatch.setattr("oarlock.cli.streams.os", SimpleNamespace(name="nt"))
    replace_streams()
    assert sys.stdout is sys.stderr is console
