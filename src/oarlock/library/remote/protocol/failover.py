"""`Failover`: decides which member a client uses, and when it gives up on all of them.

The client fails over to another member if the current one closes the connection, stops sending heartbeats,
does not respond, or reports that it cannot confirm a read. It tries the endpoints in rounds.
"""

from collections.abc import Sequence
from random import Random

from oarlock.errors import RequestError, UsageError, WireError
from oarlock.host.addresses import Address
from oarlock.library.remote.failures import Failure, FindClass
from oarlock.library.remote.messages import HEARTBEAT_SECONDS, OLDEST_VERSION, VERSION, Heartbeat
from oarlock.library.remote.protocol.seen import Seen
from oarlock.library.remote.protocol.survey import HEAD_START_SECONDS
from oarlock.machine.levels import OLDEST_PEER_LEVEL

CALLS_PER_CONNECTION = 16
"""About how many forwarded calls cost as much as a connection. A client that makes so many between two
heartbeats moves to the leader. Other clients stay spread over the members."""
_PAUSE_SECONDS, _PAUSE_SECONDS_MAX = 0.02, 0.5
"""Delay between two rounds over all endpoints. The delay doubles with each round."""
_UNREACHABLE_SECONDS = 3.0
"""How long a client that some members reject waits for the unreachable ones, before it reports this."""
_SILENT = "no response"
"""What a client says of an endpoint until an attempt to use it has failed."""


class Unavailable(ConnectionError):
    """A member responds, but cannot serve this client yet."""


class Superseded(Unavailable):
    """Nothing is wrong with a member, but the client uses another."""


class _OwnClusterUnavailable(Unavailable):
    """A member that cannot serve yet has the cluster ID and history that this client has used so far."""


def as_heartbeat(notice: object, find_class: FindClass) -> Heartbeat | Exception:
    """Return a member's unsolicited message if it is a heartbeat, or else why the connection has to end."""
    if isinstance(notice, Failure):
        return notice.exception(find_class)
    if not isinstance(notice, Heartbeat) or not OLDEST_VERSION <= notice.version <= VERSION:
        return WireError("it does not speak the client protocol of this version")
    if notice.level < OLDEST_PEER_LEVEL:
        return UsageError("its release of Oarlock is too old for this client: upgrade the members first")
    return notice


def objection(seen: Seen, heartbeat: Heartbeat) -> Exception | None:
    """Return why a member cannot serve a client in the cluster and epoch that it has used so far, or None."""
    if heartbeat.problem:  # Until a member has caught up, its IDs and its epoch may be outdated.
        is_own = (heartbeat.cluster_id, heartbeat.history_id) == (seen.cluster_id, seen.history_id)
        return (_OwnClusterUnavailable if is_own else Unavailable)(heartbeat.problem)
    if seen.epoch is None:
        return None
    if (heartbeat.cluster_id, heartbeat.epoch) == (seen.cluster_id, seen.epoch):
        if seen.history_id in (0, heartbeat.history_id):
            return None
        if not heartbeat.history_id:
            return Unavailable("it has no history ID yet, so it may belong to a new cluster")
    # Session IDs, indexes and fencing tokens mean something else there.
    return UsageError(
        "it belongs to another cluster, which is not a later restore of the one that this client has "
        "used: to use it although its fencing tokens may be lower, create a new client"
    )


class Failover:
    """What a client has found at each endpoint since it last had a member.

    Attributes:
        address: The address of the current member, or of the most recently used one.
        in_outage: Whether all members were tried in vain since the last connection.
        conflict: Why the endpoints cannot be trusted, until a survey finds that they serve one cluster.
        problems: Why each endpoint was last given up.
    """

    def __init__(self, seen: Seen, random: Random, now: float) -> None:
        self.address: Address | None = None
        self.in_outage = False
        self.conflict: UsageError | None = None
        self.problems: dict[Address, str] = {}
        self._seen = seen
        self._random = random
        self._rejections: set[Address] = set()
        self._remaining: set[Address] = set()
        """Where this client's cluster has responded since the last connection, without serving."""
        self._unreachable: set[Address] = set()
        self._unreachable_since = self._lost_at = self._connected_at = now
        self._pause = _PAUSE_SECONDS

    def obstacle(self, addresses: Sequence[Address]) -> str:
        if (conflict := self.conflict) is not None:
            return str(conflict)
        return "; ".join(f"{each}: {self.problems.get(each, _SILENT)}" for each in addresses)

    # ---- Rounds

    def order(self, addresses: Sequence[Address]) -> list[Address]:
        """Return the order in which to try the endpoints: at random, but the member that has failed last."""
        shuffled = self._random.sample(addresses, len(addresses))
        return sorted(shuffled, key=lambda each: each == self.address)

    @property
    def head_start(self) -> float:
        """How long an attempt may take before the next endpoint is tried too. A survey needs them all."""
        return 0.0 if self._seen.epoch is None or self.conflict is not None else HEAD_START_SECONDS

    def end_attempt(self, address: Address, error: Exception, problem: str, *, rejects: bool) -> None:
        """Record why a connection has ended.

        Args:
            problem: The error in words.
            rejects: Whether the error means that this client and the member do not accept each other.
        """
        self.problems[address] = _SILENT if isinstance(error, Superseded) else problem
        (self._rejections.add if rejects else self._rejections.discard)(address)
        responds = isinstance(error, Unavailable | RequestError)
        (self._unreachable.discard if responds else self._unreachable.add)(address)
        (self._remaining.add if type(error) is _OwnClusterUnavailable else self._remaining.discard)(address)

    def end_round(self, addresses: Sequence[Address], now: float, *, is_trying: bool) -> UsageError | None:
        """Record that no member was usable. Return the error for all calls, if waiting will not help.

        Args:
            is_trying: Whether some attempts are still in progress.
        """
        if not is_trying or now > self._lost_at + HEARTBEAT_SECONDS:
            self.in_outage = True
        if not (self._rejections and (self._rejections | self._unreachable).issuperset(addresses)):
            self._unreachable_since = now
        if self._rejections.issuperset(addresses) or now > self._unreachable_since + _UNREACHABLE_SECONDS:
            return UsageError(f"the members reject this client: {self.obstacle(addresses)}")
        return None

    def lose(self, now: float) -> bool:
        """Record the end of the connection, and return whether it has lasted, so that no pause is needed."""
        self._unreachable_since = self._lost_at = now
        self._rejections.clear()
        if has_lasted := now - self._connected_at > HEARTBEAT_SECONDS:
            self._pause = _PAUSE_SECONDS
        return has_lasted

    def pause(self) -> float:
        """Return how many seconds to wait before the next round."""
        seconds, self._pause = self._pause, min(2 * self._pause, _PAUSE_SECONDS_MAX)
        return seconds * self._random.uniform(0.5, 1.0)

    # ---- Heartbeats

    def objection(self, heartbeat: Heartbeat, addresses: Sequence[Address]) -> Exception | None:
        """Return why this client must not use a member, or None. It may follow its cluster's restore."""
        seen = self._seen
        is_later = seen.epoch is not None and heartbeat.epoch > seen.epoch
        if heartbeat.problem or not (is_later and heartbeat.origin == seen.origin != 0):
            return objection(seen, heartbeat)
        # The member may be a copy, or recovered by mistake, beside a majority that will serve again.
        if former := [each for each in addresses if each in self._remaining]:
            return Unavailable(
                f"it was restored or recovered, but the former cluster still responds at {former[0]}: "
                "stop the side that is not to be used"
            )
        return None if self.in_outage else Unavailable("it was restored, so the others are tried first")

    def needs_survey(self, heartbeat: Heartbeat) -> bool:
        """Whether the other endpoints have to be heard before this member is used."""
        return heartbeat.epoch != self._seen.epoch or self.conflict is not None

    def hear(self, heartbeat: Heartbeat) -> bool:
        """Take over the heartbeat of the member in use, and return whether its cluster is a restored one."""
        seen = self._seen
        seen.cluster_id, seen.history_id = heartbeat.cluster_id, heartbeat.history_id
        seen.origin = heartbeat.origin or heartbeat.history_id
        is_restore = seen.enter(heartbeat.epoch)
        seen.view.note(heartbeat.index)
        return is_restore

    def use(self, address: Address, now: float) -> None:
        """Record that a member is the current one."""
        self.address, self.in_outage, self.conflict, self._connected_at = address, False, None, now
        self.problems.pop(address, None)
        self._remaining.clear()
