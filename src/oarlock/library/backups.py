"""Backups of a `Replica`: a snapshot in a file of its own."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from oarlock.errors import StorageError
from oarlock.raft.types import Snapshot
from oarlock.storage.files import RealFiles
from oarlock.storage.snapshot_file import BLOCK_BYTES, BlockWriter


def write_backup(path: Path, snapshot: Snapshot, chunks: Iterable[bytes]) -> None:
    """Write a backup durably, which only its owner can read. Blocks. Raises `StorageError`.

    An existing file is replaced when the new one is complete.
    """
    files, temporary = RealFiles(), None
    try:
        descriptor, name = tempfile.mkstemp(prefix=f".{path.name}.", suffix=".tmp", dir=path.parent)
        os.close(descriptor)
        file = files.open(temporary := Path(name))
        try:
            writer = BlockWriter(file, BLOCK_BYTES)
            for chunk in chunks:
                writer.add(chunk)
            writer.finish(snapshot)
        finally:
            file.close()
        files.rename(temporary, path)
        files.sync_dir(path.parent)
    except OSError as error:
        raise StorageError(f"{path}: cannot write the backup: {error.strerror or error}") from None
    finally:
        if temporary is not None:
            with suppress(OSError):
                temporary.unlink(missing_ok=True)
