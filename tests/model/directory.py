"""Runs what the product's `Node` and `MemberInstance` decide about a data directory.

The directory is built in a file system in memory, with the small files that these decisions read. The log,
the clock and the network are stand-ins.
"""

import asyncio
import enum
import os
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable
from contextlib import asynccontextmanager, closing, nullcontext, suppress
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from typing import Any, NamedTuple
from unittest.mock import patch

from oarlock import raft
from oarlock.errors import DataLost, StorageError, UsageError
from oarlock.node import force_flag, force_new_cluster, node, quarantine, replace_request
from oarlock.node.force_new_cluster import FORCED, locked
from oarlock.node.history import HISTORY, LANDMARKS, HistoryFile, read_history, write_history
from oarlock.node.instance import MemberIds, MemberInstance
from oarlock.node.ports import Bootstrap, Environment, NodeSettings
from oarlock.node.restore import UNFINISHED, create_directory
from oarlock.node.rules import LogExtent, LogPosition, LossCause
from oarlock.node.suspect_data import (
    LOST,
    PEERS,
    SuspectData,
    SuspectDataError,
    store_suspicion,
    stored_suspicion,
)
from oarlock.raft.membership import encode_configuration
from oarlock.raft.types import CONFIGURATION, CompactedPrefix
from oarlock.storage import DataDir
from oarlock.storage.datadir import FORMAT_VERSION, Identity, PeersFileContent, write_file
from oarlock.storage.files import DirectoryReplaced
from oarlock.storage.memory_files import MemoryFiles
from oarlock.storage.recovery import Log
from oarlock.storage.space import SEGMENT_BYTES_MIN
from oarlock.storage.writer import LogWriter
from oarlock.wire.handshake import History, JoinResponse
from tests.model.handshake import configuration_of, place_at, running, urls_at
from tests.model.world import Config, Lost, cluster_id_of

_PATH = Path(os.devnull) / "data"
"""The product looks for `kv/` on the real file system, where this path cannot exist."""
_ATTEMPTS = 3
_LOOP_ITERATIONS = 10


def _run(coroutine: Coroutine[Any, Any, Any]) -> Any:
    with closing(coroutine):
        try:
            coroutine.send(None)
        except StopIteration as end:
            return end.value
    raise AssertionError("the product waits for something that the model lacks")


def _files(history: History | None, member: int = 1) -> MemoryFiles:
    files = MemoryFiles()
    files.make_dir(_PATH / "wal")
    files.make_dir(_PATH / "snapshots")
    if history is not None:
        identity = Identity(FORMAT_VERSION, f"{history.cluster_id:x}", f"{member:x}")
        write_file(files, _PATH, "IDENTITY", identity.changed())
        write_history(files, _PATH, member, history)
        if history.landmarks:
            write_file(files, _PATH, LANDMARKS, HistoryFile.of(member, history))
    return files


def _write_log(files: MemoryFiles, config: Config) -> None:
    writer = LogWriter(files, _PATH / "wal", SEGMENT_BYTES_MIN, Log(), None, Random(0))
    entry = raft.Entry(1, 1, CONFIGURATION, encode_configuration(configuration_of(config)))
    writer.append(raft.HardState(1), (entry,), None)
    writer.close(clean=True)


def _leave_file(files: MemoryFiles, directory: Path, name: str) -> None:
    if name:
        files.make_dir((directory / name).parent)
        files.create(directory / name)


def _bootstrap(founders: frozenset[int], place: int) -> Bootstrap | None:
    if place + 1 not in founders:
        return None
    flags = configuration_of(Config(founders))
    return Bootstrap(cluster_id_of(founders), place + 1, flags, lambda sole: cluster_id_of({sole}))


def _suspicion(lost: Lost) -> SuspectData:
    earlier = lost.earlier and _suspicion(lost.earlier)
    return SuspectData("lost", lost.peer_urls, lost.cause, lost.mark, lost.applied, earlier=earlier)


def _lost(found: SuspectData | None) -> Lost | None:
    return found and Lost(found.cause, found.mark, found.applied_index, _lost(found.earlier), found.peer_urls)


class _Node(node.Node):
    """A node whose threads finish at once, and whose round of requests ends at its first wait."""

    round_seconds: float | None = 0

    def __init__(
        self,
        files: MemoryFiles,
        position: LogPosition | None = None,
        auto_replace: bool = True,
        can_reopen: bool = True,
        bootstrap: Bootstrap | None = None,
        join: tuple[str, ...] = urls_at(1),
        place: int = 0,
    ) -> None:
        async def in_thread(function: Callable[..., object], *arguments: object) -> LogPosition | None:
            assert function is force_new_cluster.read_position
            return position

        settings = NodeSettings(
            name="",
            peer_urls=urls_at(place),
            data_dir=_PATH,
            bootstrap=bootstrap,
            join=join,
            config=None,
            own=None,
            auto_replace=auto_replace,
        )
        environment = Environment(
            make_transport=None,
            files=files,
            host=lambda: SimpleNamespace(in_thread=in_thread),
            random=Random(0),
            date=lambda: 0,
        )
        application = SimpleNamespace(can_reopen=can_reopen, on_state=lambda state: None)
        super().__init__(settings, application, environment)

    @asynccontextmanager
    async def _waiting_for(self, seconds: float | None) -> AsyncIterator[None]:
        self.round_seconds = seconds
        with suppress(TimeoutError):
            yield

    async def _quarantine(self, path: Path, suspicion: SuspectData) -> None:
        quarantine.move_to_quarantine(self._files, path, suspicion, 0)

    def stored(self) -> Lost | None:
        return _lost(stored_suspicion(_PATH, self._files))


# ── `Node` ─────────────────────────────────────────────────────────────────────────────────────────


class Examined(NamedTuple):
    cause: LossCause | None
    """Why the member does not open its data."""
    lost: Lost | None
    has_identity: bool


def examine(has_identity: bool, lost: Lost | None, moving: bool, position: LogPosition | None) -> Examined:
    """Return what a member that has had peers finds before it opens its directory.

    Args:
        moving: whether it was killed while it moved its data into quarantine.
    """
    files = _files(History(1) if has_identity else None)
    write_file(files, _PATH, PEERS, PeersFileContent(urls_at(1)))
    if moving:

        def kill(operation: str, path: Path) -> None:
            if (operation, path) == ("rename", _PATH / "IDENTITY"):
                raise InterruptedError

        with suppress(StorageError):
            quarantine.move_to_quarantine(files.for_process(kill), _PATH, _suspicion(lost), 0)
    elif lost and lost.content:
        files.create(_PATH / LOST).pwrite(lost.content, 0)
    elif lost:
        store_suspicion(files, _PATH, _suspicion(lost))
    member = _Node(files, position)
    with running():
        found = _run(member._examine(_PATH))
    return Examined(found and found.cause, member.stored(), "IDENTITY" in files.list_dir(_PATH))


def identify(stored: MemberIds | None, founders: frozenset[int], place: int) -> MemberIds | None:
    """Return the IDs with which a member opens its directory; None if it asks to join."""
    files = _files(stored and History(stored.cluster_id), stored and stored.member_id)
    member = _Node(files, bootstrap=_bootstrap(founders, place))

    def stop(*arguments: object) -> None:
        raise InterruptedError

    member._join = stop
    with patch.object(node, "MemberInstance", stop), suppress(InterruptedError):
        _run(member._open(None))
    return member.identity if member.identity.member_id else None


def fail(lost: Lost, can_reopen: bool, killed: bool) -> tuple[Lost | None, bool]:
    """Return what a member stores when its data becomes suspect, and whether its process ends.

    Args:
        killed: whether the process ends before it has closed the member.
    """
    member, error = _Node(_files(None), can_reopen=can_reopen), SuspectDataError(_suspicion(lost))
    member.instance = SimpleNamespace(machine=SimpleNamespace(applied_index=lost.applied))
    with running(), suppress(DataLost):
        if killed:
            member._remember_failure(SimpleNamespace(cancelled=lambda: False, result=lambda: error))
        else:
            _run(member._handle(error))
            return member.stored(), False
    return member.stored(), True


def addresses_to_ask(
    founders: frozenset[int], place: int, stored: tuple[str, ...], told: tuple[str, ...]
) -> tuple[str, ...]:
    """Return where a suspect member sends its requests, given the addresses in PEERS and in LOST."""
    files, bootstrap = _files(None), _bootstrap(founders, place)
    write_file(files, _PATH, PEERS, PeersFileContent(stored))
    join = () if bootstrap else urls_at(min(founders) - 1)
    settings = SimpleNamespace(bootstrap=bootstrap, join=join, peer_urls=urls_at(place))
    return node.Node._others(SimpleNamespace(_settings=settings, _files=files), _PATH, SuspectData("", told))


class Round(NamedTuple):
    """A round of join requests that nobody accepts."""

    asks: bool
    proposes_id: bool
    says_lost: bool
    names_history: bool
    keeps_record: bool
    """Whether the file LOST outlasts the round."""


def ask_in_vain(cause: LossCause | None, auto_replace: bool, full: bool) -> Round:
    """Return what a suspect member requests, or one with `--join` and no directory if `cause` is None."""
    files, request = _files(History(1)), {}
    write_file(files, _PATH / "wal", "log", History(1))
    store_suspicion(files, _PATH, suspicion := SuspectData("", cause=cause or LossCause.EMPTY))
    files.space = lambda path: SimpleNamespace(free=0 if full else 1 << 30)

    async def ask_to_join(*arguments: object, **fields: object) -> JoinResponse:
        request.update(fields)
        raise TimeoutError

    member = _Node(files, auto_replace=auto_replace)
    with running(), patch.object(node, "ask_to_join", ask_to_join):
        if cause:
            _run(member._seek_replacement(_PATH, suspicion, 0))
        else:
            with suppress(TimeoutError):
                _run(member._request_join(urls_at(1), "", lost=False))
    fields = (bool(request.get(name)) for name in ("successor", "lost", "history"))
    return Round(bool(request), *fields, member.stored() is not None)


class Wait(enum.Enum):
    """How a member's requests end if nobody accepts them."""

    EXITS = enum.auto()
    EXAMINES = enum.auto()
    """It looks at its data again."""
    LASTS = enum.auto()


def wait(cause: LossCause | None, stored: bool, knows_peers: bool, reply: type[Exception]) -> Wait:
    """Return what a suspect member does after minutes of failed requests, or a new one if `cause` is None.

    Args:
        stored: whether the suspicion comes from the file LOST.
        reply: what each request raises.
    """
    member = _Node(_files(History(1)), join=urls_at(1) if knows_peers else ())
    suspicion = SuspectData("", cause=cause or LossCause.EMPTY)
    found = [suspicion] if stored else []

    async def examine(path: Path) -> SuspectData:
        if found:
            return found.pop()
        raise InterruptedError

    async def ask_to_join(*arguments: object, **fields: object) -> JoinResponse:
        loop.now += 60
        raise reply("")

    member._examine = examine
    with running() as loop, patch.object(node, "ask_to_join", ask_to_join):
        loop.sleeps = _ATTEMPTS
        try:
            with suppress(InterruptedError, TimeoutError):
                if cause:
                    _run(member._open_eventually(None if stored else SuspectDataError(suspicion)))
                else:
                    _run(member._request_join(urls_at(1), "", lost=False))
        except DataLost, UsageError:
            return Wait.EXITS
    return Wait.EXAMINES if cause and member.round_seconds is not None else Wait.LASTS


class Lookup(NamedTuple):
    """How a member with an ID but no log finds its peers."""

    proposed: int
    """The ID in its join request; 0 if it sends none."""
    dialed: tuple[raft.Member, ...]
    ends: bool
    """Whether its start ends."""


def find_others(founders: frozenset[int], place: int, own: int, answer: Config | None) -> Lookup:
    """Return what a member does that starts without a log.

    Args:
        answer: the members in the response to its request. If it gets none, a leader sends it a log.
    """
    member, proposed, dialed = (
        _Node(_files(None), bootstrap=_bootstrap(founders, place), place=place),
        [0],
        [],
    )

    async def ask_to_join(*arguments: object, successor: int, **fields: object) -> JoinResponse:
        proposed.append(successor)
        if answer is None:
            await asyncio.Event().wait()
        return JoinResponse(1, successor, configuration_of(answer).members, History(1))

    async def until(condition: Callable[[], bool]) -> None:
        if answer is not None:
            await asyncio.Event().wait()

    instance = SimpleNamespace(
        runtime=SimpleNamespace(
            node_id=own,
            configuration=raft.Configuration(),
            until=until,
            pause_applying=lambda: lambda: None,
            failed=SimpleNamespace(done=lambda: False),
        ),
        transport=SimpleNamespace(set_members=lambda group, members: dialed.extend(members)),
    )

    async def start() -> bool:
        task = asyncio.create_task(member._find_others(instance))
        for _ in range(_LOOP_ITERATIONS):
            await asyncio.sleep(0)
        return task.done() and task.result() is None

    runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)  # that leaves the thread's loop alone
    with patch.object(node, "ask_to_join", ask_to_join), runner:
        ends = runner.run(start())
    return Lookup(proposed[-1], tuple(dialed), ends)


def set_aside(
    history: History, log_id: int, last: CompactedPrefix | None, applied: int, foreign: str
) -> quarantine.QuarantineRecord | None:
    """Move a directory's data into quarantine, and return the record; None if nothing is kept."""
    files = _files(history)
    _leave_file(files, _PATH, foreign)
    write_file(files, _PATH / "wal", HISTORY, HistoryFile.of(1, History(1, log_id)))
    with patch.object(quarantine, "find_end", lambda files, path: last and (last, 0)):
        target = quarantine.move_to_quarantine(files, _PATH, SuspectData("", applied_index=applied), 0)
    return target and quarantine.quarantines(files, _PATH)[target]


# ── operators ──────────────────────────────────────────────────────────────────────────────────────


def order(lost: Lost | None, cancel: bool) -> Lost | None:
    """Return the file LOST after `oarlock member replace`."""
    files = _files(None)
    if lost:
        store_suspicion(files, _PATH, _suspicion(lost))
    with patch.multiple(replace_request, RealFiles=lambda: files, _locked=lambda files, path: nullcontext()):
        (replace_request.cancel_replacement if cancel else replace_request.request_replacement)(_PATH)
    return _lost(stored_suspicion(_PATH, files))


def restore(cluster_id: int, member: int, incarnation: int, now: int) -> tuple[History, bool]:
    """Return the history of a restored directory, and whether it has the file FORCED."""
    files, random = _files(None), SimpleNamespace(getrandbits=lambda bits: incarnation)
    force_new_cluster.mark_as_restored(files, _PATH, cluster_id, member, random, now)
    return read_history(files, _PATH, member, cluster_id), FORCED in files.list_dir(_PATH)


def restore_into(contents: frozenset[str], staged: bool) -> tuple[bool, bool]:
    """Return whether a restore succeeds in a directory with these files, and whether it keeps them.

    A restore does not use `Files`, so this needs a real directory.

    Args:
        staged: whether an earlier restore was killed there.
    """

    def fill(path: Path, names: Iterable[str], content: str) -> None:
        for name in names:
            (path / name).parent.mkdir(parents=True, exist_ok=True)
            (path / name).write_text(content)

    names = ("wal/new", "snapshots/new", "kv/new", "LAST_USE", HISTORY, FORCED, "IDENTITY")
    with TemporaryDirectory() as temporary:
        target, restored = Path(temporary), False
        fill(target, (*contents, *(f"{UNFINISHED}/IDENTITY",) * staged), "old")
        with suppress(UsageError, StorageError):
            create_directory(target, lambda path: fill(path, names, "new"), "")
            restored = True
        found = {
            str(each.relative_to(target)): each.read_text() for each in target.rglob("*") if each.is_file()
        }
    return restored, found == dict.fromkeys(contents, "old")


def remember_flag(forced: bool, given: bool) -> bool:
    """Return whether a directory has the file FORCED after it was opened."""
    files = _files(None)
    if forced:
        files.create(_PATH / FORCED)
    with locked(files, _PATH, create=True) as opened:
        force_new_cluster.remember_flag(files, opened, given)
    return FORCED in files.list_dir(_PATH)


def obeys_force_flag(
    member: int, config: Config, forced: bool, lost: Lost | None, running_at: frozenset[int]
) -> bool:
    """Return whether `--force-new-cluster` begins a recovery, while members run at these places."""
    files, called = _files(History(1), member), []
    _write_log(files, config)
    if forced:
        files.create(_PATH / FORCED)
    if lost:
        store_suspicion(files, _PATH, _suspicion(lost))

    async def in_thread(function: Callable[..., object], *arguments: object) -> object:
        called.append(function)
        return function(*arguments) if function is force_new_cluster.examine else 0

    async def probe(recovered: force_new_cluster.RecoveredMember, environment: Environment) -> str:
        return " ".join(
            url for each in recovered.others for url in each.peer_urls if place_at(url) in running_at
        )

    environment = Environment(
        make_transport=None, files=files, host=lambda: SimpleNamespace(in_thread=in_thread)
    )
    with running(), patch.multiple(force_flag, _probe=probe, to_completion=lambda work: work):
        _run(force_flag.apply_force_flag(_PATH, environment))
    return force_new_cluster.begin_new_cluster in called


def begins_recovery(member: int, config: Config, force: bool, running_at: frozenset[int]) -> bool:
    """Return whether `oarlock member recover` begins a recovery, while members run at these places."""
    files, begun = _files(History(1), member), []
    _write_log(files, config)
    surroundings = patch.multiple(
        force_new_cluster,
        RealFiles=lambda: files,
        _is_reachable=lambda url: place_at(url) in running_at,
        begin_new_cluster=lambda *arguments: begun.append(arguments),
    )
    with surroundings, suppress(UsageError):
        force_new_cluster.recover(_PATH, force=force)
    return bool(begun)


def recover(
    history: History, member: int, config: Config, urls: tuple[str, ...], drawn: int, now: int, mishap: str
) -> tuple[History, raft.Configuration]:
    """Return the history and the configuration with which a member starts after a forced recovery.

    Args:
        mishap: "killed" as soon as it has replaced the file IDENTITY, "repeated" before the start, or "".
    """
    files = _files(history, member)
    _write_log(files, config)

    def kill(operation: str, path: Path) -> None:
        if mishap == "killed" and DataDir.identity(_PATH, files).recovering:
            raise InterruptedError

    dying = files.for_process(kill)
    for cluster_id in (500 + drawn, drawn) if mishap == "repeated" else (drawn,):
        random = SimpleNamespace(getrandbits=lambda bits, number=cluster_id: number)
        with suppress(StorageError), locked(dying, _PATH) as opened:
            force_new_cluster.begin_new_cluster(dying, opened, random, now, urls)
    with running():
        _run(_Node(files)._examine(_PATH))
    cluster_id = DataDir.identity(_PATH, files).ids[0]
    stored = read_history(files, _PATH, member, cluster_id) or History(cluster_id)
    return stored, force_new_cluster._read(_PATH, files, repair=False).configuration


# ── `MemberInstance` ───────────────────────────────────────────────────────────────────────────────


def initial_configuration(
    founders: frozenset[int], place: int, cluster_id: int, member: int, history: History | None
) -> raft.Configuration | None:
    """Return the configuration that a member with these initial members in its flags gives an empty log."""
    bootstrap = _bootstrap(founders, place)
    instance = SimpleNamespace(
        _settings=SimpleNamespace(bootstrap=bootstrap), _identity=MemberIds(cluster_id, member)
    )
    return MemberInstance._initial_configuration(instance, history)


def new_history(
    cluster_id: int, member: int, answer: JoinResponse | None, incarnation: int = 0, now: int = 0
) -> History:
    """Return the history of a new directory: that of a member that has joined, or else a bootstrap's."""
    instance = SimpleNamespace(
        _identity=MemberIds(cluster_id, member), _environment=SimpleNamespace(date=lambda: now)
    )
    return MemberInstance._new_history(instance, answer, SimpleNamespace(unconfirmed=incarnation), not answer)


def store_peers(config: Config, member: int, stored: tuple[str, ...]) -> tuple[str, ...]:
    """Return the addresses in the file PEERS of a member that runs with this configuration."""
    written, configuration = {PEERS: PeersFileContent(stored)}, configuration_of(config)
    runtime = SimpleNamespace(
        node_id=member,
        configuration=configuration,
        committed_configuration=configuration,
        configuration_observers=[],
    )
    instance = SimpleNamespace(
        runtime=runtime,
        _settings=SimpleNamespace(peers=()),
        _background=SimpleNamespace(write=written.__setitem__),
    )
    MemberInstance._store_peers(instance, written[PEERS], ())
    return written[PEERS].peer_urls


def stops_for_mount() -> bool:
    """Return whether a running member stops when a volume is mounted over its directory."""
    errors: list[StorageError] = []

    async def in_thread(function: None, path: Path) -> None:
        raise DirectoryReplaced(path)

    instance = SimpleNamespace(
        runtime=SimpleNamespace(leave=errors.append),
        _environment=SimpleNamespace(host=lambda: SimpleNamespace(in_thread=in_thread)),
    )
    with running() as loop, suppress(TimeoutError):
        loop.sleeps = 1
        _run(MemberInstance._watch_mount(instance, SimpleNamespace(check_in_place=None), _PATH))
    return bool(errors)


def check_volumes(history_id: int, log_id: int) -> None:
    """Raise `DataLost` if a member does not open a directory whose volumes have these history IDs."""
    files = _files(History(1, history_id))
    write_file(files, _PATH / "wal", HISTORY, HistoryFile.of(1, History(1, log_id)))
    instance = SimpleNamespace(_files=files, _identity=MemberIds(1, 1))
    MemberInstance._stored_history(instance, SimpleNamespace(path=_PATH))


def deletes(foreign: str) -> bool:
    """Return whether a redundant quarantine is deleted, given the name of an operator's file in it, or ""."""
    files = _files(History(1))
    _leave_file(files, _PATH, foreign)
    files.create(_PATH / quarantine.RECORD)
    with suppress(StorageError):
        quarantine.delete(files, _PATH)
    return quarantine.RECORD not in files.list_dir(_PATH)


def sweeps(cause: LossCause, extent: LogExtent | None, history: History, leader: int, backlog: int) -> bool:
    """Return whether a member tries to delete a quarantine.

    Args:
        leader: the leader that it knows, or 0.
        backlog: how many committed entries it has yet to apply.
    """
    found = {_PATH: quarantine.QuarantineRecord(cause, "", 0, 0, extent)}
    called = []

    async def in_thread(function: Callable[..., object], *arguments: object) -> object:
        called.append(function)
        return dict(found)

    instance = SimpleNamespace(
        runtime=SimpleNamespace(leader_id=leader, applied_index=0, commit_index=backlog),
        history=SimpleNamespace(update=lambda: None, current=lambda: history),
        _environment=SimpleNamespace(host=lambda: SimpleNamespace(in_thread=in_thread)),
        _files=None,
        _quarantines=dict(found),
    )
    with running() as loop, suppress(TimeoutError):
        loop.sleeps = 1
        _run(MemberInstance._sweep(instance, _PATH))
    return quarantine.delete in called
