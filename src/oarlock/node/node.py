"""`Node`: drives one member through its life cycle.

If a member's data is lost, stale or corrupt, the node closes the member and requests a new ID from the
cluster. Between requests for a new ID, the member re-examines its data, because an operator may have mounted
the correct volume in the meantime. The old data is moved into quarantine only after the cluster has accepted
the member's new ID. A member without a disk loses its data at every restart, and takes the same steps.
"""

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from oarlock.errors import LOST_DATA, DataDirError, DataLost, Stopped, StorageError, UsageError, invariant
from oarlock.host.advice import wording
from oarlock.host.files import is_held, once_released
from oarlock.node import discovery, force_new_cluster, quarantine, rules
from oarlock.node.background_files import to_completion
from oarlock.node.backup_lobby import BackupLobby
from oarlock.node.bootstrap import BOOTSTRAP_INDEX
from oarlock.node.force_flag import apply_force_flag
from oarlock.node.force_new_cluster import locked
from oarlock.node.history import describe, read_history
from oarlock.node.instance import MemberIds, MemberInstance
from oarlock.node.lobby import Lobby
from oarlock.node.locator import Locator
from oarlock.node.parting import pass_vote_on
from oarlock.node.ports import (
    GROUP,
    Application,
    Bootstrap,
    Environment,
    HaltRequired,
    NodeSettings,
    ReopenRequired,
)
from oarlock.node.replacement import retry_join
from oarlock.node.rules import Action, Facts, LossCause, State
from oarlock.node.self_adding import newcomer_id
from oarlock.node.survey import resolve
from oarlock.node.suspect_data import (
    PEERS,
    SuspectData,
    SuspectDataError,
    clear_suspicion,
    forget_peers,
    remembered_peers,
    store_suspicion,
    stored_suspicion,
)
from oarlock.node.waiting import WARN_SECONDS, WaitingLog
from oarlock.raft import Configuration, Member, NodeId
from oarlock.runtime.cluster_events import EventHistory
from oarlock.runtime.runtime import Runtime
from oarlock.runtime.startup import Step
from oarlock.runtime.status import QuarantineStatus, Status, status_without_core
from oarlock.storage import DataDir, Incarnations
from oarlock.storage.datadir import Identity
from oarlock.transport.handshake import TOO_OLD
from oarlock.transport.joining import IdRemoved, ask_to_join
from oarlock.wire.handshake import History, JoinResponse

_log = logging.getLogger("oarlock.node")

ROUND_SECONDS = 3.0
"""How long a member keeps requesting a new ID before it checks again whether its data is usable. Doubles with
each round."""
ROUND_SECONDS_MAX = 30.0
_OBSTACLE_SECONDS = 1.0
_LOOK_SECONDS, _LOOK_SECONDS_MAX = 0.1, 1.0
"""The pause between two searches for a cluster. It grows while they have the same outcome."""
_JOIN_SECONDS = 10.0
"""How long a member asks those that it has found, before it searches again."""
_NO_CLUSTER = (
    "This member has found no cluster to join. A new one is bootstrapped only when every address in `join` "
    "has answered, because a silent one may have the data: start those members, or remove their addresses. "
    "A DNS name has to list all members, including those that are not ready. If it has another address for "
    "this member, give that one as peer_url"
)
_NO_RESTORE = (
    "This member bootstraps a cluster only if it can read the location of its backups. If there are any, all "
    "initial members have to answer, because a silent one may have newer data. To go on without one, use "
    "`oarlock replica restore`"
)
_NO_MAJORITY = (
    "This member has found its cluster, which adds it once a majority of the voters is running: start those "
    "that are down. If they have lost their data, recover the cluster from a member that has its data"
)
_LOGGED_MAX = 16
_NO_PEERS = (
    ", but this member knows no other one. Start it with {}, which loses the writes that only it has, "
    "or run `oarlock member replace --cancel`"
)
_RECOVERABLE = (*LOST_DATA, ReopenRequired, HaltRequired)
"""Errors that leave the disk in a known state, so that the process can continue."""


def _bootstrap_of(initial_voters: tuple[Member, ...]) -> Bootstrap:
    """Return the cluster that the first of these members bootstraps. It has that member's random ID."""
    configuration = Configuration(voters=tuple(each.id for each in initial_voters), members=initial_voters)
    return Bootstrap(initial_voters[0].id, initial_voters[0].id, configuration, is_agreed=True)


async def _first_of(*works: Coroutine[None, None, None]) -> None:
    """Run coroutines until one of them ends, and cancel the others."""
    tasks = [asyncio.create_task(work) for work in works]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    next(task for task in tasks if task in done).result()


class Node:
    """One member, from its first start to shutdown, across any changes of its ID.

    Call `start`, then `recover` whenever `runtime.failed` is done, and finally `close`.

    Args:
        application: the owner of this node. It opens the state machine, and learns of each change of `state`.

    Attributes:
        state: where the member is in its life cycle.
        runtime: runs the member. `runtime` is None until the member has loaded its log, and while the member
            is closed.
        instance: the member's components, as of the last time that it was opened.
    """

    def __init__(self, settings: NodeSettings, application: Application, environment: Environment) -> None:
        self.state = State.STARTING
        self.identity = MemberIds()
        self.runtime: Runtime | None = None
        self.instance: MemberInstance | None = None
        self._settings = settings
        self._application = application
        self._environment = environment
        self._files = environment.files
        self._quarantines: dict[Path, quarantine.QuarantineRecord] = {}
        self._new_id = 0
        """The new ID with which this member asks to rejoin the cluster. The ID stays the same across
        retries, unless the cluster has removed it."""
        self._waiting = ""
        self._logged: deque[str] = deque(maxlen=_LOGGED_MAX)
        """The lines that were logged since this member last participated."""
        self._deadline: asyncio.Timeout | None = None
        self._stopping = self._has_parted = False
        self._has_services = False
        """Whether the application has started its services on the latest instance."""

    @property
    def peer_urls(self) -> tuple[str, ...]:
        """The URLs at which this member expects the others to reach it."""
        return self._settings.peer_urls

    # ---- Start, recovery and shutdown

    async def start(self) -> Runtime:
        """Open the member.

        If the member's data is unusable, wait until the data becomes usable or the member gets a new ID.

        Raises:
            UsageError: an address cannot be listened on, or the cluster to join does not know this member.
            StorageError: the data directory cannot be used. Lost or damaged data raises this error only if no
                other member is known; otherwise the member rejoins with a new ID.
            Stopped: `stop` was called.
        """
        if (path := self._settings.data_dir) is not None:
            self._quarantines = quarantine.quarantines(self._files, path)
            if self._settings.force_new_cluster:
                await apply_force_flag(path, self._environment)

        async def attempt() -> Runtime:
            self._enter(State.STARTING, self._waiting)
            return await self._open_eventually(None)

        # A start uses its files on the event loop, where it cannot wait for one that another program holds.
        # So it begins again instead. That is safe at any step, because a start also survives a crash there.
        return await once_released(attempt, lambda: self._application.can_reopen)

    async def recover(self, error: BaseException) -> Runtime | None:
        """Reopen the member after a failure. Raises like `start`.

        Returns:
            None if the process has to exit. If the process has to exit, nothing is closed, because the state
            of the disk is unknown.
        """
        error = await self._application.diagnose(error)
        if not isinstance(error, (*_RECOVERABLE, DataDirError)):
            return None
        await self._close(error)
        if not isinstance(error, _RECOVERABLE):
            raise error
        return await self._open_eventually(error)

    def stop(self) -> None:
        """Make `start` and `recover` raise `Stopped` instead of waiting for other members or an operator."""
        self._stopping = True
        if self._deadline is not None and not self._deadline.expired():
            self._deadline.reschedule(asyncio.get_running_loop().time())

    async def close(self) -> None:
        """Transfer leadership and the vote, then close everything. Idempotent. Raises `StorageError`."""
        runtime = self.runtime
        if self.instance is None:
            return
        if runtime is not None and not (runtime.failed.done() or runtime.removed.done() or self._has_parted):
            self._has_parted = True
            try:
                await self._part(runtime)
            except asyncio.CancelledError:  # The caller has lost its patience with a busy learner.
                await self.instance.parts.aclose()
                raise
        await self.instance.parts.aclose()

    async def _part(self, runtime: Runtime) -> None:
        runtime.departure.begin()
        if successor := await runtime.hand_over():
            _log.info("transferred leadership to %x", successor)
        locator = self.instance and self.instance.locator
        if locator and self._settings.bootstrap_expect and not runtime.departure.is_restart:
            await pass_vote_on(runtime, locator)
            await runtime.hand_over()  # Another member that stops may have made this one the leader.

    async def _close(self, error: BaseException) -> None:
        """Close the member after an error. The shutdown counts as clean if the disk state is known."""
        self.runtime = None
        self._enter(State.STARTING, self._waiting)
        if self.instance is not None and isinstance(error, _RECOVERABLE):
            await self.instance.parts.aclose()
        elif self.instance is not None:
            await self.instance.parts.__aexit__(type(error), error, error.__traceback__)

    async def _open_eventually(self, error: BaseException | None) -> Runtime:
        """Open the member, retrying until it succeeds.

        Args:
            error: why the member was closed, if it was open before.
        """
        seconds = ROUND_SECONDS
        while True:
            suspicion = None if error is None else await self._handle(error)
            join_response = error = None
            if self._stopping:
                raise Stopped("the member was stopped during startup")
            if (path := self._settings.data_dir) is not None:
                is_fresh = suspicion is not None
                suspicion = suspicion or await self._examine(path)
                if suspicion is not None:
                    # A brief outage of the peers must not revive a state that is known to be wrong.
                    limit = None if is_fresh and suspicion.cause is LossCause.DIVERGED else seconds
                    join_response = await self._seek_replacement(path, suspicion, limit)
                    if join_response is None:
                        seconds = min(2 * seconds, ROUND_SECONDS_MAX)
                        continue
            elif suspicion is not None:
                join_response = await self._seek_replacement_in_memory(suspicion)
            try:
                return await self._open(join_response)
            except (Exception, asyncio.CancelledError) as failure:
                error = (
                    await self._application.diagnose(failure) if isinstance(failure, Exception) else failure
                )
                await self._close(error)
                if not isinstance(error, _RECOVERABLE):
                    raise

    async def _handle(self, error: BaseException) -> SuspectData | None:
        """Convert an error into a record of why the member must not use its data.

        If the member cannot continue, halt it or raise an exception.
        """
        if isinstance(error, ReopenRequired):
            _log.error("%s", error)
            return None
        if isinstance(error, HaltRequired):
            _log.error("%s", error)
            self._enter(State.HALTED, str(error))
            path = self._settings.data_dir
            with nullcontext() if path is None else locked(self._files, path):
                async with self._waiting_for(None):
                    await asyncio.Event().wait()
        suspicion, path = self._suspicion_of(error), self._settings.data_dir
        facts = self._facts(suspicion, self._others(path, suspicion))
        if rules.start(facts).action is Action.REFUSE:
            raise error
        if path is not None and rules.is_stored(suspicion.cause, can_reopen=self._application.can_reopen):
            store_suspicion(self._files, path, suspicion)
        if rules.start(facts._replace(can_reopen=self._application.can_reopen)).action is Action.REFUSE:
            raise DataLost(
                f"{error}. Start this member again, with a new state machine: it then rejoins its "
                "cluster, and gets the data from the others"
            ) from error
        return suspicion

    def _facts(self, suspicion: SuspectData | None = None, others: tuple[str, ...] = ()) -> Facts:
        """Return the facts for `rules.start`, as far as the settings and a suspicion determine them."""
        settings = self._settings
        return Facts(
            suspicion=None if suspicion is None else suspicion.cause,
            knows_peers=bool(others),
            auto_replace=settings.auto_replace,
            has_disk=settings.data_dir is not None,
            initial_members=0 if settings.bootstrap is None else len(settings.bootstrap.configuration.voters),
            add_self=settings.add_self,
            may_found=bool(
                settings.bootstrap_expect or (settings.bootstrap and settings.join and settings.add_self)
            ),
            is_local=settings.is_local,
        )

    def _suspicion_of(self, error: BaseException) -> SuspectData:
        machine = None if self.instance is None else self.instance.machine
        found = error.suspicion if isinstance(error, SuspectDataError) else SuspectData(str(error))
        return replace(found, applied_index=0 if machine is None else machine.applied_index)

    def _enter(self, state: State, waiting: str = "") -> None:
        self._waiting = waiting
        if state is State.SERVING:
            self._logged.clear()
        if state is not self.state:
            invariant(state in rules.TRANSITIONS[self.state], f"no transition from {self.state} to {state}")
            self.state = state
            self._application.on_state(state)

    @asynccontextmanager
    async def _waiting_for(self, seconds: float | None) -> AsyncIterator[None]:
        """Run a block with an optional timeout, without raising `TimeoutError`.

        Raises `Stopped` if `stop` is called.
        """
        with suppress(TimeoutError):
            try:
                async with asyncio.timeout(0 if self._stopping else seconds) as self._deadline:
                    yield
            finally:
                self._deadline = None
        if self._stopping:
            raise Stopped("the member was stopped while waiting")

    def _log_once(self, level: int, text: str) -> None:
        """Log a message, unless an earlier attempt to open the member has already logged it."""
        if text not in self._logged:
            _log.log(level, "%s", text)
            self._logged.append(text)

    # ---- Suspicion and replacement

    async def _examine(self, path: Path) -> SuspectData | None:
        """Return the reason, recorded by an earlier run, why the member's data must not be opened."""
        files, environment = self._files, self._environment
        force_new_cluster.complete_recovery(files, path, environment.random, environment.date())
        suspicion = stored_suspicion(path, files)
        if suspicion is not None and suspicion.quarantine:
            with locked(files, path, create=True):  # the interrupted move may have moved everything
                await self._quarantine(path, suspicion)
            suspicion = None
        if suspicion is None:
            with suppress(OSError):  # opening the directory reports the error
                if {PEERS, "IDENTITY"}.intersection(files.list_dir(path)) == {PEERS}:
                    reason = f"{path}: this member was in a cluster, but has no data"
                    return SuspectData(reason, cause=LossCause.EMPTY)
            return None
        position = None
        if suspicion.cause is LossCause.STALE:
            position = await environment.host().in_thread(force_new_cluster.read_position, files, path)
        was_open = suspicion.applied_index > 0
        if rules.still_applies(suspicion.cause, suspicion.mark, position, was_open=was_open):
            return suspicion
        if position is not None:
            text = "%s now holds different data, so the data loss recorded earlier no longer applies: %s"
            _log.warning(text, path, suspicion.reason)
        clear_suspicion(files, path)
        return None

    def _others(self, path: Path | None, suspicion: SuspectData) -> tuple[str, ...]:
        """Return the peer URLs of all other known members."""
        settings = self._settings
        initial = () if settings.bootstrap is None else settings.bootstrap.configuration.members
        named = [url for member in initial for url in member.peer_urls]
        remembered = () if path is None else remembered_peers(path, self._files)
        known = (*named, *settings.join, *suspicion.peer_urls, *remembered)
        return tuple(url for url in dict.fromkeys(known) if url not in settings.peer_urls)

    async def _seek_replacement(
        self, path: Path, suspicion: SuspectData, seconds: float | None
    ) -> JoinResponse | None:
        """Request a new member ID from the cluster, and then move the old data into quarantine.

        Return None on timeout.
        """
        others = self._others(path, suspicion)
        action = rules.start(self._facts(suspicion, others)).action
        if action is Action.REFUSE:
            advice = _NO_PEERS.format(wording().join_setting) if suspicion.cause is LossCause.ORDERED else ""
            raise DataLost(suspicion.reason + advice)
        why = suspicion.reason + (" " if suspicion.reason.endswith("?") else ". ")
        kept = "" if suspicion.cause is LossCause.EMPTY else "keeps its data without using it, and "
        self._log_once(logging.ERROR, f"{why}This member {kept}needs a new ID from its cluster")
        self._enter(State.SUSPECT, suspicion.reason)
        join_response = None
        # The lock keeps `oarlock member recover` from using the data while the cluster may accept a new ID.
        with locked(self._files, path, create=True):
            wanted = rules.history_to_rejoin(suspicion.cause, self._stored_history(path))
            async with self._waiting_for(seconds):
                while obstacle := self._obstacle(path, suspicion, action):
                    self._waiting = why + obstacle
                    self._log_once(logging.WARNING, obstacle)
                    await asyncio.sleep(_OBSTACLE_SECONDS)
                join_response = await self._request_join(others, why, lost=True, history=wanted)
            if join_response is not None:
                await self._quarantine(path, suspicion)
                _log.warning(
                    "this member rejoins as %x, and will receive its data from the leader",
                    join_response.member_id,
                )
            elif not rules.is_stored(suspicion.cause):
                clear_suspicion(self._files, path)  # a process that had to exit has left it for one round
        self._enter(State.STARTING, "" if join_response else self._waiting)
        return join_response

    async def _seek_replacement_in_memory(self, suspicion: SuspectData) -> JoinResponse | None:
        """Request a new member ID for a member without a disk.

        Return None if the member is to try its bootstrap again, because all others may have restarted since.
        """
        why = "this member has no disk, and has lost its data and its votes in a restart. "
        self._log_once(logging.WARNING, f"{why}It needs a new ID from its cluster")
        self._enter(State.SUSPECT, why)
        join_response = None
        async with self._waiting_for(None if self._settings.bootstrap is None else ROUND_SECONDS):
            join_response = await self._request_join(self._others(None, suspicion), why, lost=True)
        self._enter(State.STARTING, "" if join_response else self._waiting)
        return join_response

    def _unfinished_bootstrap(self) -> Incarnations | None:
        """Return the incarnations of the previous attempt, if the member still waits to be confirmed."""
        record = None if self.instance is None else self.instance.incarnations
        return record if record and record.unconfirmed else None

    def _stored_history(self, path: Path) -> History | None:
        try:
            if (identity := DataDir.identity(path, self._files)) is not None:
                self.identity = MemberIds(*identity.ids)
                return read_history(self._files, path, self.identity.member_id, self.identity.cluster_id)
        except StorageError as error:
            if is_held(error):  # Such a file is not lost, and without it, this member would join any cluster.
                raise
        return None

    def _obstacle(self, path: Path, suspicion: SuspectData, action: Action) -> str:
        """Return why this member cannot request a new ID yet, or ""."""
        if action is Action.REJOIN:
            return quarantine.space_shortage(self._files, path)
        order = f"stop it, run `oarlock member replace --data-dir {path}`, and start it again"
        if suspicion.cause is LossCause.MIXED:
            return f"Mount the volumes that belong together. To replace this member instead, {order}"
        return f"Automatic replacement is off. To replace this member, {order}"

    async def _request_join(
        self,
        addresses: tuple[str, ...],
        why: str,
        *,
        lost: bool,
        history: History | None = None,
        own: int = 0,
    ) -> JoinResponse:
        """Send join requests until one is accepted: see `retry_join`.

        Args:
            why: the prefix of the status text that says what this member is waiting for.
            lost: whether this member knows that it needs a new ID.
            own: this member's existing ID, if it only needs its peers' addresses.
        """
        settings, environment = self._settings, self._environment
        self._log_once(logging.INFO, f"asking {', '.join(addresses)} to join their cluster")
        by_name = settings.bootstrap_expect > 0
        # Only its ID, its history or its recorded address shows that a member has been in this cluster.
        is_returning = own or (lost and (history is not None or not by_name))

        async def propose(new_id: NodeId) -> JoinResponse:
            return await ask_to_join(
                *(
                    await self._looked_up(addresses),
                    settings.peer_urls,
                    settings.name,
                    environment.ssl_client,
                ),
                successor=own or (new_id if lost or settings.auto_replace else 0),
                lost=lost,
                ask=environment.ask,
                history=history,
                newcomer=newcomer_id(new_id) if settings.add_self and not own else 0,
                # A member that has been in the cluster returns whatever its token, as after a restore.
                token=settings.token if settings.names_token and not is_returning else "",
                by_name=by_name,
                former=self.identity.member_id if by_name and lost else 0,
            )

        async def ask() -> JoinResponse:
            try:
                return await propose(self._draw_id())
            except IdRemoved:
                self._new_id = 0
                raise

        clock = asyncio.get_running_loop().time
        warn_at = clock() + WARN_SECONDS

        def on_wait(reason: str) -> None:
            self._waiting = f"{why}This member keeps retrying: {reason}"
            if clock() > warn_at:
                self._log_once(logging.WARNING, f"{reason}. This member keeps retrying")

        join_response = await retry_join(ask, on_wait, forever=lost)
        if join_response.history is None:
            raise UsageError(f"cannot join the cluster: {TOO_OLD}")
        self._new_id = 0
        return join_response

    async def _looked_up(self, addresses: tuple[str, ...]) -> list[str]:
        """Return the URLs to ask for an ID. A name alone might always lead to this member's own `Lobby`."""
        if not (self._settings.add_self and self._environment.surveys):
            return list(addresses)
        urls, unknown = await resolve(addresses, self._environment)
        if self._settings.bootstrap_expect:
            return [*urls, *unknown]
        # The names come first, because a certificate may not list the addresses.
        has_several = len(urls) + len(unknown) > len(addresses)
        return list(dict.fromkeys((*addresses, *urls))) if has_several else list(addresses)

    def _draw_id(self) -> NodeId:
        draw = self._environment.new_id or partial(self._environment.random.getrandbits, 64)
        self._new_id = self._new_id or draw() or 1
        return self._new_id

    async def _quarantine(self, path: Path, suspicion: SuspectData) -> None:
        in_thread, now = self._environment.host().in_thread, int(self._environment.date())
        target = await to_completion(
            in_thread(quarantine.move_to_quarantine, self._files, path, suspicion, now)
        )
        self._quarantines = quarantine.quarantines(self._files, path)
        if target is not None:
            _log.warning("this member's old data has been quarantined in %s", target)

    # ---- Opening

    async def _open(self, join_response: JoinResponse | None) -> Runtime:
        """Determine the member's identity, and open it.

        Args:
            join_response: the response that contains the member's new ID, if the member was just replaced.
        """
        settings = self._settings
        incarnations = self._unfinished_bootstrap()
        self.instance, self._has_services = None, False
        stored = None if settings.data_dir is None else DataDir.identity(settings.data_dir, self._files)
        facts = self._facts()._replace(has_identity=bool(join_response or stored))
        plan = rules.start(facts)
        if plan.action is Action.JOIN:
            has_lobby = settings.add_self and self._environment.surveys
            backups = self._environment.backups  # It names a backup if the cluster does not answer.
            watching = backups.watching if backups else nullcontext
            async with self._lobby().listening() if has_lobby else watching():
                join_response = await self._join()
        elif plan.action is Action.DISCOVER or (
            plan.action is Action.BOOTSTRAP and self._environment.backups
        ):
            if (found := await self._discover()) is None:
                return await self._open(None)
            if isinstance(found, JoinResponse):
                join_response = found
            else:
                settings = replace(settings, bootstrap=found)
            if isinstance(found, Bootstrap) and not found.is_agreed:
                plan = rules.start(facts._replace(may_found=False))
        if self._environment.surveys:
            settings = replace(
                settings, token=self._cluster_token(stored if join_response is None else join_response)
            )
        if join_response is not None:
            self.identity = MemberIds(join_response.cluster_id, join_response.member_id)
        elif plan.action is Action.RESUME and stored is not None:
            self.identity = MemberIds(*stored.ids)
        elif settings.bootstrap is not None:
            self.identity = MemberIds(settings.bootstrap.cluster_id, settings.bootstrap.member_id)
        kept = incarnations if plan.in_memory else None
        self.instance = instance = MemberInstance(
            self, self._application, settings, self._environment, self.identity, self._quarantines, kept
        )
        await instance.open(plan, join_response)
        runtime = instance.runtime
        runtime.failed.add_done_callback(self._remember_failure)
        if settings.bootstrap_expect and instance.locator is not None:
            await self._finish_bootstrap(instance, instance.locator)
        elif join_response is None and not runtime.configuration.voters:
            # It crashed after joining but before writing a log, so it does not know its peers.
            await self._find_others(instance)
        self.runtime = runtime
        await self._application.serve(runtime, instance.parts)
        self._has_services = True
        self._enter(State.SERVING if instance.vetting.admitted else State.BOOTSTRAPPING)
        return runtime

    def _cluster_token(self, source: JoinResponse | Identity | None) -> str:
        """Return the token of the cluster's bootstrap, or that of the settings if none is recorded."""
        given = self._settings.token
        token = given if source is None else source.token or given
        if token != given and self._settings.names_token:
            text = f"cluster_token={given!r} has no effect: this member's cluster has the token {token!r}"
            self._log_once(logging.WARNING, text)
        return token

    def _lobby(self) -> Lobby:
        arguments = self._settings, self._environment, newcomer_id(self._draw_id())
        backups = self._environment.backups
        return Lobby(*arguments) if backups is None else BackupLobby(*arguments, backups)

    async def _discover(self) -> JoinResponse | Bootstrap | None:
        """Join the cluster at the `join` addresses, or return the one to bootstrap; None after a restore."""
        lobby, report, joining = self._lobby(), WaitingLog(), WaitingLog()
        found: JoinResponse | Bootstrap | None = None
        previous, pause = None, _LOOK_SECONDS
        clock = asyncio.get_running_loop().time
        where = ", ".join(self._settings.join) or "its initial members"
        self._enter(State.JOINING, f"this member looks for its cluster at {where}")
        async with lobby.listening(), self._waiting_for(None):
            while found is None:
                began = clock()
                decision = await lobby.look()
                if decision.initial_voters:
                    found = self._settings.bootstrap or _bootstrap_of(decision.initial_voters)
                elif decision.join:
                    try:
                        async with asyncio.timeout(_JOIN_SECONDS):
                            found = await self._request_join(decision.join, "", lost=False)
                    except TimeoutError:
                        joining.waits(
                            self._with_address("waiting for the cluster to add this member"), _NO_MAJORITY
                        )
                else:
                    self._waiting = self._with_address(f"waiting for {decision.waits_for}")
                    report.waits(self._waiting, _NO_CLUSTER if self._settings.join else _NO_RESTORE)
                    pause = min(1.5 * pause, _LOOK_SECONDS_MAX) if decision == previous else _LOOK_SECONDS
                    previous = decision
                    # Slow answers may mean that the members keep each other busy.
                    await asyncio.sleep(max(pause, clock() - began))
        report.ends("this member now belongs to a cluster")
        joining.ends("the cluster has added this member")
        self._new_id = 0
        self._enter(State.STARTING)
        return None if lobby.has_restored else found

    def _with_address(self, text: str) -> str:
        return f"{text}; this member is at {self._settings.peer_urls[0]}"

    async def _finish_bootstrap(self, instance: MemberInstance, locator: Locator) -> None:
        """Wait for the first election of a new cluster. Raises `ReopenRequired` if there can be none."""
        runtime, raft, report = instance.runtime, instance.runtime.raft, WaitingLog()

        def is_over() -> bool:
            has_entries = raft.log.last_index > BOOTSTRAP_INDEX or raft.snapshots.fetching is not None
            return has_entries or runtime.failed.done() or runtime.removed.done()

        async def until_over() -> None:
            with suppress(Stopped):
                await runtime.until(is_over)

        async def until_failed() -> None:
            while True:
                await asyncio.sleep(_LOOK_SECONDS_MAX)
                found = await locator.survey_all()
                if discovery.bootstrap_has_failed(locator.own, runtime.configuration.voters, found):
                    return
                absent = "".join(f", and for {url} ({why})" for url, why in sorted(found.silent.items()))
                self._waiting = self._with_address(f"waiting for the first election{absent}")
                report.waits(self._waiting, _NO_MAJORITY)

        if is_over() or instance.history.current().id:
            return
        resume = runtime.pause_applying()  # A `Replica` that has applied an entry could not be reopened.
        self._enter(State.JOINING, self._with_address("waiting for the first election"))
        async with self._waiting_for(None):
            await _first_of(until_over(), until_failed())
        if runtime.failed.done():
            raise runtime.failed.result()
        if not is_over():
            await self._abandon_bootstrap(instance)
        report.ends("the cluster has formed")
        self._enter(State.STARTING)
        asyncio.get_running_loop().call_soon(resume)  # As in any start, the application is served first.

    async def _abandon_bootstrap(self, instance: MemberInstance) -> None:
        reason = "the bootstrap of this member's cluster was interrupted, and begins again"
        instance.transport.unregister(GROUP)  # It must not acknowledge an entry after the verdict.
        await instance.parts.aclose()
        if (path := self._settings.data_dir) is not None:
            with locked(self._files, path):
                forget_peers(self._files, path)
                await self._quarantine(path, SuspectData(reason, cause=LossCause.EMPTY))
        raise ReopenRequired(reason)

    async def _find_others(self, instance: MemberInstance) -> None:
        """Look up the peers' addresses for the transport; stop early if a leader sends its data."""
        bootstrap, runtime = self._settings.bootstrap, instance.runtime
        if bootstrap is not None:
            urls = set(self._settings.peer_urls)
            others = [each for each in bootstrap.configuration.members if urls.isdisjoint(each.peer_urls)]
            instance.transport.set_members(GROUP, others)
            return

        async def ask() -> None:
            members = (await self._join(runtime.node_id)).members
            if not runtime.configuration.voters:
                instance.transport.set_members(GROUP, members)

        def has_heard() -> bool:
            return bool(runtime.configuration.voters) or runtime.raft.snapshots.fetching is not None

        resume = runtime.pause_applying()
        try:
            await _first_of(runtime.until(has_heard), ask())
        except Stopped:
            if not runtime.failed.done():
                raise
        if runtime.failed.done():
            raise runtime.failed.result()
        self._enter(State.STARTING)  # a join request may have been cancelled
        asyncio.get_running_loop().call_soon(resume)  # As in any start, the application is served first.

    async def _join(self, own: NodeId = 0) -> JoinResponse:
        self._enter(State.JOINING, f"this member asks {', '.join(self._settings.join)} to join their cluster")
        async with self._waiting_for(None):
            join_response = await self._request_join(self._settings.join, "", lost=False, own=own)
        self._enter(State.STARTING)
        return join_response

    def _remember_failure(self, failed: asyncio.Future[BaseException]) -> None:
        """Record on disk that the data is unusable, because the process may exit before `recover` runs."""
        path = self._settings.data_dir
        if path is not None and not failed.cancelled() and isinstance(failed.result(), DataLost):
            with suppress(StorageError):  # the next start checks with the peers again
                store_suspicion(self._files, path, self._suspicion_of(failed.result()))

    # ---- Called by the instance: see `LifeCycle`

    def hold(self, reason: str) -> bool:
        self._waiting = reason
        self._application.on_state(self.state)  # a `Replica` begins to serve its status only then
        return not self._stopping

    def on_admitted(self) -> None:
        if self._has_services:  # Otherwise, `_open` enters the state once they have started.
            self._enter(State.SERVING)

    # ---- Status

    def status(self) -> Status:
        """Return the member's status, in any state."""
        if self.runtime is not None:
            return self.runtime.status()
        settings, (cluster_id, member_id) = self._settings, self.identity
        bare = status_without_core(member_id, cluster_id, settings.name, settings.config.election_timeout)
        return self.describe(bare)

    def turning_points(self, since: str = "") -> EventHistory:
        """Return the cluster events since the member was last opened."""
        if self.runtime is None:
            return EventHistory(id="", now=0.0, mark="", points=())
        return self.runtime.turning_points(since)

    def describe(self, status: Status) -> Status:
        """Add what this node and its application know to a status."""
        return self._application.describe(self._with_life_cycle(status))

    def _with_life_cycle(self, status: Status) -> Status:
        quarantined = tuple(
            QuarantineStatus(path=str(path), cause=it.cause, reason=it.reason, bytes=it.bytes, since=it.since)
            for path, it in self._quarantines.items()
        )
        peer_url = next(iter(self._settings.peer_urls), "")
        status = replace(status, state=self.state.value, peer_url=peer_url, quarantined=quarantined)
        if self.state is not State.SERVING and Step.OPEN not in status.starting:
            status = replace(status, starting=(Step.OPEN.value, *status.starting))
        if self.instance is None or self.runtime is None:
            return replace(status, waiting=self._waiting or "this member is starting")
        if self.runtime.is_cut_off:
            status = replace(status, leader="")
        vetting, history = self.instance.vetting, self.instance.history
        return replace(
            status,
            waiting=vetting.fork or vetting.waiting_for() or self.instance.joins.deadlock(),
            history=describe(history.current()),
            conflicts=history.conflicts(),
        )
