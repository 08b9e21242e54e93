"""Explains a timeout by the state of a member's connections to its peers, or of its disk."""

from oarlock.raft.quorum import agreed
from oarlock.runtime.leader_changes import member_name
from oarlock.runtime.runtime import Runtime
from oarlock.runtime.status import Status


def disconnected_peers(status: Status) -> str:
    """Describe in one line which peers are disconnected, and why; "" if all are connected."""
    return "; ".join(
        f"{peer.name or peer.id} at {connection.address}: {connection.last_error or 'no connection yet'}"
        for peer in status.peers
        if (connection := peer.connection) and not connection.connected
    )


def setup_problem(runtime: Runtime) -> str:
    """Return which peers have another secret, or are missing at the first start; "" if there are none."""
    # A status is too expensive for each of the requests that time out together in an outage.
    if runtime.secrets_differ():
        return disconnected_peers(runtime.status())
    return runtime.first_start_obstacle()


def missing_majority(runtime: Runtime) -> str:
    """Return which members this one cannot reach, if those that it can are no majority, or else ""."""
    connected = [runtime.node_id, *filter(runtime.is_connected, runtime.others)]
    configuration = runtime.configuration
    if not configuration.voters or agreed(configuration, dict.fromkeys(connected, 1), 0):
        return ""
    absent = sorted(member_name(runtime.raft, each) for each in runtime.others if each not in connected)
    return f"this member reaches no majority of the voters: it has no connection to {', '.join(absent)}"


def connection_problem(runtime: Runtime) -> str:
    """Return why a request has timed out, if the connections to the peers explain it, or else ""."""
    return setup_problem(runtime) or missing_majority(runtime)


def disk_problem(runtime: Runtime) -> str:
    """Return why a request has timed out, if this member waits for disk space, or else ""."""
    return "this member's disk is full: free some space, or enlarge it" if runtime.awaits_disk_space else ""


def why_still_starting(runtime: Runtime) -> str:
    """Return why a member that has just started cannot serve yet."""
    return connection_problem(runtime) or "the cluster is still starting"
