"""Hides the secrets in a mistaken setting, because error messages end up in logs and bug reports."""

import re

_MASK = "***"
_BEFORE_HOST = re.compile(r"^((?:[\w.-]+=)?\w{1,10}:/+)?.*@", re.DOTALL)
"""This ends at the last @, because a password may contain any character, even a slash."""
_QUERY = re.compile(r"(?<=[?#]).+", re.DOTALL)
_RANDOM_WORD = re.compile(r"(?<![\w+=-])(?=[\w+=-]*\d)[\w+=-]{32,}+(?!\.)")
"""A word before a dot is more likely the name of a host or a file."""
_USER_IN_TEXT = re.compile(r'(?<=\w:/)(/?+)[^\s/](?:(?!://)[^\s"])*@')
"""This also finds a URL that was taken for a path, and has lost a slash. It skips ``unix:///path``.

It stops at a quotation mark and at the next URL, because JSON may have no space between unrelated values.
"""


def without_secrets(setting: str) -> str:
    """Return an invalid address without its user, password and query, and without words like a token."""
    setting = _BEFORE_HOST.sub(rf"\1{_MASK}@", setting)
    return _RANDOM_WORD.sub(_MASK, _QUERY.sub(_MASK, setting))


def without_passwords(message: str) -> str:
    """Return any text without the users and passwords of the URLs in it."""
    return _USER_IN_TEXT.sub(rf"\1{_MASK}@", message)
