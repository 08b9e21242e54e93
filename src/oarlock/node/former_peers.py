"""Lets a recovered member notice that a former peer serves another cluster with the same data.

After a forced recovery, a member no longer dials its former peers. If an operator has recovered several
members, none would meet another, and clients with the same endpoints would use different clusters. So the
recovery records the former peers in the file FORMER, and the member keeps asking them for their history.
A conflict is only reported, like any other: see `oarlock.node.history`.
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from oarlock.errors import DataLost, UsageError, WireError
from oarlock.host.addresses import parse_peer_url
from oarlock.host.files import FileHeld
from oarlock.node.history import CONFLICT_SECONDS, HistoryTracker
from oarlock.node.ports import Environment
from oarlock.node.rules import HistoryRelation, are_rivals
from oarlock.raft import NOBODY, Member, NodeId
from oarlock.runtime.runtime import Runtime
from oarlock.storage.datadir import read_file, write_file
from oarlock.storage.files import Files
from oarlock.transport.joining import exchange_handshake
from oarlock.wire.framing import PROTOCOL_VERSION, PROTOCOL_VERSION_OLDEST
from oarlock.wire.handshake import Hello, HelloRejected, History, Origin

FORMER = "FORMER"
_OFTEN_SECONDS, _RARELY_SECONDS = CONFLICT_SECONDS / 2, 60.0
"""The intervals between two questions. Asking often keeps a conflict in the status without a gap."""
_OFTEN_FOR_SECONDS, _RARELY_FOR_SECONDS = 60 * 60, 30 * 24 * 60 * 60
"""Until how long after the recovery each interval applies. A conflict is watched for as long as it lasts."""
_ANSWER_SECONDS = 10.0


class _Content(msgspec.Struct, frozen=True):
    cluster_id: int
    peers: tuple[tuple[NodeId, str], ...]


def read_former_peers(files: Files, directory: Path, cluster_id: int) -> tuple[tuple[NodeId, str], ...]:
    """Return the ID and the URL of each former peer; nothing if the file is missing or unreadable.

    Raises `FileHeld` if another program holds the file.
    """
    try:
        found = read_file(files, directory / FORMER, _Content)
    except FileHeld:
        raise
    except DataLost, OSError:
        return ()
    return found.peers if found is not None and found.cluster_id == cluster_id else ()


def write_former_peers(
    files: Files, directory: Path, old_cluster_id: int, cluster_id: int, others: Iterable[Member]
) -> None:
    """Record the peers that a recovery leaves behind, and those of earlier recoveries. Raises OSError."""
    peers = [(member.id, url) for member in others for url in member.peer_urls]
    peers += read_former_peers(files, directory, old_cluster_id)
    by_url = {url: (peer, url) for peer, url in reversed(peers)}
    write_file(files, directory, FORMER, _Content(cluster_id, tuple(by_url.values())))


class FormerPeers:
    """Asks the former peers of one running member for their histories."""

    def __init__(self, runtime: Runtime, history: HistoryTracker, environment: Environment) -> None:
        self._runtime = runtime
        self._history = history
        self._environment = environment

    async def watch(self, peer: NodeId, url: str) -> None:
        """Report a rival cluster at one address, until the recovery is long past."""
        while True:
            is_rival = await self._finds_rival(peer, url)
            age = self._environment.date() - self._history.current().began
            if not is_rival and age > _RARELY_FOR_SECONDS:
                return
            await asyncio.sleep(_OFTEN_SECONDS if is_rival or age < _OFTEN_FOR_SECONDS else _RARELY_SECONDS)

    async def _finds_rival(self, peer: NodeId, url: str) -> bool:
        if any(url in member.peer_urls for member in self._runtime.configuration.members):
            return False  # The transport dials this address, and compares the histories itself.
        own = self._history.current()
        # The address may have passed to an unrelated cluster, which sees no conflict with a blank history.
        theirs = await self._introduce(url, History(own.cluster_id, origin=Origin.BOOTSTRAP))
        if theirs is None or not are_rivals(own, theirs):
            return False
        self._history.refuse(peer, theirs, HistoryRelation.OTHER)
        # The old cluster dials this member itself, and must also act on what it finds: see `needs_no_op`.
        if theirs.cluster_id != own.parent[0]:
            await self._introduce(url, own)  # The other side then reports the conflict, too.
        return True

    async def _introduce(self, url: str, history: History) -> History | None:
        """Begin a handshake that no member accepts or yields to, and return the history in the reply."""
        versions = PROTOCOL_VERSION_OLDEST, PROTOCOL_VERSION
        hello = Hello(*versions, history.cluster_id, self._runtime.node_id, NOBODY, history=history)
        with suppress(OSError, WireError, UsageError):
            async with asyncio.timeout(_ANSWER_SECONDS):
                address, context = parse_peer_url(url), self._environment.ssl_client
                answer = await exchange_handshake(address, replace(hello, learner=True), context)
            return answer.history if isinstance(answer, HelloRejected) else None
        return None
