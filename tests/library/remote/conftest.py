"""The fixture `members`."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from oarlock.storage import files
from tests.harness.members import Members
from tests.library.remote.office import Office
from tests.setups.setup import Setup


@pytest.fixture
async def members(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, setup: Setup) -> AsyncIterator[Members]:
    for name in ("write_through", "fdatasync"):  # the disk may be busy for longer than an election timeout
        monkeypatch.setattr(files.RealFile, name, getattr(files.UnsyncedFile, name))
    monkeypatch.setattr(files.RealFiles, "sync_dir", files.UnsyncedFiles.sync_dir)
    async with Members.at(tmp_path, Office, serves=True) as members:
        yield members
