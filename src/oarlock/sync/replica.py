"""`Replica`: replicates a state machine in a program without an event loop.

The replica's methods are documented in `oarlock.Replica`. The member and the state machine's commands run in
a background thread, so read the state with `query` or `peek`, never directly from the state machine's
attributes.
"""

import asyncio
import os
from collections.abc import Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

from oarlock.errors import RequestError, Stopped
from oarlock.host.concurrency.background import allow_at_exit, hold
from oarlock.host.concurrency.threads import Messenger, messenger
from oarlock.host.web_servers import exit_if_worker_stops, is_booting_worker, unless_server_stops
from oarlock.library.backup.settings import Backups
from oarlock.library.member.monitoring import check_health, make_collector
from oarlock.library.membership import MemberInfo
from oarlock.library.replica import Replica as AsyncReplica
from oarlock.machine import Machine, StateMachine
from oarlock.machine.direct_calls import announce_start
from oarlock.monitoring.health import Health
from oarlock.node.parting import STOP_SECONDS
from oarlock.runtime.settings import RuntimeLimits, SnapshotPolicy
from oarlock.runtime.status import Status
from oarlock.sync.background import wait, waits
from oarlock.sync.changes import AppliedCommands, ClusterChanges
from oarlock.sync.handle import ClusterHandle
from oarlock.sync.held import OnLost
from oarlock.sync.leadership import ReplicaLeadership
from oarlock.sync.recipes import INSTEAD
from oarlock.tls import Certificates
from oarlock.tls.secret import SecretArgument

if TYPE_CHECKING:
    from prometheus_client.registry import Collector


class Replica[M: StateMachine | Machine = StateMachine](ClusterHandle[M]):
    """One member of a cluster that replicates a state machine, with the arguments of `oarlock.Replica`.

    Any number of threads can use the replica at the same time. Without ``shared=True``, only the process that
    started the replica can use it, and calls in a forked child raise `UsageError`.

    Example::

        with Replica(Counter(), name="a", data_dir="data/a", initial_cluster=peers) as replica:
            replica.submit(Counter.add, 5)
            replica.query(Counter.read)
    """

    def __init__(
        self,
        machine: M | type[M] | None = None,
        *,
        name: str,
        data_dir: Path | str | None,
        initial_cluster: Mapping[str, str] | str | None = None,
        join: str | Sequence[str] | None = None,
        peer_url: str | None = None,
        listen: str | None = None,
        secret: SecretArgument | None = None,
        tls: Certificates | None = None,
        election_timeout: float | None = None,
        heartbeat_interval: float = 0.05,
        request_timeout: float | None = None,
        priority: int | None = None,
        tie_breaker: bool = False,
        lease_reads: bool = False,
        snapshots: SnapshotPolicy | None = None,
        limits: RuntimeLimits | None = None,
        monitor: int | str | None = None,
        auto_replace: bool = True,
        auto_upgrade: bool = True,
        shared: bool = False,
        serve: str | None = None,
        token_file: Path | str | None = None,
        admin_token_file: Path | str | None = None,
        serve_tls: Certificates | None = None,
        cluster_token: str | None = None,
        unsafe_skip_bootstrap_check: bool = False,
        add_self: bool = False,
        max_voters: int | None = None,
        bootstrap_expect: int | None = None,
        build: str | Literal[False] | None = None,
        backups: Backups | None = None,
        unsafe_skip_peer_authentication: bool = False,
    ) -> None:
        self._replica = AsyncReplica(
            machine,
            name=name,
            data_dir=data_dir,
            initial_cluster=initial_cluster,
            join=join,
            peer_url=peer_url,
            listen=listen,
            secret=secret,
            tls=tls,
            unsafe_skip_peer_authentication=unsafe_skip_peer_authentication,
            election_timeout=election_timeout,
            heartbeat_interval=heartbeat_interval,
            request_timeout=request_timeout,
            priority=priority,
            tie_breaker=tie_breaker,
            lease_reads=lease_reads,
            snapshots=snapshots,
            limits=limits,
            monitor=monitor,
            auto_replace=auto_replace,
            auto_upgrade=auto_upgrade,
            build=build,
            backups=backups,
            shared=shared,
            serve=serve,
            token_file=token_file,
            admin_token_file=admin_token_file,
            serve_tls=serve_tls,
            cluster_token=cluster_token,
            unsafe_skip_bootstrap_check=unsafe_skip_bootstrap_check,
            add_self=add_self,
            max_voters=max_voters,
            bootstrap_expect=bootstrap_expect,
        )
        super().__init__(self._replica)
        if self._replica._has_build:
            allow_at_exit(STOP_SECONDS)  # Without its last snapshot, this build would have to run once more.
        self._shared = shared
        self._process = os.getpid()
        self._open: asyncio.Task[None] | None = None
        self._failed: Future[BaseException] = Future()
        self._removed: Future[str] = Future()

    def __repr__(self) -> str:
        return repr(self._replica)

    # ---- Startup and shutdown

    def start(self) -> None:
        """Recover the stored state and participate in the cluster. `with` calls `start` and `close`."""
        # This may import modules, so it runs in the caller's thread. Another thread would wait for ever for
        # a module that the caller is still importing.
        announce_start(self.machine, is_member=not self._shared)
        try:
            wait(partial(self._start, messenger(), is_booting_worker()), INSTEAD)
        except Stopped:
            exit_if_worker_stops()
            raise

    def close(self) -> None:
        """Shut down. Pending requests fail with `Stopped`. The stored data is kept. Idempotent."""
        wait(self._close, INSTEAD)

    def __enter__(self) -> Replica[M]:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        if os.getpid() == self._process:  # a forked child leaves the block, but the parent is still in it
            self.close()

    async def _start(self, notify: Messenger, may_exit: bool) -> None:
        await (unless_server_stops(self._replica.start) if may_exit else self._replica.start())
        self._process = os.getpid()
        self._failed, self._removed = Future(), Future()
        _copy(self._replica.failed, self._failed, notify)
        _copy(self._replica.removed, self._removed, notify)
        self._open = hold(self._until_closed(), last=True)

    async def _close(self) -> None:
        await self._replica.close()
        if self._open is not None and self._open.get_loop() is asyncio.get_running_loop():
            self._open.cancel()

    async def _until_closed(self) -> None:
        """Close the replica at exit, unless it is already closed."""
        try:
            await asyncio.Event().wait()
        finally:
            await self._replica.close()

    def _connected(self) -> AsyncReplica[M]:
        """Return the asynchronous replica. With ``shared=True``, first connect to the member's process."""
        if self._shared:
            with suppress(RequestError):
                wait(self._replica._access.configuration, INSTEAD, self._timeout)
        return self._replica

    def _check_started(self) -> None:
        """Raise `Stopped` before the start, and `UsageError` in a forked child."""
        _ = self._replica.members

    @property
    def failed(self) -> Future[BaseException]:
        """A future that resolves to the error when this member fails."""
        self._check_started()
        return self._failed

    @property
    def removed(self) -> Future[str]:
        """A future that resolves to the reason when this member is removed."""
        self._check_started()
        return self._removed

    # ---- State of the cluster

    @property
    def name(self) -> str:
        """The name of this member."""
        return self._replica.name

    @property
    def is_leader(self) -> bool:
        """Whether this member is the leader, as far as it knows."""
        return self._connected().is_leader

    @property
    def leader(self) -> str | None:
        """The name of the leader, or None if this member knows no leader."""
        return self._connected().leader

    @property
    def members(self) -> tuple[MemberInfo, ...]:
        """The members of the cluster, as far as this member knows."""
        return self._connected().members

    def status(self) -> Status:
        """Report the state of this member and its connections."""
        return self._connected().status()

    def health(self) -> Health:
        """Report whether this member can serve requests: see `oarlock.Replica.health`."""
        return check_health(self.status)

    def collector(self) -> "Collector":  # noqa: UP037 (`inspect.signature` would evaluate the name)
        """Return the metrics of this member for Prometheus: ``REGISTRY.register(replica.collector())``."""
        return make_collector(self.status)

    # ---- Events

    def events(self) -> ClusterChanges:
        """Iterate over the changes of the leader and of the members: see `oarlock.Replica.events`."""
        return ClusterChanges(self._replica.events())

    def commands(self, *, after: int | None = None) -> AppliedCommands:
        """Iterate over successful commands, with arguments and results: see `oarlock.Replica.commands`."""
        replica = self._connected()

        async def ask() -> AppliedCommands:
            return AppliedCommands(replica.commands(after=after))

        return wait(ask, INSTEAD, self._timeout)

    def leadership(self, *, timeout: float | None = None, on_lost: OnLost | None = None) -> ReplicaLeadership:
        """Return a context manager that waits until this member leads. Call `check` before each step.

        Args:
            timeout: Seconds to wait before `RequestTimeout` is raised; None: no limit.
            on_lost: A function to call if the leadership is lost. The callback runs in a separate thread.

        Example::

            with replica.leadership() as leading:
                leading.check()  # raises `LeadershipLost` if another member may lead
        """
        return ReplicaLeadership(self._replica, timeout, on_lost)

    # ---- Membership and leadership

    def _asynchronous(self) -> AsyncReplica[Any]:
        return self._replica

    backup = waits(AsyncReplica[Any].backup)
    leave = waits(AsyncReplica[Any].leave)
    transfer_leadership = waits(AsyncReplica[Any].transfer_leadership)


def _copy[R](source: asyncio.Future[R], target: Future[R], notify: Messenger) -> None:
    """Mirror an asyncio future, which must not raise, to a concurrent future."""
    target.set_running_or_notify_cancel()
    source.add_done_callback(
        lambda done: done.cancelled() or notify(partial(target.set_result, done.result()))
    )
