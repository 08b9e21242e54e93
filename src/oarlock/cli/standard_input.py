"""Reads lines and passwords from standard input, and parses lines that contain a command."""

import codecs
import copy
import sys
from collections.abc import Iterator
from typing import Any

import click

from oarlock.cli.flags import Command
from oarlock.cli.quoting import as_text, words
from oarlock.host.text_files import not_text


def input_lines() -> Iterator[str]:
    """Yield each line of standard input as soon as it arrives, without the line terminator.

    Keys and values may be any bytes: `as_bytes` turns a line back into the bytes that were read.

    Raises:
        UsageError: A line has a NUL character, as every line in UTF-16 does.
    """
    for line in iter(sys.stdin.buffer.readline, b""):
        if b"\0" in line:
            raise not_text("standard input")
        yield as_text(line.removeprefix(codecs.BOM_UTF8).removesuffix(b"\n").removesuffix(b"\r"))


def read_password(prompt: str, *, confirm: bool = False) -> str:
    """Prompt for a password; without a terminal, read the next line of standard input."""
    if sys.stdin.isatty():
        asked: str = click.prompt(prompt, hide_input=True, confirmation_prompt=confirm, err=True)
        return asked
    if not (line := next(input_lines(), "")):
        raise click.UsageError(f"{prompt}: standard input is not a terminal and contains no password")
    return line


def read_command(line: str, commands: dict[str, Command]) -> tuple[str, dict[str, Any]]:
    """Parse a line of input as one of these commands, and return its name and parameters.

    The global options (servers, output) apply to the whole input, and are rejected on individual lines.

    Raises:
        click.ClickException: The command is unknown or its arguments are wrong.
    """
    try:
        name, *arguments = words(line) or [""]
    except ValueError as error:
        raise click.UsageError(str(error)) from None
    if name not in commands:
        raise click.UsageError(f"unknown command {name!r}; use {', '.join(commands)}")
    own = copy.copy(commands[name])
    own.params = [parameter for parameter in own.params if not getattr(parameter, "is_global", False)]
    # Without --help, which would exit the process.
    return name, own.make_context(name, arguments, help_option_names=[]).params
