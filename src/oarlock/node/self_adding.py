"""Members that add themselves: which of them a cluster admits, and when they become voters.

A *newcomer* names a new ID in its join request. The member that it asks adds it as a learner, with an
ordinary membership change. The learner then requests its own promotion whenever the cluster has fewer voters
than it wants. The leader refuses that request until the learner has caught up, and if the configuration has
changed since the learner counted the voters.

The IDs of newcomers begin with a fixed prefix, which tells them from the learners that an operator has added.
Those never promote themselves. Neither does a member that was a voter and has been demoted. With
`bootstrap_expect`, every learner does, because the cluster then keeps up its number of voters by itself.
"""

import enum
from collections.abc import Callable
from pathlib import Path

import msgspec

from oarlock.errors import DataLost, RequestError
from oarlock.host.addresses import is_loopback, parse_peer_url
from oarlock.raft.membership import MEMBERS_MAX
from oarlock.raft.quorum import majority
from oarlock.raft.types import Configuration, NodeId
from oarlock.runtime.own_entry import has_free_seat
from oarlock.runtime.runtime import Runtime
from oarlock.runtime.startup import AWAITS_VOTE
from oarlock.storage.datadir import read_file
from oarlock.storage.files import Files
from oarlock.wire.handshake import Join

VOTERS_DEFAULT = 5
VOTER = "VOTER"
"""The file that records that a member which has added itself was a voter."""
_PREFIX, _RANDOM_BITS = 0xADD5E1, 40
"""The form of a newcomer's ID. The IDs are stored in the log, so it must never change."""


class Callers(enum.Enum):
    """Who can use a member's peer port."""

    ANYONE = enum.auto()
    LOCAL = enum.auto()
    """The processes of this host, because the port listens only on loopback."""
    AUTHENTICATED = enum.auto()
    """Those that have the cluster's secret, or a member's certificate."""

    @classmethod
    def of(cls, listen_host: str, *, authenticated: bool) -> Callers:
        if authenticated:
            return cls.AUTHENTICATED
        return cls.LOCAL if is_loopback(listen_host) else cls.ANYONE


class VoterFile(msgspec.Struct, frozen=True):
    """The content of the file VOTER."""

    member_id: NodeId


def newcomer_id(drawn: int) -> NodeId:
    """Turn a random number into the ID of a member that adds itself."""
    return _PREFIX << _RANDOM_BITS | drawn % (1 << _RANDOM_BITS)


def has_added_itself(member_id: NodeId) -> bool:
    return member_id >> _RANDOM_BITS == _PREFIX


def is_trusted(configuration: Configuration, peer_urls: tuple[str, ...], callers: Callers) -> bool:
    """Return whether a caller with these valid URLs may change the membership, or a member's address."""
    if callers is not Callers.LOCAL:
        return callers is Callers.AUTHENTICATED
    urls = (*peer_urls, *(url for member in configuration.members for url in member.peer_urls))
    return all(is_loopback(parse_peer_url(url).host) for url in urls)


def refusal(configuration: Configuration, join: Join, callers: Callers) -> str:
    """Return why a newcomer, whose peer URLs are valid and belong to no member, may not add itself, or ""."""
    if not (join.name and join.peer_urls and has_added_itself(join.newcomer)):
        return "a member that adds itself needs a name, a peer URL and a valid ID"
    own = [parse_peer_url(url) for url in join.peer_urls]
    others = [parse_peer_url(url) for member in configuration.members for url in member.peer_urls]
    if not is_trusted(configuration, join.peer_urls, callers):
        return (
            "a member may add itself only if the peer port authenticates it, or if all members are on "
            "loopback: give all of them the same `secret=`, or `tls=` with a trusted_ca_file, or add this "
            "one with `add_member`"
        )
    if all(address.tls for address in others) and not all(address.tls for address in own):
        return "the peer URLs of this cluster begin with https://, so the new one has to as well"
    if join.newcomer in configuration.removed:
        return "this member was removed while it joined: start it again if it is to be added once more"
    for member in configuration.members:
        if member.name == join.name:
            return (
                f"the name {join.name[:100]!r} is in use at {', '.join(member.peer_urls)}: choose another "
                "name, or `remove` that member first"
            )
    if len(configuration.ids) >= MEMBERS_MAX:
        return f"a cluster can have at most {MEMBERS_MAX} members: `remove` those that are gone"
    return ""


def was_voter(files: Files, directory: Path, member_id: NodeId) -> bool:
    """Return whether the file VOTER names this member. In doubt, it does, so that it stays a learner."""
    try:
        return read_file(files, directory / VOTER, VoterFile) == VoterFile(member_id)
    except DataLost, OSError:
        return True


class SelfPromotion:
    """Decides whether a learner that has added itself wants a free seat, which `OwnEntry` then requests.

    Args:
        max_voters: the number of voters at which this member stays a learner.
        on_voter: called when this member has become a voter. With None, it is promoted as often as needed.
        heals: whether the leader gives a learner the vote of a member that is down.
    """

    def __init__(
        self, runtime: Runtime, max_voters: int, on_voter: Callable[[], None] | None, *, heals: bool
    ) -> None:
        self._runtime = runtime
        self._heals = heals
        self._max_voters = max_voters
        self._on_voter = on_voter
        self._was_voter = False
        runtime.configuration_observers.append(self._observe)
        self._observe(runtime.configuration)

    def problem(self) -> str:
        """Return a reason for `health()` while this member has yet to take a free seat."""
        runtime = self._runtime
        is_due = has_free_seat(runtime.committed_configuration, runtime.node_id, self._max_voters)
        return AWAITS_VOTE if is_due and not self._was_voter else ""

    def wanted_voters(self) -> int:
        """Return the number of voters below which this member promotes itself now."""
        try:
            if not self._runtime.stands_by:
                self._runtime.check_state()
        except RequestError:
            return 0  # A member that cannot apply the log should not vote.
        if self._heals and self._enlarges_quorum_beside_absent_voter():
            return 0  # If this member failed, the others could lose their quorum. It gets that voter's seat.
        return 0 if self._was_voter or self._runtime.departure.is_near else self._max_voters

    def _enlarges_quorum_beside_absent_voter(self) -> bool:
        voters = self._runtime.configuration.voters
        is_larger = majority(len(voters) + 1) > majority(len(voters))
        return is_larger and not all(map(self._runtime.is_connected, voters))

    def _observe(self, configuration: Configuration) -> None:
        runtime = self._runtime
        if (
            self._on_voter
            and not self._was_voter
            and runtime.committed_configuration.is_voter(runtime.node_id)
        ):
            self._was_voter = True
            self._on_voter()
