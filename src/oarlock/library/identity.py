"""Determines the identity of a `Replica` from its data directory, its arguments or the cluster.

The IDs of founding members are derived from their names and the cluster's token, so every member can compute
them. Members that are added later get random IDs. So if the name of a removed member is used again, the new
member still has a different ID. From a member's second start on, its IDs come from its data directory.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from ssl import SSLContext

import msgspec

from oarlock.errors import UsageError
from oarlock.raft import Configuration, Member
from oarlock.raft.membership import MEMBERS_MAX
from oarlock.storage import DataDir
from oarlock.storage.lost_data import lost_data, remembered_peers, remove_lost_data, reserved, urls_in
from oarlock.storage.survivor import complete_recovery
from oarlock.transport import parse_peer_url
from oarlock.transport.identity import Identity, join_cluster, return_to_cluster


class Origin(msgspec.Struct, frozen=True):
    """The arguments that determine the IDs of a new `Replica`: it either founds a cluster or joins one."""

    name: str
    token: str
    peer_url: str
    """The URL at which the other members reach this one."""
    founders: tuple[Member, ...] = ()
    """The members of the initial cluster. Empty if this member joins a cluster."""
    join: tuple[str, ...] = ()
    """Peer URLs of members of the cluster to join."""

    @classmethod
    def of(
        cls,
        name: str,
        token: str,
        initial_cluster: Mapping[str, str] | str | None,
        join: str | Sequence[str] | None,
        peer_url: str | None,
    ) -> Origin:
        """Check the arguments of a `Replica`. Raises `UsageError`."""
        if (initial_cluster is None) == (join is None):
            raise UsageError("give either initial_cluster, to found a cluster, or join, to join one")
        if not name:
            raise UsageError("name must not be empty")
        if join is not None:
            urls = (join,) if isinstance(join, str) else tuple(join)
            if not urls:
                raise UsageError("join must not be empty: give the peer URL of a member")
            if peer_url is None:
                raise UsageError("join needs peer_url: the URL with which this member was added")
            for url in (peer_url, *urls):
                parse_peer_url(url)
            return cls(name, token, peer_url, join=urls)
        if peer_url is not None:
            raise UsageError("peer_url is only for join: initial_cluster already has this member's URL")
        founders = founding_members(initial_cluster or {}, token)
        own = next((member for member in founders if member.name == name), None)
        if own is None:
            known = ", ".join(member.name for member in founders)
            raise UsageError(f"name {name!r} is not in initial_cluster, which has {known}")
        return cls(name, token, own.peer_urls[0], founders)

    @property
    def founded_cluster(self) -> int:
        """The ID of the cluster that `founders` found."""
        return cluster_id(self.token, (founder.name for founder in self.founders))

    def other_members(self, data_dir: Path, lost: BaseException) -> tuple[str, ...]:
        """Return the peer URLs of all other members that this one knows."""
        named = [url for founder in self.founders for url in founder.peer_urls]
        known = (*named, *self.join, *urls_in(lost), *remembered_peers(data_dir))
        return tuple(url for url in dict.fromkeys(known) if url != self.peer_url)

    async def ask_to_join(self, ssl_client: SSLContext | None, member_id: int = 0) -> Identity:
        """Ask the members at `join` for this member's identity. Raises `UsageError`.

        Args:
            member_id: The ID that this member has already; 0: none.
        """
        return await join_cluster(self.join, (self.peer_url,), self.name, ssl_client, member_id=member_id)


async def identify(origin: Origin, data_dir: Path | None, ssl_client: SSLContext | None) -> Identity:
    """Determine a member's identity.

    Args:
        ssl_client: The TLS context for members with https addresses.

    Raises:
        DataLost: The data must not be used, and no other member is known.
        UsageError: The members that were asked do not know this one, or none could be reached.
        DataDirError: The data directory cannot be read.
    """
    if data_dir is not None:
        complete_recovery(data_dir)
    if data_dir is not None and (lost := lost_data(data_dir)) is not None:
        others = origin.other_members(data_dir, lost)
        with reserved(data_dir):
            identity = await return_to_cluster(lost, others, (origin.peer_url,), origin.name, ssl_client)
            remove_lost_data(data_dir)
        return identity
    founders = origin.founders
    found = None if data_dir is None else DataDir.identity(data_dir)
    if not founders:
        return Identity(*found.ids, None) if found else await origin.ask_to_join(ssl_client)
    cluster, member = found.ids if found else (origin.founded_cluster, member_id(origin.token, origin.name))
    configuration = Configuration(voters=tuple(founder.id for founder in founders), members=founders)
    # A member that has returned with a new ID belongs to the cluster, but has not founded it.
    founds = cluster == origin.founded_cluster and member in configuration.voters
    return Identity(cluster, member, configuration if founds else None, founders)


def member_id(token: str, name: str) -> int:
    """Derive a founding member's ID from its name, so that it stays the same if the address changes."""
    return _derived_id(b"member", token, name)


def cluster_id(token: str, names: Iterable[str]) -> int:
    """Derive the ID of the cluster that these members found."""
    return _derived_id(b"cluster", token, *sorted(names))


def _derived_id(kind: bytes, *parts: str) -> int:
    """Hash the parts to 64 bits, never 0."""
    digest = hashlib.blake2b(digest_size=8, person=kind)
    for part in parts:
        data = part.encode()
        digest.update(len(data).to_bytes(8, "big") + data)  # with lengths, ("a", "bc") and ("ab", "c") differ
    return int.from_bytes(digest.digest(), "big") or 1


def founding_members(initial_cluster: Mapping[str, str] | str, token: str) -> tuple[Member, ...]:
    """Return all members of the initial cluster, sorted by ID. Raises `UsageError`."""
    if isinstance(initial_cluster, str):
        pairs = [part.strip().partition("=") for part in initial_cluster.split(",") if part.strip()]
        addresses = {name: url for name, _, url in pairs}
        if len(addresses) != len(pairs):
            raise UsageError(f"initial_cluster {initial_cluster!r}: a name is listed twice")
    elif isinstance(initial_cluster, Mapping):
        addresses = dict(initial_cluster)
    else:
        raise UsageError("initial_cluster: write {name: url, …} or 'name=http://host:port,…'")
    if not addresses:
        raise UsageError("initial_cluster must not be empty: give the name and peer URL of every member")
    if len(addresses) > MEMBERS_MAX:
        raise UsageError(f"initial_cluster has {len(addresses)} members, but at most {MEMBERS_MAX} can exist")
    for name, url in addresses.items():
        if not (name and isinstance(name, str) and url and isinstance(url, str)):
            raise UsageError(f"initial_cluster: {name or url!r}: write name=http://host:port")
        parse_peer_url(url)
    if len(set(addresses.values())) != len(addresses):
        raise UsageError("initial_cluster: two members have the same URL")
    members = [Member(member_id(token, name), name, (url,)) for name, url in addresses.items()]
    return tuple(sorted(members, key=lambda member: member.id))
