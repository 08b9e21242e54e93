"""`connect`: calls a cluster's state machine from a program without an event loop."""

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Self, overload

from oarlock.errors import RequestError
from oarlock.library.named.state.structures import Structures
from oarlock.library.remote import client as remote
from oarlock.library.remote.client import Target
from oarlock.machine import Machine, StateMachine
from oarlock.sync.background import wait
from oarlock.sync.handle import ClusterHandle
from oarlock.sync.named import ByName
from oarlock.sync.recipes import INSTEAD
from oarlock.tls import Certificates


class RemoteClient[M: StateMachine | Machine](ClusterHandle[M]):
    """A client of a cluster, with the methods of `oarlock.RemoteClient`. See `connect`.

    Any number of threads can use the client at the same time. A forked child gets its own connection.
    """

    def __init__(self, client: remote.RemoteClient[M]) -> None:
        super().__init__(client)
        self._client = client
        self._process = os.getpid()

    def __repr__(self) -> str:
        return repr(self._client)

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The member URLs that the client uses: both the configured and the discovered ones."""
        return self._client.endpoints

    @property
    def endpoint(self) -> str | None:
        """The URL of the member to which the client is connected, or None."""
        return self._client.endpoint

    def start(self) -> None:
        """Connect now, instead of with the first request. A `with` block calls `start` and `close`."""
        wait(self._client.start, INSTEAD, self._timeout)
        self._process = os.getpid()

    def close(self) -> None:
        """Disconnect. Pending requests fail with `Stopped`, and held locks are lost. Idempotent."""
        wait(self._client.close, INSTEAD)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        if os.getpid() == self._process:  # a forked child leaves the block, but the parent is still in it
            self.close()

    def _connected(self) -> remote.RemoteClient[M]:
        with suppress(RequestError):
            wait(self._client.start, INSTEAD, self._timeout)
        return self._client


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
    """Return a client that calls a cluster's state machine over the network: see `oarlock.connect`.

    Example::

        with connect(Inventory, "https://10.0.0.1:7101", tls=tls, token_file="token") as client:
            client.submit(Inventory.add, "oar", 5)
    """
    client = remote.connect(
        machine, endpoints, tls=tls, token_file=token_file, request_timeout=request_timeout
    )
    return Cluster(client) if isinstance(client, remote.Cluster) else RemoteClient(client)
