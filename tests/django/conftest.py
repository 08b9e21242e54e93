"""The fixtures of the tests for Django's tasks."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from tests.django.site import DJANGO, Site


@pytest.fixture
def framework() -> str:
    """Django's own package, unless a test has a parameter of this name."""
    return DJANGO


@pytest.fixture
def site(tmp_path: Path, framework: str, oarlock_member: Any, fork_programs: None) -> Iterator[Site]:
    with closing(Site(tmp_path, framework)) as site:
        yield site
