"""Errors that end a command, their exit codes, and the hints that follow them.

Commands that also exist in etcdctl use etcdctl's exit codes, so that scripts written for etcdctl need no
change. Exit code 0 means success. Exit code 1 means any failure that has no code of its own.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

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
_HINTS_KEY = "oarlock.default_address"
_OWN_PROGRAM = (
    "A Replica in your own program answers only if it has a monitoring port: with `monitor=7201`, run "
    "`oarlock doctor --endpoints 127.0.0.1:7201`"
)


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


class Hints(NamedTuple):
    """What to tell a user whose command has asked a default address, at which nothing answers.

    An etcd server and a ready member have different commands and different default ports, so the user may be
    running the other kind. No command tries the other port instead: a script that checks a dead etcd server
    must not succeed because a ready member runs on the same machine.
    """

    for_request: str
    """Follows the error of a request."""
    for_diagnosis: str
    """Replaces the advice of `oarlock doctor` or `oarlock replica status`."""


ETCD_SERVER = Hints(
    "this command is for an etcd server: for a ready member, see `oarlock replica --help`",
    "this is the default address of an etcd server (`oarlock serve`): start it, or give --endpoints. For a "
    f"ready member (`oarlock replica serve`), run `oarlock replica status`. {_OWN_PROGRAM}",
)
READY_MEMBER = Hints(
    "this command is for the library's members: for an etcd server, see `oarlock --help`",
    "this is the default address of a ready member (`oarlock replica serve`): start it, or give --config "
    f"admin.toml. For an etcd server (`oarlock serve`), run `oarlock doctor`. {_OWN_PROGRAM}",
)


def set_hints(hints: Hints | None) -> None:
    """Record which default address the running command uses; None if the user has given an address."""
    if context := click.get_current_context(silent=True):
        context.meta[_HINTS_KEY] = hints


def current_hints() -> Hints | None:
    """Return the hints for the running command; None if the user has given an address."""
    context = click.get_current_context(silent=True)
    return context.meta.get(_HINTS_KEY) if context else None


@contextmanager
def hint_on_timeout() -> Iterator[None]:
    """Add the hint to the error of a request that times out inside the `with` block."""
    try:
        yield
    except RequestTimeout as error:
        if hints := current_hints():
            raise Failure(f"{explained(error)}; {hints.for_request}") from None
        raise
    except Failure as failure:
        if isinstance(failure.__context__, RequestTimeout) and (hints := current_hints()):
            raise Failure(f"{failure.message}; {hints.for_request}", failure.exit_code) from None
        raise
