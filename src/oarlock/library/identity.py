"""Derives the IDs of a `Replica`'s initial cluster from its arguments.

The IDs of the initial members are derived from their names and the cluster token, so every member can compute
them. Members that are added later get random IDs, so reusing the name of a removed member does not reuse its
ID. After the first start, a member reads its IDs from its data directory.
"""

import hashlib
from collections.abc import Iterable, Mapping, Sequence
from ipaddress import ip_address

import msgspec

from oarlock.errors import UsageError
from oarlock.host.addresses import is_loopback
from oarlock.host.own_address import address_towards, own_address
from oarlock.host.redaction import without_secrets
from oarlock.node.ports import Bootstrap
from oarlock.node.self_adding import VOTERS_DEFAULT
from oarlock.raft import Configuration, Member
from oarlock.raft.membership import MEMBERS_MAX
from oarlock.transport import parse_peer_url

DEFAULT_TOKEN = "oarlock"
_TOKEN_CHARACTERS_MAX = 256
"""Only this much of a token is compared at a join, so that it fits into a handshake."""


class BootstrapArguments(msgspec.Struct, frozen=True):
    """The arguments that determine the IDs of a new `Replica`: it bootstraps a cluster or joins one."""

    name: str
    token: str
    peer_url: str
    """The URL at which the other members reach this one."""
    members: tuple[Member, ...] = msgspec.field(default=(), name="founders")
    """The members of the initial cluster. Empty if this member joins a cluster."""
    join: tuple[str, ...] = ()
    """Peer URLs of members of the cluster to join."""
    add_self: bool = False
    max_voters: int = VOTERS_DEFAULT
    bootstrap_expect: int = 0

    @classmethod
    def of(
        cls,
        name: str,
        token: str | None,
        initial_cluster: Mapping[str, str] | str | None,
        join: str | Sequence[str] | None,
        peer_url: str | None,
        *,
        add_self: bool = False,
    ) -> BootstrapArguments:
        """Check the arguments of a `Replica`. Raises `UsageError`."""
        if (initial_cluster is None) == (join is None) and not (add_self and join is not None):
            raise UsageError("give either initial_cluster, to bootstrap a cluster, or join, to join one")
        if not name:
            raise UsageError("name must not be empty")
        token = DEFAULT_TOKEN if token is None else token
        urls = () if join is None else _join_urls(join)
        if initial_cluster is None:
            if peer_url is None:
                raise UsageError("join needs peer_url: the URL at which the others reach this member")
            parse_peer_url(peer_url)
            return cls(name, token, peer_url, join=urls, add_self=add_self)
        if peer_url is not None:
            raise UsageError("peer_url is only for join: initial_cluster already has this member's URL")
        members = initial_members(initial_cluster or {}, token)
        own = next((member for member in members if member.name == name), None)
        if own is None:
            known = ", ".join(member.name for member in members)
            raise UsageError(f"name {name!r} is not in initial_cluster, which has {known}")
        return cls(name, token, own.peer_urls[0], members, urls, add_self)

    def with_voters(self, max_voters: int | None, bootstrap_expect: int | None) -> BootstrapArguments:
        """Check and include two further arguments of a `Replica`. Raises `UsageError`."""
        if bootstrap_expect is not None:
            if type(bootstrap_expect) is not int or not 1 <= bootstrap_expect <= MEMBERS_MAX:
                raise UsageError(
                    f"bootstrap_expect must be a number of members from 1 to {MEMBERS_MAX}, such as 3, "
                    f"not {bootstrap_expect!r}"
                )
            if self.members:
                raise UsageError(
                    "bootstrap_expect replaces initial_cluster: remove initial_cluster, and give join"
                )
        expected = bootstrap_expect or 0
        if max_voters is None:
            max_voters = expected or VOTERS_DEFAULT
        if not isinstance(max_voters, int) or max_voters < 0:
            raise UsageError(f"max_voters must be a whole number, 0 or more, not {max_voters!r}")
        if max_voters != VOTERS_DEFAULT and not self.add_self:
            raise UsageError(
                "max_voters is only for add_self=True: otherwise, `add_member` decides who votes"
            )
        if 0 < max_voters < expected:
            raise UsageError(f"max_voters must be 0, or at least bootstrap_expect, which is {expected}")
        return msgspec.structs.replace(self, max_voters=int(max_voters), bootstrap_expect=expected)

    @property
    def may_found(self) -> bool:
        """Whether this member can bootstrap or restore a cluster, instead of only joining one."""
        return bool(self.members or self.bootstrap_expect)

    @property
    def known_token(self) -> str:
        """The token of this member's cluster, as far as the arguments tell; otherwise ""."""
        is_known = self.token != DEFAULT_TOKEN or self.members or self.bootstrap_expect
        return self.token[:_TOKEN_CHARACTERS_MAX] if is_known else ""

    @property
    def bootstrap(self) -> Bootstrap | None:
        """The cluster that this member bootstraps on its first start; None for a joining member."""
        if not self.members:
            return None
        return Bootstrap(
            cluster_id(self.token, (member.name for member in self.members)),
            member_id(self.token, self.name),
            Configuration(voters=tuple(member.id for member in self.members), members=self.members),
        )


def _join_urls(join: str | Sequence[str]) -> tuple[str, ...]:
    """Split lists as they come from a variable or a file: by commas or white space, perhaps after a BOM."""
    texts = [join] if isinstance(join, str) else [*map(str, join)]
    for text in texts:
        if "@" in text:
            parse_peer_url(text)  # This raises, without showing a password that a comma would split.
    urls = tuple(url for text in texts for url in text.lstrip("\ufeff").replace(",", " ").split())
    if not urls:
        raise UsageError("join must not be empty: give the peer URL of a member")
    for url in urls:
        parse_peer_url(url)
    return urls


def own_peer_url(join: str | Sequence[str], listen: str | None) -> str:
    """Return the URL at which the members in `join` reach this machine. Raises `UsageError` in doubt."""
    peers = [parse_peer_url(url) for url in _join_urls(join)]
    own = peers[0] if listen is None else parse_peer_url(listen)
    if listen is not None and own.host not in ("0.0.0.0", "::"):
        return listen
    try:
        host = address_towards(ip_address(peers[0].host))
    except ValueError:  # The name may not exist yet.
        host = own_address() or own_address(ipv6=True)
    is_ambiguous = is_loopback(peers[0].host) or (listen is None and len({each.port for each in peers}) > 1)
    if is_ambiguous or not host:
        raise UsageError(
            "this member cannot tell its own address: give peer_url, the URL at which the others reach it"
        )
    return str(own._replace(host=host))


def member_id(token: str, name: str) -> int:
    """Derive an initial member's ID from its name, so that the ID survives a change of address."""
    return _derived_id(b"member", token, name)


def cluster_id(token: str, names: Iterable[str]) -> int:
    """Derive the cluster ID from the names of the initial members."""
    return _derived_id(b"cluster", token, *sorted(names))


def _derived_id(kind: bytes, *parts: str) -> int:
    """Hash the arguments to a nonzero 64-bit ID."""
    digest = hashlib.blake2b(digest_size=8, person=kind)
    for part in parts:
        data = part.encode()
        digest.update(len(data).to_bytes(8, "big") + data)  # with lengths, ("a", "bc") and ("ab", "c") differ
    return int.from_bytes(digest.digest(), "big") or 1


def initial_members(initial_cluster: Mapping[str, str] | str, token: str) -> tuple[Member, ...]:
    """Return all members of the initial cluster, sorted by ID. Raises `UsageError`."""
    if isinstance(initial_cluster, str):
        pairs = [part.strip().partition("=") for part in initial_cluster.split(",") if part.strip()]
        addresses = {name: url for name, _, url in pairs}
        if len(addresses) != len(pairs):
            shown = ",".join(map(without_secrets, initial_cluster.split(",")))
            raise UsageError(f"initial_cluster {shown!r}: a name is listed twice")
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
            shown = without_secrets(str(name or url))
            raise UsageError(f"initial_cluster: {shown!r}: write name=http://host:port")
        parse_peer_url(url)
    owners: dict[str, str] = {}
    for name, url in addresses.items():
        if owners.setdefault(url, name) != name:
            raise UsageError(f"initial_cluster: two members have the same URL: {owners[url]!r} and {name!r}")
    members = [Member(member_id(token, name), name, (url,)) for name, url in addresses.items()]
    return tuple(sorted(members, key=lambda member: member.id))


def removed_member(initial: tuple[Member, ...], saved: Configuration) -> Member | None:
    """Return an initial member that its cluster no longer had when it was saved."""
    if {each.id for each in initial}.isdisjoint((*saved.ids, *saved.removed)):
        return None  # The file is from a new `init`, whose authority knows none of the earlier members.
    names = {each.name for each in saved.members}
    urls = {url for each in saved.members for url in each.peer_urls}
    for each in initial:
        # A member keeps its URL if it is wiped, and its ID and its name if it moves.
        if urls.isdisjoint(each.peer_urls) and (each.id in saved.removed or each.name not in names):
            return each
    return None
