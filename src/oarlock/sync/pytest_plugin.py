"""A pytest plugin with the fixture `oarlock_member`. It imports the library only if a test needs it.

PYTEST_DONT_REWRITE: without this word, pytest warns if this module was imported before pytest started.
"""

from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest


@pytest.fixture
def oarlock_machine() -> Any:
    """The class that `oarlock_member` runs. Override this fixture to test with a class of your own."""
    from oarlock.library.named.state.structures import Structures

    return Structures


@pytest.fixture
def oarlock_member(oarlock_machine: Any) -> Iterator[Any]:
    """An empty member in memory, with `client`, `url`, `advance(seconds)` and `revoke(lock)`.

    Clients from `connect()` without endpoints use it, even if they were created at import time.
    """
    from oarlock.sync.in_memory import InMemoryMember

    with closing(InMemoryMember(oarlock_machine)) as member, pytest.MonkeyPatch.context() as patch:
        patch.setenv("OARLOCK_CLUSTER", member.url)
        yield member
