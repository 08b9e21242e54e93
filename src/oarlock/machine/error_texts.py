"""Derives the codes of errors of which only the text is known. No other module reads our own messages.

Two kinds of errors lack their code:

- A session caches a command's exception as text. That is replicated state, so it cannot gain a field.
- Members of 0.4 and earlier send no codes.
"""

from __future__ import annotations

import re

from oarlock.errors import CommandFailed, UsageError, with_code

_USAGE_CODES = {  # compat-peer: 0.4
    "unknown_query": re.compile(r"the member's .* has no query "),
    "not_admin": re.compile(r"this client may not administer the cluster"),
    "argument_mismatch": re.compile(r"\S+: argument \w+ does not match: "),
}


def command_failure(text: str) -> CommandFailed:
    """Return the failure of a command, given the class name and the message of its exception as one text.

    The first attempt and its retries all get their failure from here, so that they have the same code.
    """
    failure = CommandFailed(text)
    return with_code(failure, "full") if text.startswith("Full: ") else failure


def add_missing_code(error: Exception) -> None:  # compat-peer: 0.4
    """Give an error from a member that sends no codes the code that today's members would send."""
    if type(error) is CommandFailed:
        error.code = command_failure(str(error)).code
    elif type(error) is UsageError:
        for code, pattern in _USAGE_CODES.items():
            if pattern.match(str(error)):
                error.code = code
