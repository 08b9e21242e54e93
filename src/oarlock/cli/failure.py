"""Errors that end a command, and their exit codes.

Commands that also exist in etcdctl use etcdctl's exit codes, so that scripts written for etcdctl need no
change. Exit code 0 means success. Exit code 1 means any failure that has no code of its own.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import click

from oarlock.errors import OarlockError, OutcomeUnknown, RequestTimeout, UsageError

BAD_CONNECTION = 2
INVALID_INPUT = 3
"""Exit code for unparsable standard input."""
BAD_FEATURE = 4
"""Exit code for an unsupported option value, such as an unknown output format."""
INTERRUPTED = 5
"""Exit code for a watch that the server cancelled, or a truncated snapshot."""
BAD_ARGUMENTS = 128
BROKEN_PIPE = 141
"""Exit code when the output pipe is closed (`| head`): the code that a shell reports for SIGPIPE."""


class Failure(click.ClickException):
    """An error that ends the command with a message and an exit code."""

    def __init__(self, message: str, code: int = 1) -> None:
        super().__init__(message)
        self.exit_code = code  # type: ignore[misc]


def code_of(error: click.ClickException) -> int:
    """Return the exit code for an error. Commands that also exist in etcdctl use etcdctl's exit codes."""
    context = getattr(error, "ctx", None)
    if context is None or not getattr(context.command.callback, "as_etcdctl", False):
        return error.exit_code
    if isinstance(error, click.NoSuchOption | click.BadOptionUsage):
        return 1
    parameter = getattr(error, "param", None)
    if not isinstance(parameter, click.Option) or isinstance(error, click.MissingParameter):
        return BAD_ARGUMENTS
    if isinstance(parameter.type, click.Choice):
        return BAD_FEATURE
    return BAD_ARGUMENTS if parameter.type.name == "ID" else 1


def explained(error: OarlockError) -> str:
    """Format an exception and its notes as one line, and suggest `oarlock doctor` if no server responded."""
    parts = [str(error), *getattr(error, "__notes__", [])]
    if isinstance(error, RequestTimeout | OutcomeUnknown):
        parts.append("run `oarlock doctor` to find the reason")
    return "; ".join(parts)


@contextmanager
def exit_code(code: int) -> Iterator[None]:
    """Exit with this code instead of 1 if a request inside the `with` block fails."""
    try:
        yield
    except OarlockError as error:
        raise Failure(explained(error), code) from None


@contextmanager
def file_errors(name: object) -> Iterator[None]:
    """Convert an `OSError` inside the `with` block to a usage error that names the file."""
    try:
        yield
    except OSError as error:
        raise UsageError(f"{name}: {error.strerror or error}") from None
