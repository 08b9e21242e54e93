"""`--help` is a map: every command has its place, and a description that fits one line of a terminal."""

import click
import pytest

from oarlock import cli
from tests.cli.conftest import Oarlock

GROUPS = "alarm auth bench check endpoint lease member replica role sim snapshot user".split()  # noqa: SIM905


@pytest.fixture(autouse=True)
def _narrow_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "80")


def find(words: list[str]) -> click.Command | None:
    command: click.Command | None = cli.oarlock
    for word in words:
        assert isinstance(command, click.Group)
        command = command.get_command(click.Context(command), word)
    return command


def sections(text: str) -> dict[str, list[str]]:
    """Return the lines below each heading that follows the options."""
    paragraphs = text.partition("\nOptions:\n")[2].split("\n\n")[1:]
    return {lines[0]: lines[1:] for lines in map(str.splitlines, paragraphs) if lines[0].endswith(":")}


def name_in(line: str) -> str:
    return line[2:].partition("  ")[0]


@pytest.mark.slow
@pytest.mark.parametrize("path", [[], *([name] for name in GROUPS)], ids=" ".join)
def test_every_command_is_listed_once_with_a_whole_sentence(oarlock: Oarlock, path: list[str]) -> None:
    code, out, _ = oarlock(*path, "--help")
    assert code == 0
    assert max(map(len, out.splitlines())) <= 80
    lines = [line for section in sections(out).values() for line in section]
    assert [line for line in lines if not line.endswith(".") or line.endswith("...")] == []
    names = [name_in(line) for line in lines]
    group = find(path)
    assert isinstance(group, click.Group)
    assert sorted(name for name in names if " " not in name) == group.list_commands(click.Context(group))
    assert all(find([*path, *name.split()]) for name in names)


@pytest.mark.slow
def test_no_group_is_left_out_of_these_tests() -> None:
    assert [name for name in sorted(cli._COMMANDS) if isinstance(find([name]), click.Group)] == GROUPS


def test_the_library_comes_first_with_its_main_commands(oarlock: Oarlock) -> None:
    heading, lines = next(iter(sections(oarlock("--help")[1]).items()))
    assert "library" in heading
    assert {"replica serve", "replica init", "replica status"} <= set(map(name_in, lines))


def test_the_help_begins_with_your_own_program_and_the_lab(oarlock: Oarlock) -> None:
    out = oarlock("--help")[1]
    assert out.index("your own program") < out.index("`oarlock lab`") < out.index("replica serve")
    assert out.index("\n  lab  ") < out.index("\n  serve  ")


@pytest.mark.parametrize(("group", "first"), [("replica", "serve"), ("member", "list")])
def test_a_large_group_is_ordered_by_task(oarlock: Oarlock, group: str, first: str) -> None:
    found = sections(oarlock(group, "--help")[1])
    assert "Commands:" not in found
    assert name_in(next(iter(found.values()))[0]) == first


def test_a_narrower_terminal_wraps_descriptions(oarlock: Oarlock, monkeypatch: pytest.MonkeyPatch) -> None:
    wide = oarlock("lease", "--help")[1]
    monkeypatch.setenv("COLUMNS", "50")
    narrow = oarlock("lease", "--help")[1]
    assert narrow != wide
    assert narrow.split() == wide.split()
