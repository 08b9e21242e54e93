"""The fixtures of the tests for Django's tasks."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from tests.django.site import BACKPORT, Framework, Site, django_6


@pytest.fixture
def framework(request: pytest.FixtureRequest) -> Framework:
    """The backport, unless a test asks for another one with an indirect parameter."""
    name = getattr(request, "param", "backport")
    if name == "backport":
        return BACKPORT
    return django_6() if name == "Django 6" else django_6()._replace(package="django_tasks")


@pytest.fixture
def site(tmp_path: Path, framework: Framework, oarlock_member: Any, fork_programs: None) -> Iterator[Site]:
    with closing(Site(tmp_path, framework)) as site:
        yield site
