"""Forced recovery: starts a new cluster from one member's data, after the permanent loss of a majority.

The member keeps its whole log and appends one entry: a configuration with itself as the only member. The
effect is as if the member had won an election alone and committed its whole log. Even entries that are not
known to be committed are kept, because the lost members may have committed them.

**The new cluster has a new ID**, because the lost members may come back, and a majority of them could elect a
leader and serve clients as the old cluster. If the old and the new cluster had the same ID, they would accept
each other's messages, and acknowledged writes would be lost. The new cluster ID is random, because an
operator may run a forced recovery on two different members. The new cluster records which cluster it
supersedes. The old cluster is not stopped, because the recovery may be a mistake or a rehearsal: both sides
report each other, as do the results of several recoveries (`oarlock.node.former_peers`).

**`--force-new-cluster`** may be left in a unit file, or be part of a template for all members. The flag
therefore takes effect only if the member has data and none of its peers responds. Starting with
`--force-new-cluster` creates the file FORCED, and later starts ignore the flag while that file exists.
Starting without `--force-new-cluster` removes the file FORCED. Restoring a backup also creates the file
FORCED.

**Crash safety.** Replacing the file IDENTITY is the commit point between the old cluster and the new one. The
new IDENTITY also marks the recovery as incomplete, so that the next start can finish the recovery.
"""

import os
import socket
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from random import Random, SystemRandom
from typing import NamedTuple
from urllib.parse import urlsplit

import msgspec
from msgspec.structs import replace

from oarlock.errors import DataDirError, DataLost, StorageError, UsageError
from oarlock.host.addresses import parse_peer_url
from oarlock.host.files import is_held
from oarlock.node.former_peers import write_former_peers
from oarlock.node.history import LANDMARKS, describe, read_history, write_history
from oarlock.node.quarantine import RECORD
from oarlock.node.rules import LogPosition
from oarlock.node.source import write_source
from oarlock.node.suspect_data import LOST, PEERS, stored_suspicion
from oarlock.raft.membership import ConfigurationHistory, encode_configuration, without_others
from oarlock.raft.types import (
    CONFIGURATION,
    NO_SNAPSHOT,
    NOBODY,
    CompactedPrefix,
    Configuration,
    Entry,
    HardState,
    Member,
    Milliseconds,
)
from oarlock.runtime.status import HistoryStatus
from oarlock.storage.datadir import FORMAT_VERSION, GUARDED_VERSION, DataDir, Identity, unusable, write_file
from oarlock.storage.files import Files, RealFiles
from oarlock.storage.recovery import Log, LogTail
from oarlock.storage.recovery import recover as read_log
from oarlock.storage.snapshots import DiskSnapshots
from oarlock.storage.space import SEGMENT_BYTES_MIN
from oarlock.storage.writer import LogWriter
from oarlock.wire.handshake import History, Landmark, Origin

FORCED = "FORCED"
_CONNECT_SECONDS = 2.0
"""How long to wait for a connection to another member."""


class RecoveredMember(msgspec.Struct, frozen=True):
    """The result of `recover`: describes the surviving member, and how recent its data is.

    Among several members, the one with the highest `term` has the most recent data; `index` breaks ties.
    """

    member: Member
    """The member, with its `id`, `name` and `peer_urls`."""
    others: tuple[Member, ...]
    """The other members of the surviving member's cluster. Empty in a single-member cluster."""
    cluster_id: int
    term: int
    """The term of the last entry in the member's log."""
    index: int
    """The index of the last entry in the member's log."""
    given_up: str = ""
    """The reason why this member's data may be incomplete, or "" if no problem is known."""
    history: HistoryStatus | None = None
    """How and when the member's cluster was created; None if the data is from release 0.1."""


def recover(
    data_dir: Path | str, *, force: bool = False, dry_run: bool = False, peer_urls: str | Sequence[str] = ()
) -> RecoveredMember:
    """Turn a stopped member into a new single-member cluster, after the permanent loss of a majority.

    The member keeps its data. Start the member with its usual settings, and then add other members. The
    cluster always gets a new ID and a new history, so this also separates a copy from its original. This
    function blocks.

    Args:
        data_dir: the member's data directory.
        force: continue even if other members of the old cluster are reachable.
        dry_run: only report how recent the data is, and change nothing.
        peer_urls: the member's new addresses, if it has moved or is a copy.

    Returns:
        The member, with the ID of its new cluster. `others` lists the members of the old cluster.

    Raises:
        UsageError: another member is reachable, a URL is invalid, or the data belongs to another user.
        StorageError: the directory is in use, is not a data directory, or is damaged.
    """
    path, files = Path(data_dir), RealFiles()
    urls = tuple(
        str(parse_peer_url(url)) for url in ([peer_urls] if isinstance(peer_urls, str) else peer_urls)
    )
    if not dry_run:
        check_owner(path)
    with locked(files, path) as directory:
        recovered = examine(files, path)
        if dry_run:
            return recovered
        if not force:
            _check_unreachable(recovered.others)
        is_copy = force and bool(urls)
        cluster_id = begin_new_cluster(files, directory, SystemRandom(), time.time(), urls, is_copy)
        return replace(recovered, cluster_id=cluster_id, member=_moved(recovered.member, urls))


def _moved(member: Member, urls: tuple[str, ...]) -> Member:
    return replace(member, peer_urls=urls or member.peer_urls)


@contextmanager
def locked(files: Files, path: Path, *, create: bool = False) -> Iterator[DataDir]:
    """Lock a data directory without preparing it for use. An `OSError` becomes a `StorageError`."""
    try:
        directory = DataDir.locked(path, files, create)
        try:
            yield directory
        finally:
            directory.close(clean=False)
    except TimeoutError:
        raise
    except OSError as error:
        raise unusable(path, error) from None


def begin_new_cluster(
    files: Files,
    directory: DataDir,
    random: Random,
    now: float,
    urls: tuple[str, ...] = (),
    is_copy: bool = False,
) -> int:
    """Create a new single-member cluster, and return its ID. Raises `StorageError` or OSError.

    Args:
        is_copy: whether the old cluster is meant to continue, so that the new one must not contact it.
    """
    identity = _identity(files, directory.path)
    old_cluster_id, member_id = identity.ids
    old = History(old_cluster_id)
    with suppress(StorageError):
        old = read_history(files, directory.path, member_id, old_cluster_id) or old
    write_history(files, directory.path, member_id, old)  # so that the parent history is known after a crash
    cluster_id = random.getrandbits(64) or 1
    if not is_copy:
        members = _read(directory.path, files, repair=False).configuration.members
        others = [member for member in members if member.id != member_id]
        write_former_peers(files, directory.path, old_cluster_id, cluster_id, others)
    identity = identity.changed(
        cluster_id=f"{cluster_id:x}", recovering=True, new_urls=urls, format_version=GUARDED_VERSION
    )
    directory.write("IDENTITY", identity)
    _complete(directory, files, identity, random, now)
    return cluster_id


def complete_recovery(files: Files, path: Path, random: Random, now: float) -> None:
    """Finish an interrupted forced recovery. Call this before a member starts.

    Raises:
        StorageError: the log cannot be read or written.
    """
    try:
        identity = DataDir.identity(path, files)
    except StorageError as error:
        if is_held(error):  # It may be released before the directory is opened, with the recovery unfinished.
            raise
        return  # opening the directory reports the error
    if identity is not None and identity.recovering:
        with locked(files, path) as directory:
            _complete(directory, files, identity, random, now)


def _complete(directory: DataDir, files: Files, identity: Identity, random: Random, now: float) -> None:
    """Store the new cluster's history ID, and append its single-member configuration to the log.

    This function is idempotent, so it can be rerun after a crash.
    """
    path = directory.path
    cluster_id, member_id = identity.ids
    old = read_history(files, path, member_id, None) or History(0)
    if old.cluster_id != cluster_id:
        never_ran = old.origin == Origin.RECOVERY and not old.landmarks
        parent = old.parent if never_ran else (old.cluster_id, old.id)
        new = History(cluster_id, cluster_id, Origin.RECOVERY, int(now), old.incarnations, parent)
        write_source(files, path, cluster_id, parent[1])
        write_history(files, path, member_id, new)
    for name in files.list_dir(path):
        if name in (LOST, PEERS, LANDMARKS, RECORD):
            files.remove(path / name)
    stored = _read(path, files, repair=True)
    writer = LogWriter(files, directory.wal_dir, SEGMENT_BYTES_MIN, stored.log, stored.tail, random)
    try:
        alone = without_others(stored.configuration, member_id)
        member = _moved(alone.members[0], identity.new_urls)
        configuration = replace(alone, members=(member,), history=cluster_id)
        if configuration != stored.configuration:
            index = stored.last.index + 1
            term = max(stored.last.term, stored.log.state.hard_state.term) + 1
            data = encode_configuration(configuration)
            entry = Entry(index, term, CONFIGURATION, data, stored.time)
            writer.append(HardState(term, member_id, index), (entry,), stored.reset)
    finally:
        writer.close(clean=True)
    directory.write(
        "IDENTITY", identity.changed(recovering=False, new_urls=(), format_version=FORMAT_VERSION)
    )


class ForcedFileContent(msgspec.Struct, frozen=True):
    """The content of the file FORCED. Only the file's existence matters."""


def mark_as_restored(
    files: Files, path: Path, cluster_id: int, member_id: int, random: Random, now: float
) -> None:
    """Give a restored data directory a new history, and make its next start ignore `--force-new-cluster`.

    Raises OSError.
    """
    incarnations = ((member_id, random.getrandbits(64) or 1),)
    write_history(files, path, member_id, History(cluster_id, 0, Origin.RESTORE, int(now), incarnations))
    write_file(files, path, FORCED, ForcedFileContent())


def remember_flag(files: Files, directory: DataDir, given: bool) -> None:
    """Record on disk whether the member was started with `--force-new-cluster`. Raises `StorageError`."""
    try:
        if given != (FORCED in files.list_dir(directory.path)):
            directory.write(FORCED, ForcedFileContent()) if given else files.remove(directory.path / FORCED)
    except OSError as error:
        raise unusable(directory.path, error, f"cannot write {FORCED}") from error


class _StoredLog(NamedTuple):
    """The log in a data directory, made consistent with the newest snapshot."""

    log: Log
    tail: LogTail | None
    reset: CompactedPrefix | None
    """The snapshot's last entry, if the log lacks that entry and must therefore be reset."""
    last: CompactedPrefix
    time: Milliseconds
    """Time on the cluster's clock at the last entry."""
    configuration: Configuration

    def term_at(self, index: int) -> int | None:
        """Return the term of an entry, or None if the entry was not loaded."""
        entries = self.log.recovered.entries
        position = index - entries[0].index if entries and self.reset is None else -1
        if 0 <= position < len(entries):
            return entries[position].term
        return self.last.term if index == self.last.index else None

    @property
    def committed(self) -> Landmark:
        """The last entry that is known to be committed."""
        index = self.last.index if self.reset else self.log.state.hard_state.commit_index
        return Landmark(index, self.term_at(index) or 0)


def _read(path: Path, files: Files, *, repair: bool) -> _StoredLog:
    snapshot = DiskSnapshots(path / "snapshots", files=files).newest() or NO_SNAPSHOT
    log, tail = read_log(files, path / "wal", snapshot_index=snapshot.index, repair=repair)
    if tail is not None and not repair:
        tail.file.close()
    recovered = log.recovered
    history = ConfigurationHistory(snapshot)
    if not recovered.includes(snapshot):
        last = CompactedPrefix(snapshot.index, snapshot.term)
        return _StoredLog(log, tail, last, last, snapshot.time, history.current)
    before = () if recovered.left_out is None else recovered.left_out.configurations
    history.appended(entry for entry in (*before, *recovered.entries) if entry.index > history.index)
    time = recovered.entries[-1].time if recovered.entries else snapshot.time
    return _StoredLog(log, tail, None, log.state.last, time, history.current)


def read_position(files: Files, path: Path) -> LogPosition | None:
    """Return the term, vote and log position stored in a directory; None if unreadable. Read-only."""
    try:
        stored = _read(path, files, repair=False)
    except StorageError, OSError:
        return None
    state = stored.log.state.hard_state
    term = max(state.term, stored.last.term)
    return LogPosition(
        term, term == state.term and state.voted_for != NOBODY, stored.last.index, stored.term_at
    )


def _identity(files: Files, path: Path) -> Identity:
    identity = DataDir.identity(path, files)
    if identity is None:
        raise DataDirError(f"{path}: this is not a member's data directory")
    return identity


def examine(files: Files, path: Path) -> RecoveredMember:
    """Describe the member that owns a data directory, and how recent its data is.

    Raises the same exceptions as `recover`, and also `OSError`.
    """
    identity, stored = _identity(files, path), _read(path, files, repair=False)
    configuration = stored.configuration
    if not configuration.voters:
        raise UsageError(f"{path}: this member has no data yet, because it has never reached its cluster")
    cluster_id, member_id = identity.ids
    suspicion = stored_suspicion(path, files)
    given_up = "" if suspicion is None else suspicion.reason
    history = None
    try:
        history = read_history(files, path, member_id, cluster_id)
        if history and history.landmarks and history.landmarks[-1].index > stored.last.index:
            given_up = f"the log lacks entries up to index {history.landmarks[-1].index}"
    except DataLost as damaged:
        given_up = str(damaged)
    return RecoveredMember(
        member=configuration.member(member_id) or Member(member_id, ""),
        others=tuple(member for member in configuration.members if member.id != member_id),
        cluster_id=cluster_id,
        term=stored.last.term,
        index=stored.last.index,
        given_up=given_up,
        history=None if history is None else describe(replace(history, landmarks=(stored.committed,))),
    )


def check_owner(path: Path) -> None:
    """Fail if the current OS user would create files that the data directory's owner cannot open."""
    if sys.platform == "win32":
        return  # Python reports no owner there, so only the manual warns of this.
    identity = path / "IDENTITY"
    try:
        uid = identity.stat().st_uid
    except OSError:
        return  # opening the directory reports the error
    if uid != os.geteuid():
        try:
            owner = identity.owner()
        except KeyError:
            owner = f"#{uid}"
        raise UsageError(
            f"{path}: belongs to the user {owner}: run this as that user, with `sudo -u {owner} …`"
        )


def _check_unreachable(others: Iterable[Member]) -> None:
    """Raise `UsageError` if another member is reachable: the majority may still have its data."""
    places = [(member, url) for member in others for url in member.peer_urls]
    with ThreadPoolExecutor(len(places) or 1) as pool:
        answers = list(pool.map(lambda place: _is_reachable(place[1]), places))
    found = [
        f"{member.label} at {url}" for (member, url), there in zip(places, answers, strict=True) if there
    ]
    if found:
        raise UsageError(
            f"{', '.join(found)} is still reachable, so the majority may not be lost. If it is lost, stop "
            "these members first. But if one of them was recovered already, do not recover a second one: add "
            "this member to its cluster. For a copy, use `oarlock member recover --force` or "
            "`oarlock.recover(…, force=True)`: that makes a second cluster, without the writes that only the "
            "others have"
        )


def _is_reachable(peer_url: str) -> bool:
    """Return whether a process accepts connections at this address."""
    try:
        parts = urlsplit(peer_url)
        socket.create_connection((parts.hostname, parts.port), _CONNECT_SECONDS).close()
    except OSError, ValueError:
        return False
    return True
