"""A process gives each warning about kept objects only once, so every test begins without any."""

import pytest

from oarlock.sqlalchemy import kept_objects


@pytest.fixture(autouse=True)
def _forget_kept_objects(monkeypatch):
    kept_objects.warn_once.cache_clear()
    kept_objects._examined.clear()
    monkeypatch.setattr(kept_objects, "_all_detached", kept_objects._AllDetached())
