"""`oarlock member replace`: records an operator's request to replace a stopped member."""

from contextlib import AbstractContextManager
from pathlib import Path

from oarlock.errors import DataDirError
from oarlock.node.force_new_cluster import check_owner, locked
from oarlock.node.quarantine import RECORD
from oarlock.node.rules import LossCause
from oarlock.node.suspect_data import PEERS, SuspectData, clear_suspicion, store_suspicion, stored_suspicion
from oarlock.storage import Files, RealFiles
from oarlock.storage.datadir import unusable


def request_replacement(path: Path) -> None:
    """Make a member request a new ID at its next start, from whichever cluster its peers then belong to.

    Raises:
        UsageError: the data belongs to another user.
        StorageError: the directory is in use, or is not a data directory.
    """
    with _locked(files := RealFiles(), path):
        before = stored_suspicion(path, files)
        if before is not None and (before.cause is LossCause.ORDERED or before.quarantine):
            return
        urls = () if before is None else before.peer_urls
        order = SuspectData(
            "an operator has run `oarlock member replace`", urls, LossCause.ORDERED, earlier=before
        )
        store_suspicion(files, path, order)


def cancel_replacement(path: Path) -> bool:
    """Cancel a replacement request, and return whether a request was pending.

    Raises the same exceptions as `request_replacement`.
    """
    with _locked(files := RealFiles(), path):
        order = stored_suspicion(path, files)
        if order is None or order.cause is not LossCause.ORDERED or order.quarantine:
            return False
        if order.earlier is None:
            clear_suspicion(files, path)
        else:
            store_suspicion(files, path, order.earlier)
    return True


def _locked(files: Files, path: Path) -> AbstractContextManager[object]:
    check_owner(path)
    try:
        if (path / RECORD).exists():
            raise DataDirError(f"{path}: this is a quarantine: give the member's own data directory")
        if not any((path / name).exists() for name in ("IDENTITY", PEERS, "wal")):
            raise DataDirError(f"{path}: this is not a member's data directory")
    except OSError as error:
        raise unusable(path, error) from None
    return locked(files, path, create=True)
