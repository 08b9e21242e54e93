"""`Replica`: replicates a state machine. This is the main class of the library."""

import asyncio
from collections.abc import Mapping, Sequence
from os.path import abspath, normpath
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal, cast

import msgspec

from oarlock.errors import Stopped, UsageError
from oarlock.host.addresses import advertised_urls
from oarlock.host.clock import clock_step
from oarlock.host.unix import INSTEAD_OF_SHARED, require_unix
from oarlock.host.web_servers import is_under_gunicorn, unless_server_stops
from oarlock.library.access import NOT_STARTED, WRITE_SECONDS, MemberAccess
from oarlock.library.applied_commands import AppliedCommands
from oarlock.library.backup.places import is_url, resolved
from oarlock.library.backup.settings import Backups
from oarlock.library.builds.identity import default_build
from oarlock.library.consistency.randomness_in_commands import refuse_randomness
from oarlock.library.events import ClusterChanges
from oarlock.library.handle import ClusterHandle, check_unused, mark_used
from oarlock.library.identity import BootstrapArguments, own_peer_url
from oarlock.library.member.assembly import Assembly
from oarlock.library.member.local import LocalAccess
from oarlock.library.member.monitoring import check_health, make_collector, page_address
from oarlock.library.membership import (
    MemberInfo,
    members_of,
)
from oarlock.library.no_state import NoState
from oarlock.library.recipes.leadership import ReplicaLeadership
from oarlock.library.security import ServeSettings
from oarlock.machine import Machine, StateMachine
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.backends.bytes import BytesBackend
from oarlock.machine.built_in.tenure import Build
from oarlock.machine.byte_commands import is_machine, stand_in
from oarlock.monitoring.health import Health
from oarlock.raft import Config
from oarlock.raft.types import NOBODY
from oarlock.runtime.leaving import leave
from oarlock.runtime.settings import (
    CLOCK_INTERVAL,
    COMMIT_DELAY,
    EARLY_BYTES_MAX,
    ELECTION_TIMEOUT,
    PAUSE_TOLERANCE,
    SPARE_INTERVAL,
    MemberAttributes,
    RuntimeLimits,
    SnapshotPolicy,
)
from oarlock.runtime.status import Status
from oarlock.tls import Certificates
from oarlock.tls.secret import SecretArgument, Secrets
from oarlock.transport import parse_peer_url

if TYPE_CHECKING:
    from prometheus_client.registry import Collector

_BUILD_CHARACTERS_MAX = 200
"""Enough for the name of an image with its digest."""


class Replica[M: StateMachine | Machine = StateMachine](ClusterHandle[M]):
    """One member of a cluster that replicates a state machine.

    ::

        async with oarlock.Replica(Counter(), name="a", data_dir="data/a", initial_cluster=peers) as replica:
            await replica.submit(Counter.add, 5)
            await replica.query(Counter.read)

    Give all members the same `initial_cluster` if their addresses are fixed, or else the same `join` and
    `bootstrap_expect`. Each has its own `name` and `data_dir`. After the first start, a member reads its
    identity from its data directory, and the membership from the log. A `Replica` can be started only once:
    to restart a member, create a new `Replica` with a new state machine.

    Args:
        machine: The state machine, in its initial state. On startup, its state is restored from the snapshot
            and the log. From then on, only commands may change the state machine. An
            `oarlock.machine.Machine` may keep its state on disk. With ``shared=True``, pass its class, so
            that only the member's process opens the files. Omit it if the cluster only elects a leader, or
            only has locks.
        name: The name of this member, which cannot be changed.
        data_dir: The directory for this member's data, created if it does not exist. None keeps everything in
            memory: after a restart, the member rejoins under a new ID, provided that a majority has kept
            running. A restart of all members loses the state, and fencing tokens then start over.
        shared: Whether all processes of this machine that use this `data_dir`, such as the workers of a web
            server, share one member. With ``shared=True``, the member runs in a separate process, which is
            started and restarted automatically: see `oarlock.library.shared`.
        listen: The URL to listen on for peer traffic. The default is this member's peer URL.
        monitor: Where to serve the pages for `oarlock doctor`, `oarlock lab`, Prometheus and probes: a port
            on 127.0.0.1, or a URL such as ``http://0.0.0.0:7101``. Anyone who can connect can read the
            monitoring pages. By default, the monitoring pages are not served.

        initial_cluster: The names and peer URLs of the initial members, including this one, as a mapping or
            as ``a=http://host:port,b=…``.
        join: The peer URLs of one or several members of a cluster, to join it. With `add_self`, an initial
            member may have it too, and then bootstraps only if all of them answer that they have no data.
        bootstrap_expect: How many members bootstrap the cluster, if none at the addresses in `join` has data.
            `join` then has to cover all members, for example as a DNS name with many addresses. It implies
            `add_self`, and lets a learner take the place of a voter that is down: five seconds after its
            process has crashed, or thirty after its host has fallen silent.
        peer_url: Only with `join`: the URL at which the others reach this member. With `bootstrap_expect`,
            the default is this machine's address, with the port in `join`.
        add_self: Whether a member with `join` adds itself to the cluster, so that nobody has to call
            `add_member`. The cluster allows that only if it authenticates its peers, or is all on loopback.
            An initial member without data instead waits two seconds, in case its cluster calls it back.
        max_voters: Only with `add_self`: this member stays a learner while the cluster has this many voters.
            With 0, it never votes. The default is `bootstrap_expect`, or else 5.
        cluster_token: A name that distinguishes clusters whose members have the same names. It is no secret.

        secret: A string that all members share, from ``openssl rand -hex 32``. It authenticates and encrypts
            all traffic between them, also at http URLs, but does not protect `serve` or `monitor`. To rotate
            it, pass a list: this member proves that it has the first secret, and accepts any of them.
        tls: The certificates for https URLs, instead of a `secret`. With a `trusted_ca_file`, the members
            verify each other. A member that listens beyond loopback needs either that or a `secret`.
        unsafe_skip_peer_authentication: Listen beyond loopback with neither. Anyone who can connect to the
            port can then read and change all data. This is for a service mesh that authenticates the members,
            and for a running cluster that has yet to get its secret. It does not let members add themselves.

        election_timeout: Seconds without a leader before a member starts an election. The election timeout
            should be at least ten times the network round trip plus the fsync latency. By default, it is
            half a second, plus up to six seconds for a leader whose process is only busy or suspended.
        heartbeat_interval: Seconds between a leader's heartbeats, at most a fifth of the election timeout.
        priority: The preference for this member as leader. A leader transfers leadership to an up-to-date
            member with a higher priority. None keeps the stored priority, which is 0 for a new member.
        tie_breaker: Whether this member only helps to form a majority. It votes and stores the state like any
            other, but whenever it is elected, it transfers the leadership as soon as another voter can lead.

        request_timeout: The timeout in seconds for each request. The default is that of `limits`, which is 5
            unless you change it. Use `within` to override the timeout for individual requests.
        limits: How many requests may wait at this member. At the limit, new requests fail with `Busy` and can
            be retried later. It also says how long a command on SQLite may keep others waiting.
        lease_reads: Let the leader answer queries without contacting a majority each time (section 6.4.1 of
            the Raft dissertation). The correctness of lease reads depends on bounded clock drift: no member's
            clock may run more than 10 % faster or slower than another. All members need the same
            `lease_reads` and the same election timeout.

        snapshots: When to write a snapshot, and how much of the log to keep. The snapshot policy only applies
            to state machines that have snapshots: derived ones, or those of `snapshot` and `restore`.
        backups: Where and how often the cluster writes backups, and whether it restores the newest one after
            the loss of all its data.
        build: Identifies this program's code. Only one build executes each command: a member with another
            build forwards its calls, until a majority has that build and it has loaded and migrated the
            state. By default, a class of objects gets a build from its commands, types and settings, and a
            class on SQLite from its `version`. A name, such as the Git commit, also covers libraries and
            files, and needs a class with snapshots. With False, all members execute, and an edit needs a
            declared version.
        auto_upgrade: Whether the cluster switches to a new `version` of the state machine together with the
            build or, without builds, as soon as all members have it. If any member sets
            ``auto_upgrade=False``, the version only changes when you call `upgrade`. Until that call, you can
            still roll back.
        auto_replace: Whether a member whose data is lost, damaged or stale quarantines that data and requests
            a new ID. With ``auto_replace=False``, `start` waits until an operator runs
            `oarlock member replace`.
        unsafe_skip_bootstrap_check: Participate immediately with an empty `data_dir`. Normally, an initial
            member first waits until enough peers have confirmed that it never had data. A cluster of three
            needs both peers to confirm, and a cluster of five needs three of the four peers. If this check is
            skipped for a member that did have data, acknowledged commands may be lost.

        serve: The URL on which to accept remote clients (`oarlock.connect`), such as
            ``https://0.0.0.0:7101``. On any address other than loopback, the URL must be https, and clients
            must authenticate with a token (`token_file`) or a certificate (`serve_tls`).
        token_file: A file with the tokens that remote clients may present, one per line.
        admin_token_file: Like `token_file`, for clients that may also change the membership, upgrade the
            cluster and trigger snapshots.
        serve_tls: The certificates for `serve`; with a `trusted_ca_file`, clients need a certificate.
            `serve_tls` defaults to `tls`. With that default, a `token_file` makes client certificates
            optional.

    Raises:
        UsageError: An argument is invalid, a command on objects is visibly not deterministic, or the member
            would listen beyond loopback without authenticating its peers.
    """

    _access: MemberAccess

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
        limits = limits or RuntimeLimits()
        if request_timeout is None:
            request_timeout = limits.request_timeout
        if not request_timeout > 0:
            raise UsageError(f"request_timeout must be a positive number of seconds, not {request_timeout}")
        if tie_breaker and priority:
            raise UsageError("a tie-breaker cannot have a priority, because it does not keep the leadership")
        if str in map(type, (unsafe_skip_peer_authentication, unsafe_skip_bootstrap_check)):
            raise UsageError('an unsafe_ argument must be True or False: a text such as "0" would be true')
        self._is_tie_breaker = tie_breaker
        self._heals = bootstrap_expect is not None
        self._adapter = _adapter_for(NoState() if machine is None else machine, shared)
        refuse_randomness(self._adapter)
        machine = cast(M, self._adapter.backend.machine)
        self._name = name
        guesses_address = False
        if bootstrap_expect is not None and join is not None and initial_cluster is None and not peer_url:
            peer_url = own_peer_url(join, listen)
            guesses_address = peer_url != listen
        add_self = bool(add_self) or bootstrap_expect is not None
        origin = BootstrapArguments.of(
            name, cluster_token, initial_cluster, join, peer_url, add_self=add_self
        ).with_voters(max_voters, bootstrap_expect)
        pages = page_address(monitor)
        address = parse_peer_url(origin.peer_url if listen is None else listen)
        assembly = Assembly(
            origin=origin,
            guesses_address=guesses_address,
            data_dir=None
            if data_dir is None
            else Path(data_dir).absolute(),  # so that `os.chdir` has no effect
            address=address if secret is None else address._replace(tls=True),
            secrets=None if secret is None else Secrets.of(secret),
            certificates=(tls or Certificates()).absolute(),
            config=_core_config(election_timeout, heartbeat_interval, lease_reads=lease_reads),
            monitor=pages,
            own=MemberAttributes(
                # A stored priority would make the others hand the leadership back.
                priority=0 if tie_breaker else priority,
                client_urls=advertised_urls(pages, origin.peer_url),
            ),
            tie_breaker=tie_breaker,
            policy=snapshots,
            limits=msgspec.structs.replace(limits, request_timeout=request_timeout),
            skip_bootstrap_check=unsafe_skip_bootstrap_check,
            auto_replace=auto_replace,
            auto_upgrade=auto_upgrade,
            build=_checked_build(build, self._adapter),
            backups=_checked_backups(backups, data_dir),
            serving=ServeSettings.of(serve, origin.peer_url, tls, serve_tls, token_file, admin_token_file),
        )
        self._has_build = bool(assembly.build)
        if not unsafe_skip_peer_authentication:
            assembly.require_peer_authentication()
        super().__init__(self._create_access(assembly, shared), machine, request_timeout)
        mark_used(machine)

    def _create_access(self, assembly: Assembly, shared: bool) -> MemberAccess:
        if not shared:
            return LocalAccess(self._adapter, assembly)
        require_unix(
            "shared=True",
            f"leave it out. If there are several processes, {INSTEAD_OF_SHARED}",
        )
        from oarlock.library.shared.access import SharedAccess  # imported on first use, because it needs Unix

        return SharedAccess(self._adapter, assembly)

    def __repr__(self) -> str:
        try:
            state = f"leader: {self.leader!r}"
        except UsageError:
            state = "a copy in a forked process"
        return f"<Replica {self._name!r} of {type(self.machine).__name__}, {state}>"

    # ---- Startup and shutdown

    async def start(self) -> None:
        """Recover the stored state and participate in the cluster. ``async with`` calls this and `close`.

        A joining member first requests its ID from the cluster, and retries for up to 30 seconds. A member
        that has lost its data waits until a majority of the others is running, and one with
        `bootstrap_expect` until it has joined or bootstrapped a cluster. `close` aborts the wait.

        Raises:
            UsageError: The member cannot listen on its address, a certificate cannot be used, the cluster to
                join refuses this member, or this object was started before.
            DataDirError: The data directory is in use, not writable, or belongs to another member or cluster.
                Or this member would bootstrap an empty cluster, although there are `backups`.
            IncompatibleCode: The state machine cannot read the snapshot, lacks a logged command, or does not
                reproduce its result. The error message explains how to recover.
            StorageError: The stored data is damaged.
            Stopped: `close` was called during startup, or uvicorn was told to stop. With `bootstrap_expect`,
                also if gunicorn was.
        """
        if is_under_gunicorn() and not self._heals:
            # Its master kills a worker that lingers, but ends the whole server if one fails to boot.
            await self._access.start()
        else:
            await unless_server_stops(self._access.start)

    async def close(self) -> None:
        """Shut down. Pending requests fail with `Stopped`. The stored data is kept. Idempotent.

        A leader first stops its job and transfers its leadership, so that the cluster need not wait for an
        election. The member then writes a snapshot, so that a restart with new code does not have to replay
        old commands. With a build, the last member that has the state first hands it over.

        With ``shared=True``, only the last process that uses the member stops it, and waits for that.
        """
        await self._close()

    async def leave(self) -> None:
        """Remove this member from its cluster for good, even if it is the leader. Idempotent.

        `removed` then resolves, and requests raise `Stopped`. The stored data is kept, but cannot rejoin.

        Raises:
            ChangeRefused: This member is the last voter, or too few of the others are running.
            RequestTimeout, Stopped: See `add_member`.
        """
        await leave(self.status, self._access.configuration, self._access.change_membership, self._timeout)

    async def __aenter__(self) -> Replica[M]:
        await self.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self.close()

    @property
    def failed(self) -> asyncio.Future[BaseException]:
        """A future that resolves to the error when this member fails, for example on a disk failure.

        All requests then raise `Stopped`. Exit the process; the member recovers when it is restarted.
        """
        return self._access.failed

    @property
    def removed(self) -> asyncio.Future[str]:
        """A future that resolves to the reason when this member is removed from the cluster.

        All requests then raise `Stopped`. To rejoin the cluster, add this machine as a new member with a new
        data directory.
        """
        return self._access.removed

    # ---- Backups

    async def backup(self, path: Path | str, timeout: float = WRITE_SECONDS) -> int:
        """Write the state to a file, for `oarlock.restore`.

        An existing file is replaced atomically. See `snapshot` for the result and the exceptions.
        """
        return await self._access.snapshot(Path.cwd() / path, timeout)

    # ---- State of the cluster

    @property
    def name(self) -> str:
        """The name of this member."""
        return self._name

    @property
    def is_leader(self) -> bool:
        """Whether this member is the leader, as far as it knows: it may have been deposed since."""
        view = self._access.view()
        return view is not None and view.leads

    @property
    def leader(self) -> str | None:
        """The name of the leader, or None if this member knows no leader."""
        view = self._access.view()
        return None if view is None else view.leader

    @property
    def members(self) -> tuple[MemberInfo, ...]:
        """The members of the cluster, as far as this member knows. Raises `Stopped` before `start`."""
        view = self._access.view()
        if view is None:
            raise Stopped(NOT_STARTED)
        return members_of(view.configuration, view.unseated)

    def events(self) -> ClusterChanges:
        """Iterate over the changes of the leader, of the membership, and of which members are reachable.

        The first event tells the present state. A slow reader gets one event with the latest state, and never
        delays the member. When this member stops, a last event says that there is no leader, and then the
        iterator raises `Stopped`.

        Events are hints: another member may have been elected since. Only a fencing token protects a write.

        Example::

            async for event in replica.events():
                if event.leader_changed:
                    print("the leader is", event.leader)
        """
        return ClusterChanges(self._access)

    def commands(self, *, after: int | None = None) -> AppliedCommands:
        """Iterate over the commands that succeed, in order, with their arguments and results.

        Each event is an `AppliedCommand`, or a `Gap` if commands may be missing. A member keeps its latest
        16 MiB of commands, from this call until five minutes after a listener has last asked for more. It
        never waits for a listener.

        Args:
            after: The `index` of an earlier event, possibly from another member, to resume from. By default,
                the listener gets the commands that this member applies after this call.

        Raises:
            Stopped: This member has stopped. The iterator can also raise `Stopped`.
            UsageError: `after` is not an index.

        Example::

            async for event in replica.commands():
                if isinstance(event, oarlock.Gap):
                    await reload()
                elif event.name == "take":
                    print(event.arguments["item"], event.result)
        """
        return AppliedCommands(self._adapter.commands, self._access.listen, self._access.next_commands, after)

    def status(self) -> Status:
        """Report the state of this member and its connections. Raises `Stopped` before `start`."""
        return self._access.status(self._timeout)

    def health(self) -> Health:
        """Report whether this member can serve requests, for the health check endpoint of a web server.

        The result is a response body and an HTTP status. A Flask view can return the result as is; in
        FastAPI, use ``JSONResponse(*replica.health())``. The result is truthy if the member hears from a
        leader, has caught up since startup, can write to its disk, and has its vote if one is due. A rolling
        deployment can then stop the next member.
        """
        return check_health(self.status)

    def collector(self) -> "Collector":  # noqa: UP037 (`inspect.signature` would evaluate the name)
        """Return the metrics of this member for Prometheus: ``REGISTRY.register(replica.collector())``.

        The metrics have the same names and labels as those of an Oarlock server. This method requires the
        package `prometheus_client`.
        """
        return make_collector(self.status)

    # ---- Leadership

    def leadership(self) -> ReplicaLeadership:
        """Run work only while this member is the leader: in an `async with` block, or with `run`.

        The block starts when this member is elected. When the member steps down, the block is cancelled at
        its current `await`, and raises `LeadershipLost`. `run` calls a job whenever this member leads.

        Example::

            async with replica.leadership() as leading:
                await work(leading.token)  # a fencing token, which grows with each leader
        """
        if self._is_tie_breaker:
            raise UsageError("a tie-breaker does not keep the leadership: run the job on the other members")
        return ReplicaLeadership(self._access)

    async def transfer_leadership(self, to: str | int | None = None) -> str:
        """Transfer leadership from this member to another one, and return the new leader's name.

        The job of `leadership` is stopped first, and gets up to the request timeout to end.

        Args:
            to: The name or ID of the new leader. By default, the most up-to-date member is chosen.

        Raises:
            NotLeader: This member is not the leader. Call this method on the leader.
            ChangeRefused: No member can take over, or the target did not do so in time. This member remains
                the leader.
            RequestTimeout: This member is no longer the leader, and does not know the new one.
            Stopped: This member has stopped.
        """
        target = NOBODY if to is None else await self._id_of(to)
        leader_id = await self._access.transfer_leadership(target, self._timeout)
        member = (await self._access.configuration()).member(leader_id)
        return f"{leader_id:x}" if member is None else member.name

    async def _id_of(self, who: str | int) -> int:
        try:
            return await super()._id_of(who)
        except UsageError as error:
            if not self._heals:
                raise
            advice = "If it was evicted, it is added again when it starts, and can be removed then"
            raise UsageError(f"{error}. {advice}") from None


def _core_config(election_timeout: float | None, heartbeat_interval: float, *, lease_reads: bool) -> Config:
    return Config(
        id=1,
        election_timeout=ELECTION_TIMEOUT if election_timeout is None else election_timeout,
        pause_tolerance=PAUSE_TOLERANCE if election_timeout is None else 0.0,
        heartbeat_interval=heartbeat_interval,
        commit_delay=COMMIT_DELAY,
        clock_interval=CLOCK_INTERVAL,
        spare_interval=SPARE_INTERVAL,
        early_bytes_max=EARLY_BYTES_MAX,
        lease_reads=lease_reads,
        clock_step=clock_step(),
    )


def _checked_build(build: object, adapter: MachineAdapter) -> str:
    if build is None:
        return default_build(adapter)
    if build is False:
        return ""
    # A build that was read from a file or from a command ends with a line break.
    name = build.strip() if isinstance(build, str) else ""
    if not (0 < len(name) <= _BUILD_CHARACTERS_MAX and name.isprintable()):
        raise UsageError(
            f"build must be a string of 1 to {_BUILD_CHARACTERS_MAX} printable characters that identifies "
            f"the code, such as a Git commit, or False, not {build!r:.100}"
        )
    if not Build(name).is_named:
        raise UsageError(f"the name {name!r} is reserved: leave build out to get the automatic build")
    return name


def _checked_backups(backups: object, data_dir: Path | str | None) -> Backups | None:
    if backups is None:
        return None
    if not isinstance(backups, Backups):
        raise UsageError("backups must be an oarlock.Backups, as in oarlock.Backups('s3://bucket/shop')")
    if data_dir is None:
        raise UsageError(
            "backups needs a data_dir, from which they are taken and into which they are restored"
        )
    location = resolved(str(backups.location), Path())
    if not is_url(location) and Path(normpath(location)).is_relative_to(abspath(data_dir)):
        raise UsageError(f"the backups in {location} would be lost with data_dir: choose another location")
    return msgspec.structs.replace(backups, location=location)


def _adapter_for(machine: Any, shared: bool) -> MachineAdapter:
    if shared and is_machine(machine):
        raise UsageError(
            f"with shared=True, pass the class {type(machine).__name__}, not an instance: only the member's "
            "process may open the files of a Machine"
        )
    check_unused(machine)
    if shared and isinstance(machine, type) and (empty := stand_in(machine)) is not None:
        return MachineAdapter(BytesBackend(empty))
    return MachineAdapter(machine)
