"""The steps that a member completes in the background after its start, and when a cluster has completed all.

A member may serve clients before these steps are finished. Each component registers its conditions in
`Runtime.startup`, and `Status.starting` lists the unfinished ones. A step that involves other members is
unfinished again while one of them starts.
"""

from collections.abc import Callable, Collection
from enum import StrEnum

from oarlock.runtime.status import ConfigurationStatus, Status

AWAITS_VOTE = "this member is waiting to become a voter: do not stop another member yet"


class Step(StrEnum):
    """A startup step, by its name in the status."""

    OPEN = "open"
    """Load the data, be admitted by the peers, and open the ports."""
    CATCH_UP = "catch_up"
    """Apply everything that the cluster had committed at the start."""
    PUBLISH = "publish"
    """Commit this member's name, client URLs and priority."""
    MOVE = "move"
    """Commit this member's new peer URL."""
    PROMOTION = "promotion"
    """Become a voter, as a new member or in place of a lost ID."""
    HISTORY_ID = "history_id"
    """Commit the history ID, for which all members have to be connected."""
    PEERS_FILE = "peers_file"
    """Store the addresses of the other members in the data directory."""
    VERSIONS = "versions"
    """Learn the release and the state machine version of each connected member, and switch if that is due."""
    CLASSES = "classes"
    """Learn the class of each connected member, which has to run or to stand by."""
    FEATURE_LEVEL = "feature_level"
    """Commit the feature level and, after a restore, the epoch."""
    BUILD = "build"
    """Get the state if this member's build is due, or else find a member that executes its calls."""
    CLIENTS = "clients"
    """Confirm the quorum, and accept remote clients."""


class Startup:
    """The conditions of one member's startup steps. A step is finished while all its conditions are met."""

    def __init__(self) -> None:
        self._conditions: dict[Step, list[Callable[[], bool]]] = {}
        self._health_problems: list[Callable[[], str]] = []

    def require(self, step: Step, is_met: Callable[[], bool]) -> None:
        """Add a condition to a step."""
        self._conditions.setdefault(step, []).append(is_met)

    def require_for_health(self, step: Step, problem: Callable[[], str]) -> None:
        """Add a condition without which a `Replica` is not healthy either.

        Args:
            problem: returns the reason that `health()` gives, or "" if the condition is met.
        """
        self.require(step, lambda: not problem())
        self._health_problems.append(problem)

    def is_finished(self, step: Step) -> bool:
        return all(is_met() for is_met in self._conditions.get(step, ()))

    def unfinished(self) -> tuple[str, ...]:
        """Return the names of the unfinished steps."""
        return tuple(step.value for step in self._conditions if not self.is_finished(step))

    def health_problem(self) -> str:
        """Return the reason of the first unmet condition for health, or ""."""
        return next(filter(None, (problem() for problem in self._health_problems)), "")


def unfinished(statuses: Collection[Status]) -> list[str]:
    """Return what the running members of a cluster have yet to do after a start, as a line for each member.

    Work that needs a member that is not running is omitted, so the result eventually becomes empty.
    """
    if opening := [status for status in statuses if not status.id]:  # they may complete the quorum
        return [f"{status.name}: {Step.OPEN}" for status in opening]
    running = {status.id for status in statuses}
    configurations = [status.configuration for status in statuses]
    newest = max(configurations, key=lambda each: each.index, default=None)
    if newest is None or not _has_quorum(newest, running):
        return []
    is_complete = all(member.id in running for member in newest.members)
    if not is_complete and all(status.last_index <= 1 for status in statuses):
        return []  # the log has only the initial configuration, and a bootstrap needs all members
    lines = []
    for status in statuses:
        work = [step for step in status.starting if is_complete or step != Step.HISTORY_ID]
        if min(status.stored_index, _followed_index(status)) < newest.index:
            work.append(f"apply the configuration at index {newest.index}")
        absent = running - {status.id} - connected(status)
        work += [f"connect to {member}" for member in sorted(absent)]
        if work:
            lines.append(f"{status.name or status.id}: {', '.join(work)}")
    return lines


def _followed_index(status: Status) -> int:
    """Return how far a member has got. One that stands by may apply nothing, so its commit index counts."""
    build = status.machine and status.machine.build
    return status.commit_index if build and build.stands_by else status.applied_index


def _has_quorum(configuration: ConfigurationStatus, running: set[str]) -> bool:
    groups = filter(None, (configuration.voters, configuration.outgoing))
    return all(2 * len(running.intersection(voters)) > len(voters) for voters in groups)


def connected(status: Status) -> set[str]:
    """Return the IDs of the members to which a member is connected."""
    return {peer.id for peer in status.peers if peer.connection is not None and peer.connection.connected}
