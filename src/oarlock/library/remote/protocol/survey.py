"""`Survey`: checks that a client's endpoints serve one cluster, before the client commits itself to it.

Two clients that each trust whoever answers first could hold the same lock. So a client that is about to adopt
a cluster, at its first connection or after a restore, greets all its endpoints. It does not wait for the last
ones if a majority agrees, because two majorities overlap. It still judges their late answers.
"""

import math
from collections.abc import Sequence
from itertools import combinations

from oarlock.errors import UsageError
from oarlock.host.addresses import Address
from oarlock.library.remote.messages import Heartbeat

HEAD_START_SECONDS = 0.25
"""How long an endpoint may take to answer before a client goes on without it."""


class Survey:
    """The first heartbeats of a client's endpoints.

    Args:
        addresses: The endpoints, in the order in which the client prefers them.
        thorough: Whether to wait for all endpoints, because the previous survey has found a conflict.

    Attributes:
        pending: The endpoints that have neither answered nor failed.
        deadline: When to stop waiting for them.
    """

    def __init__(self, addresses: Sequence[Address], now: float, *, thorough: bool) -> None:
        self.pending = dict.fromkeys(addresses)
        self.deadline = math.inf if thorough else now + HEAD_START_SECONDS
        self._addresses = addresses
        self._thorough = thorough
        self._answers: dict[Address, Heartbeat] = {}

    def record(self, address: Address, heartbeat: Heartbeat | None) -> None:
        """Note the heartbeat of an endpoint, or None if its connection has failed."""
        if address not in self.pending:
            return
        del self.pending[address]
        if heartbeat is not None and not heartbeat.problem:  # Otherwise, its IDs may be outdated.
            self._answers[address] = heartbeat

    def conflict(self) -> UsageError | None:
        """Return the error for two clusters of which neither is the restored successor of the other."""
        if all(_are_related(*pair) for pair in combinations(self._answers.values(), 2)):
            return None
        return UsageError(
            f"the endpoints serve different clusters, whose clients would not see each other's locks and "
            f"writes: {self._describe()}. Stop all but one of these clusters, or remove their endpoints"
        )

    def warning(self) -> str:
        """Return a warning if a cluster serves beside its restored successor, or ""."""
        if len(self._clusters()) < 2:
            return ""
        return (
            f"a cluster still serves clients beside the one that was restored or recovered from it: "
            f"{self._describe()}. Stop the cluster that you no longer want to use"
        )

    def is_decided(self, now: float) -> bool:
        """Whether the client may go on with `preferred`."""
        if not self.pending or now >= self.deadline:
            return True
        if self._thorough or any(each.contested for each in self._answers.values()):
            return False
        clusters = self._clusters()
        return len(clusters) == 1 and 2 * len(clusters[0]) > len(self._addresses)

    def preferred(self) -> list[Address]:
        """Return the endpoints that have answered: those of the latest epoch first."""
        answered = [each for each in self._addresses if each in self._answers]
        return sorted(answered, key=lambda each: -self._answers[each].epoch)

    def _clusters(self) -> list[list[Address]]:
        clusters: list[list[Address]] = []
        for address, answer in sorted(self._answers.items(), key=lambda each: each[0]):
            same = next((each for each in clusters if _is_same(self._answers[each[0]], answer)), None)
            if same is None:
                clusters.append([address])
            else:
                same.append(address)
        return clusters

    def _describe(self) -> str:
        def describe(addresses: list[Address]) -> str:
            answer = self._answers[addresses[0]]
            history = f", history {answer.history_id:x}" if answer.history_id else ""
            restored = ", restored or recovered" if answer.epoch else ""
            return f"{', '.join(map(str, addresses))} (cluster {answer.cluster_id:x}{history}{restored})"

        return "; ".join(map(describe, self._clusters()))


def _is_same(one: Heartbeat, other: Heartbeat) -> bool:
    """Whether two members are in one cluster. In a new cluster, some may not know the history ID yet."""
    histories = one.history_id, other.history_id
    return one.cluster_id == other.cluster_id and (0 in histories or histories[0] == histories[1])


def _succeeds(later: Heartbeat, earlier: Heartbeat) -> bool:
    """Whether a cluster was restored or recovered from another. Two copies of a third one are siblings."""
    return later.epoch > earlier.epoch and 0 != earlier.history_id in (later.parent, later.origin)


def _are_related(one: Heartbeat, other: Heartbeat) -> bool:
    return _is_same(one, other) or _succeeds(one, other) or _succeeds(other, one)
