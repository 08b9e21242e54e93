"""Starts the member of a `Replica`: a `Node` with the state machine and the monitoring pages."""

import asyncio
import logging
import random
import ssl
import time
from collections.abc import Callable
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from oarlock.errors import DataDirError, UsageError
from oarlock.host.addresses import advertised_urls, is_loopback, parse_peer_url
from oarlock.host.advice import wording
from oarlock.host.clock import monotonic
from oarlock.host.concurrency.background import allow_at_exit
from oarlock.library import type_reference
from oarlock.library.backup.settings import Backups
from oarlock.library.backup.source import StoreSource
from oarlock.library.config_files import Credentials
from oarlock.library.connections import connection_problem, disk_problem
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.identity import DEFAULT_TOKEN, BootstrapArguments
from oarlock.library.in_thread import in_thread
from oarlock.library.member.argument_warnings import warn_about_cluster, warn_if_loopback
from oarlock.library.member.handover import when_released
from oarlock.library.member.listed_address import listed_host
from oarlock.library.member.monitoring import Listen, MoreMetrics, Pages, serve_pages
from oarlock.library.member.tie_breaker import pass_leadership_on
from oarlock.library.security import ServeSettings
from oarlock.machine import Machine
from oarlock.machine.backends.base import Backend
from oarlock.machine.built_in.tenure import AUTOMATIC
from oarlock.monitoring.health import catch_up
from oarlock.monitoring.pause_findings import StarvationLog
from oarlock.node.node import Node
from oarlock.node.parting import STOP_SECONDS
from oarlock.node.ports import Application, Environment, NodeSettings, OnRoundTrip
from oarlock.node.rules import State
from oarlock.node.self_adding import Callers
from oarlock.raft import Config, Member
from oarlock.runtime.abilities import Abilities
from oarlock.runtime.owner import Services
from oarlock.runtime.pauses import watch_pauses
from oarlock.runtime.replacement import is_lost_voter
from oarlock.runtime.runtime import Runtime
from oarlock.runtime.settings import UNWATCHED_INTERVAL, Host, MemberAttributes, RuntimeLimits, SnapshotPolicy
from oarlock.runtime.status import Status
from oarlock.storage import DataDir
from oarlock.storage.archive import Archive
from oarlock.tls import Certificates, client_context, server_context
from oarlock.tls.secret import Secrets
from oarlock.transport import Address, TcpTransport

_log = logging.getLogger("oarlock.library")

_RETRY_SECONDS = 0.1
_TRIM_SECONDS = 2.0


class Assembly(msgspec.Struct, frozen=True, kw_only=True):
    """Creates and starts the components of one `Replica` from its settings.

    Raises:
        UsageError: An address is an https URL, but there is no certificate; or certificates are given that
            the secret would leave unused.
    """

    origin: BootstrapArguments
    data_dir: Path | None
    """None: keep everything in memory."""
    address: Address
    """The listen address for peer traffic."""
    monitor: Address | None
    """The listen address for the monitoring pages."""
    certificates: Certificates
    config: Config
    """The core's settings. The `id` field is ignored, because the member's ID is determined later."""
    own: MemberAttributes
    policy: SnapshotPolicy | None
    limits: RuntimeLimits
    skip_bootstrap_check: bool = msgspec.field(name="skip_founding_check")  # its name in a `Hello`
    auto_replace: bool = True
    auto_upgrade: bool = True
    build: str = ""
    """The name of the member's build, `AUTOMATIC`, or "" for none."""
    serving: ServeSettings | None = None
    secrets: Secrets | None = None
    """If set, they protect all peer traffic, and `certificates` protect none of it."""
    tie_breaker: bool = False
    unload: Callable[[], list[Any]] | None = None
    """See `Abilities.unload`. It is only for a state machine that no application reads directly."""
    guesses_address: bool = False
    """Whether the host in the peer URL is only that of the default route, because no argument has one."""
    backups: Backups | None = None

    def __post_init__(self) -> None:
        needs = "needs tls=oarlock.Certificates(cert_file=…, key_file=…)"
        has_https_pages = self.monitor is not None and self.monitor.tls
        if self.address.tls and not (self.certificates.cert_file or self.secrets):
            raise UsageError(f"listening on {self.address} {needs}, or secret=…")
        if has_https_pages and not self.certificates.cert_file:
            raise UsageError(f"listening on {self.monitor} {needs}")
        if self.secrets and self.certificates != Certificates() and not has_https_pages:
            raise UsageError(
                "give either secret or tls, because members with a secret use no other certificates among "
                "themselves. The certificates for remote clients go into serve_tls"
            )
        hosts = self.address.host, parse_peer_url(self.origin.peer_url).host
        if self.origin.bootstrap_expect and not (self.authenticates_peers or all(map(is_loopback, hosts))):
            raise UsageError(
                "bootstrap_expect lets members add themselves, so beyond loopback it needs secret=…, or "
                "tls=… with a trusted_ca_file"
            )

    @property
    def has_named_build(self) -> bool:
        return self.build not in ("", AUTOMATIC)

    @property
    def authenticates_peers(self) -> bool:
        """Whether only callers with the secret, or a certificate of a trusted CA, can use the peer port."""
        return self.secrets is not None or (self.address.tls and bool(self.certificates.trusted_ca_file))

    def require_peer_authentication(self) -> None:
        """Raise `UsageError` if callers on other hosts could use the peer port without a credential.

        This is not part of `__post_init__`, which also runs when a shared member decodes a worker's settings.
        Each worker decides for itself whether it skips the check.
        """
        if not (self.authenticates_peers or is_loopback(self.address.host)):
            raise UsageError(
                f"whoever can connect to {self.address} could read and change all data, because this member "
                f"does not authenticate its peers: {wording().how_to_authenticate_peers}. If a service mesh "
                "authenticates them, or until a running cluster can switch, pass "
                f"{wording().skip_authentication_setting}. If all members run on this machine, listen on "
                "127.0.0.1 instead"
            )

    async def start(
        self,
        machine: CheckedMachine,
        services: Services,
        parts: AsyncExitStack,
        metrics: MoreMetrics = tuple,
        describe: Callable[[Status], Status] = lambda status: status,
    ) -> tuple[Runtime, Listen]:
        """Recover the stored state, and start participating in the cluster.

        The runtime receives and applies entries as soon as the caller waits for anything. So the caller has
        to start its `Components` first, and only then waits for the monitoring server.

        Args:
            parts: Collects the cleanup callbacks.
            describe: See `Application.describe`.

        Raises:
            UsageError, StorageError: See `Replica.start`.
        """
        await warn_if_loopback(self.address)
        if self.origin.bootstrap_expect:
            allow_at_exit(STOP_SECONDS)
        return await when_released(
            self.data_dir, lambda: self._start(machine, services, parts, metrics, describe)
        )

    async def at_listed_address(self) -> Assembly:
        """Return these settings with the address that DNS has for this machine, in place of a guessed one."""
        if not self.guesses_address:
            return self
        replace, guess = msgspec.structs.replace, parse_peer_url(self.origin.peer_url)
        host, address = await listed_host(self.origin.join, guess.host), self.address
        if address.host == guess.host:
            address = address._replace(host=host)
        elif (":" in host) != (":" in address.host):
            return self  # It listens on all addresses, but only on those of the other family.
        url, serving = str(guess._replace(host=host)), self.serving
        return replace(
            self,
            origin=replace(self.origin, peer_url=url),
            address=address,
            own=replace(self.own, client_urls=advertised_urls(self.monitor, url)),
            serving=serving and replace(serving, advertised=advertised_urls(serving.serve, url)),
        )

    async def _peer_contexts(self) -> tuple[ssl.SSLContext | None, ssl.SSLContext]:
        """Return the TLS contexts for inbound and for outbound peer connections."""
        if self.secrets is not None:
            return await asyncio.to_thread(self.secrets.contexts)
        inbound = server_context(self.certificates) if self.address.tls else None
        return inbound, client_context(self.certificates)

    def _config_for(self, backend: Backend) -> Config:
        """Return the core's settings for a kind of state."""
        # These stay out of `config`, which a worker sends in its `Hello`, and a shared member compares.
        return msgspec.structs.replace(
            self.config, keep_uncovered=backend.may_omit_state, unwatched_interval=UNWATCHED_INTERVAL
        )

    async def _start(
        self,
        machine: CheckedMachine,
        services: Services,
        parts: AsyncExitStack,
        metrics: MoreMetrics,
        describe: Callable[[Status], Status],
    ) -> tuple[Runtime, Listen]:
        origin = self.origin
        callers = Callers.of(self.address.host, authenticated=self.authenticates_peers)
        settings = NodeSettings(
            name=origin.name,
            peer_urls=(origin.peer_url,),
            data_dir=self.data_dir,
            bootstrap=origin.bootstrap,
            join=origin.join,
            peers=origin.members or (Member(0, origin.name, (origin.peer_url,)),),
            config=self._config_for(machine.adapter.backend),
            own=self.own,
            policy=self.policy,
            limits=self.limits,
            skip_bootstrap_check=self.skip_bootstrap_check,
            auto_replace=self.auto_replace,
            add_self=origin.add_self,
            max_voters=origin.max_voters,
            bootstrap_expect=origin.bootstrap_expect,
            token=origin.known_token,
            names_token=origin.token != DEFAULT_TOKEN,
            callers=callers,
            is_local=callers is Callers.LOCAL,
        )
        ssl_server, ssl_client = await self._peer_contexts()
        # If snapshots may be refused, the core keeps the entries after its own, and needs them at the start.
        backend = machine.adapter.backend
        rereads = backend.can_snapshot and not backend.may_omit_state and backend.stage is None
        backups = None
        if self.backups and self.data_dir:
            has_file = isinstance(self.certificates.cert_file, Credentials)
            backups = StoreSource(self.backups, origin, self.data_dir, machine, has_file)
        environment = Environment(
            log_options=lambda: {"rereads": rereads},
            make_transport=partial(self._make_transport, ssl_server, ssl_client),
            ssl_client=ssl_client,
            host=partial(Host, clock=monotonic),
            probes_disk=True,
            watches_former_peers=True,
            surveys=True,
            backups=backups,
        )
        application = _Embedded(self, machine, services, describe)
        node = Node(settings, application, environment)
        async with AsyncExitStack() as opened:
            listen = application.prepare_pages(node, opened, metrics)
            try:
                runtime = await node.start()
            except DataDirError as error:
                if isinstance(error.__cause__, BlockingIOError):
                    advice = wording().if_directory_in_use
                    raise DataDirError(f"{error}; {advice}") from error.__cause__
                raise
            opened.push_async_callback(node.close)
            parts.push_async_exit(opened.pop_all())
        return runtime, listen

    async def _make_transport(
        self,
        ssl_server: ssl.SSLContext | None,
        ssl_client: ssl.SSLContext,
        cluster_id: int,
        member_id: int,
        on_round_trip: OnRoundTrip,
    ) -> TcpTransport:
        return TcpTransport(
            cluster_id,
            member_id,
            listen=[(self.address.host, self.address.port)],
            random=random.Random(),
            silence_max=self.config.election_timeout,
            on_round_trip=on_round_trip,
            ssl_server=ssl_server,
            ssl_client=ssl_client,
        )


async def _keep_trimmed(archive: Archive) -> None:
    """Delete what has expired, and yield to other programs that fill the disk."""
    while True:
        await asyncio.sleep(_TRIM_SECONDS)
        if archive.size:
            await in_thread(archive.trim)


class _Embedded(Application):
    """Wraps an application's state machine, which cannot be reopened once it has applied an entry."""

    def __init__(
        self,
        assembly: Assembly,
        machine: CheckedMachine,
        services: Services,
        describe: Callable[[Status], Status],
    ) -> None:
        self._assembly = assembly
        self._machine = machine
        self._services = services
        self._describe = describe
        self._pages: Pages | None = None
        self._is_new = False

    def prepare_pages(self, node: Node, parts: AsyncExitStack, metrics: MoreMetrics) -> Listen:
        """Prepare the monitoring server, which needs the node that was built with this application."""
        self._pages = serve_pages(node, self._assembly.monitor, self._assembly.certificates, parts, metrics)
        return partial(asyncio.sleep, 0) if self._pages is None else self._pages.listen

    def on_state(self, state: State) -> None:
        if self._pages is not None:
            self._pages.begin()

    def describe(self, status: Status) -> Status:
        return self._describe(status)

    @property
    def can_reopen(self) -> bool:
        return not self._machine.applied_index

    def open(self, directory: DataDir | None, parts: AsyncExitStack) -> Machine:
        self._is_new = directory is None or directory.created
        if directory is not None:
            directory.mark_extended()  # 0.1 would skip the commands that it does not know
            policy = self._assembly.policy or SnapshotPolicy()
            archive = directory.open_archive(policy.archive_seconds, policy.archive_bytes, time.time)
            self._machine.directory, self._machine.archive = directory, archive
            parts.callback(self._machine.sync_records)
        path = None if directory is None else str(directory.path)
        self._machine.adapter.backend.open(path, is_new=self._is_new)
        return self._machine

    def abilities(self, machine: Machine) -> Abilities:
        return self._machine.abilities(unload=self._assembly.unload)

    def services(self) -> Services:
        return self._services

    def explain_timeout(self, runtime: Runtime) -> str:
        return connection_problem(runtime) or disk_problem(runtime)

    async def serve(self, runtime: Runtime, parts: AsyncExitStack) -> None:
        self._check_identity(runtime)
        warn_about_cluster(self._assembly.origin, runtime, is_new=self._is_new)
        if self._assembly.origin.bootstrap_expect and self._assembly.data_dir is not None:
            runtime.removed.add_done_callback(self._explain_removal)
        loop = asyncio.get_running_loop()
        parts.callback(loop.create_task(catch_up(runtime, _RETRY_SECONDS)).cancel)
        starvation = StarvationLog(runtime.status, is_shared=type_reference.in_member)
        parts.callback(runtime.spawn(watch_pauses(runtime, starvation.report)).cancel)
        if (archive := self._machine.archive) is not None:
            parts.callback(runtime.spawn(_keep_trimmed(archive)).cancel)
            if self._is_snapshot_reproducible(runtime):
                # If each restart archived a snapshot, the one from before a mistake would soon have to go.
                archive.do_without(self._machine.adapter.replaced_at)
        if self._assembly.tie_breaker:
            parts.callback(runtime.spawn(pass_leadership_on(runtime)).cancel)

    def _is_snapshot_reproducible(self, runtime: Runtime) -> bool:
        """Whether any code can compute the loaded snapshot from an earlier one, as it can for statements."""
        adapter, backend = self._machine.adapter, self._machine.adapter.backend
        has_gap = runtime.raft.log.base_index >= adapter.replaced_at
        return adapter.logs_statements and backend.snapshot_engine == backend.engine and not has_gap

    def _explain_removal(self, removed: asyncio.Future[str]) -> None:
        # Once a member's successor has been evicted, the cluster cannot tell these two causes apart.
        if not removed.cancelled():
            _log.warning(
                "%s: this data cannot rejoin the cluster, because its member was removed, or was replaced "
                "while it ran on another volume. To add the member again, start it with an empty data "
                "directory",
                self._assembly.data_dir,
            )

    def _check_identity(self, runtime: Runtime) -> None:
        """Raise `DataDirError` if the data directory belongs to another member."""
        origin, data_dir = self._assembly.origin, self._assembly.data_dir
        member = runtime.configuration.member(runtime.node_id)
        if member is not None and member.name not in ("", origin.name) and not is_lost_voter(member):
            raise DataDirError(
                f"{data_dir}: belongs to member {member.name!r}, not to {origin.name!r}: "
                "give this member its own data directory, or the name with which it was created"
            )
        bootstrap = origin.bootstrap
        foreign = bootstrap is not None and runtime.cluster_id != bootstrap.cluster_id
        # A replacement's log is empty until its first data arrives, and its cluster may have superseded the
        # initial cluster.
        has_joined = self._is_new or runtime.owner.was_bootstrapped
        if foreign and not has_joined and not runtime.raft.log.last_index:
            raise DataDirError(
                f"{data_dir}: belongs to cluster {runtime.cluster_id:x}, which has different initial "
                "members or a different token, and its log is empty: give this member its own data "
                "directory, or the initial_cluster and token with which it was created"
            )
