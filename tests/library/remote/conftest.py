"""The fixture `members`."""

from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path

import pytest

from oarlock.server.processes import PortReservation
from oarlock.storage import files
from tests.library.remote.office import Members
from tests.setups.setup import Setup


@pytest.fixture
async def members(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, setup: Setup) -> AsyncIterator[Members]:
    for name in ("write_through", "fdatasync"):  # the disk may be busy for longer than an election timeout
        monkeypatch.setattr(files.RealFile, name, getattr(files.UnsyncedFile, name))
    monkeypatch.setattr(files.RealFiles, "sync_dir", files.UnsyncedFiles.sync_dir)
    with closing(PortReservation()) as ports:
        members = Members(tmp_path, ports)
        yield members
        await members.close()
