"""The file SOURCE, which tells a member's application that its cluster was restored or recovered."""

from pathlib import Path

import msgspec

from oarlock.storage.datadir import read_file, write_file
from oarlock.storage.files import Files

SOURCE = "SOURCE"


class _Content(msgspec.Struct, frozen=True):
    cluster_id: int
    source: int


def write_source(files: Files, directory: Path, cluster_id: int, source: int) -> None:
    """Record the history ID of the cluster from which this one has its data. Raises OSError."""
    write_file(files, directory, SOURCE, _Content(cluster_id, source))


def read_source(files: Files, directory: Path, cluster_id: int) -> int | None:
    """Return what `write_source` has recorded for this cluster, or None. Raises `StorageError` or OSError."""
    found = read_file(files, directory / SOURCE, _Content)
    return found.source if found is not None and found.cluster_id == cluster_id else None
