"""`connect`: calls a cluster's state machine from any machine, without being a member."""

import os
from collections.abc import Callable, Generator, Sequence
from pathlib import Path
from typing import Any, Self, cast, overload
from weakref import WeakSet

from oarlock.errors import UsageError
from oarlock.library.handle import ClusterHandle, check_unused, mark_used
from oarlock.library.named.client.by_name import ByName
from oarlock.library.named.state.structures import Structures
from oarlock.library.remote.access import LinkAccess
from oarlock.library.remote.endpoints import Endpoints
from oarlock.library.remote.failover import FailoverLink
from oarlock.library.remote.failures import known_to
from oarlock.library.remote.interface import Interface
from oarlock.library.remote.messages import (
    REQUEST_BYTES_MAX,
    GetConfiguration,
    decode_configuration,
)
from oarlock.library.remote.settings import find_endpoints
from oarlock.machine import Machine, StateMachine
from oarlock.machine.byte_commands import is_machine, stand_in
from oarlock.raft import Configuration
from oarlock.tls import Certificates

Target = str | Path | Sequence[str] | None
"""A client's file, or the URLs of members, or None for those in the environment."""

from_environment: WeakSet[RemoteAccess] = WeakSet()
"""The clients that were given no endpoints, and that the pytest fixture therefore redirects."""


class RemoteAccess(LinkAccess[FailoverLink]):
    """Provides access to a cluster through any member that is reachable over TCP."""

    command_bytes_max = REQUEST_BYTES_MAX

    def __init__(self, interface: Interface, endpoints: Endpoints, timeout: float) -> None:
        super().__init__(interface, timeout)
        self.endpoints = endpoints
        self._find_class = known_to(interface.machines.values())

    def _new_link(self) -> FailoverLink:
        return FailoverLink(self.endpoints, self._find_class, self._seen)

    async def start(self) -> None:
        await self._connect(self._timeout)

    async def redirect(self, endpoints: Endpoints) -> None:
        """Forget the cluster, and use another one from the next request on. Call this on `loop`."""
        link, self._link, self._seen, self.endpoints = self.link, None, self._nothing_seen(), endpoints
        if link is not None:
            await link.close()

    def outage(self) -> str:
        link = self.link
        return link.obstacle() if link is not None and link.failover.in_outage else ""

    def member_name(self) -> str:
        link = self.link
        return str(link.failover.address) if link is not None and link.is_connected else ""

    def applied_index(self) -> int:
        self.check()
        link = self.link
        return self._seen.index if link is not None and link.was_connected else -1

    async def configuration(self) -> Configuration:
        return decode_configuration(await self.ask(GetConfiguration, self._timeout, repeat=True))


class RemoteClient[M: StateMachine | Machine](ClusterHandle[M]):
    """A network client with the request API of a `Replica`, for members with `serve=…`. See `connect`."""

    _access: RemoteAccess

    def __repr__(self) -> str:
        return f"<RemoteClient of {type(self.machine).__name__} at {', '.join(self.endpoints)}>"

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The member URLs that the client uses: both the configured and the discovered ones."""
        return tuple(map(str, self._access.endpoints.all))

    @property
    def endpoint(self) -> str | None:
        """The URL of the member to which the client is connected, or None."""
        return self._access.member_name() or None

    async def start(self) -> None:
        """Connect now, instead of with the first request. ``async with`` calls this and `close`.

        Raises:
            UsageError: The members reject the client's token or certificate, or the client does not trust
                their certificates.
            RequestTimeout: No member with a quorum was reachable. The error message gives the reason for each
                endpoint.
        """
        await self._access.start()

    async def close(self) -> None:
        """Disconnect. Pending requests fail with `Stopped`, and held locks are lost. Idempotent."""
        await self._close()

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()


class Cluster(RemoteClient[Structures], ByName):
    """A client for the locks and named structures that ready members serve. See `connect`."""


@overload
def connect(
    machine: Target = None,
    *,
    tls: Certificates | None = None,
    token_file: Path | str | None = None,
    request_timeout: float = 5.0,
) -> Cluster: ...


@overload
def connect[M: StateMachine | Machine](
    machine: Callable[[], M] | M,
    endpoints: Target = None,
    *,
    tls: Certificates | None = None,
    token_file: Path | str | None = None,
    request_timeout: float = 5.0,
) -> RemoteClient[M]: ...


def connect(
    machine: Any = None,
    endpoints: Target = None,
    *,
    tls: Certificates | None = None,
    token_file: Path | str | None = None,
    request_timeout: float = 5.0,
) -> RemoteClient[Any]:
    """Return a client that calls a cluster's state machine over the network.

    ::

        async with oarlock.connect(Inventory, "https://10.0.0.1:7101", tls=tls, token_file="token") as client:
            await client.submit(Inventory.add, "oar", 5)

    The client connects with its first request, fails over between members, and runs each command exactly
    once. It may be created at import time, and shared by all threads, event loops and forked children.

    Args:
        machine: The class of the state machine, or a new instance. The class only provides the method
            signatures, and may be an older version than the members' class. Omit it for ready members, as
            in ``connect("client.toml")``, to get a `Cluster`.
        endpoints: The `serve` URLs of one or more members, as a list or separated by commas. The client
            discovers the remaining members automatically. Or a client's file from `oarlock replica init`,
            or its content, as text or in base64.
            The default is `OARLOCK_CLUSTER`, or else the member at 127.0.0.1:7101.
        tls: For https URLs: the `trusted_ca_file` that verifies members and, for mutual TLS, the client's
            certificate. By default, the system's certificate authorities are trusted.
        token_file: A file whose first token the members accept. `#` starts a comment.
        request_timeout: The timeout in seconds for each request, including failovers.

    Raises:
        UsageError: An argument is invalid, or would send unencrypted traffic over the network.
    """
    if not request_timeout > 0:
        raise UsageError(f"request_timeout must be a positive number of seconds, not {request_timeout}")
    if machine is None or (endpoints is None and isinstance(machine, str | os.PathLike | list | tuple)):
        machine, endpoints = Structures, endpoints if machine is None else cast(Target, machine)
    known = find_endpoints(endpoints, tls, token_file)
    if (empty := stand_in(machine)) is not None:
        access = RemoteAccess(Interface(empty), known, request_timeout)
        return RemoteClient(access, empty, request_timeout)
    instance: Any = machine if isinstance(machine, StateMachine) else _instantiate(machine)
    check_unused(instance)
    access = RemoteAccess(Interface(instance), known, request_timeout)
    mark_used(instance)
    if endpoints is None:
        from_environment.add(access)
    return (Cluster if isinstance(instance, Structures) else RemoteClient)(access, instance, request_timeout)


def _instantiate(kind: Any) -> Any:
    try:
        instance = kind()
    except TypeError as error:
        raise UsageError(
            f"connect needs a StateMachine class that takes no arguments, or an instance: {error}"
        ) from error
    if not (isinstance(instance, StateMachine) or is_machine(instance)):
        what = f"the class {instance.__name__}" if isinstance(instance, type) else repr(instance)[:100]
        raise UsageError(f"a state machine must be an instance of a StateMachine subclass, not {what}")
    return instance
