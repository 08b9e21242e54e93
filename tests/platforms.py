"""Markers for the tests that only some operating systems can run."""

import sys

import pytest

WINDOWS = sys.platform == "win32"


def not_on_windows(reason: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(WINDOWS, reason=reason)


needs_links = not_on_windows("symbolic links need a privilege on Windows, and Wine 8 has none")
needs_users = not_on_windows("Windows has neither user IDs nor file modes")
