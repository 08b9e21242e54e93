"""A member's Prometheus metrics, named as in etcd so that etcd's dashboards work.

Servers and embedded members export the same metrics, and a server adds metrics for its store and clients. All
metrics are computed at scrape time from existing state. Metrics that have no etcd equivalent use the prefix
``oarlock_``. Member IDs in labels are hexadecimal, as in etcd.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import accumulate
from typing import get_args

from prometheus_client import CollectorRegistry, ProcessCollector
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.exposition import choose_encoder
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from oarlock.host.pauses import Cause
from oarlock.rpc.http2.exchange import Exchange
from oarlock.runtime.metrics import PAUSE_BOUNDS, Histogram, MethodCalls
from oarlock.runtime.status import PeerReport, Status

gauge, counter = GaugeMetricFamily, CounterMetricFamily

FAILURES = ("failed", "refused", "timeout", "unknown", "cancelled")
"""The outcomes of a call besides "ok": see `oarlock.library.outcomes`."""


class MemberCollector(Collector):
    """A `prometheus_client` collector for a member's metrics.

    Args:
        collect: Returns the metrics.
    """

    def __init__(self, collect: Callable[[], Iterable[Metric]]) -> None:
        self._collect = collect

    def describe(self) -> Iterable[Metric]:
        """Return no descriptions, so that registering the collector does not trigger a collection."""
        return ()

    def collect(self) -> Iterable[Metric]:
        return self._collect()


class MetricsPage:
    """The HTTP handler for `/metrics`, which exports the member's metrics and the process metrics.

    Args:
        collect: Returns the metrics of the member.
    """

    def __init__(self, collect: Callable[[], Iterable[Metric]]) -> None:
        process = ProcessCollector(registry=None)
        self._registry = CollectorRegistry()
        self._registry.register(MemberCollector(lambda: [*collect(), *_files(process)]))
        self._registry.register(process)

    def __call__(self, exchange: Exchange) -> None:
        encode, content_type = choose_encoder(exchange.header("accept"))
        exchange.respond(200, [("Content-Type", content_type)], encode(self._registry))


def member_metrics(status: Status) -> Iterator[Metric]:
    """The metrics of a member that do not depend on its state machine."""
    measured = status.measured
    yield from _consensus(status)
    yield from _peers(status)
    yield from _machine(status)
    if status.machine is not None:
        yield from _calls(measured.methods, measured.calls)
    problem = status.snapshot.problem or (status.machine and status.machine.snapshot_problem)
    yield gauge("oarlock_snapshot_failing", "Whether the last snapshot failed.", bool(problem))
    yield histogram_family(
        "etcd_network_peer_round_trip_time_seconds",
        "Round-trip time to a peer, on the connection that carries the messages.",
        ["To"],
        {(peer,): histogram for peer, histogram in measured.round_trips.items()},
    )
    for name, text in (
        ("fsync", "Time to write a batch to the log durably."),
        ("write", "Equals the fsync duration: one system call writes and syncs."),
    ):
        yield histogram_family(f"etcd_disk_wal_{name}_duration_seconds", text, [], {(): measured.writes})
    name = "etcd_disk_backend_commit_duration_seconds"
    yield histogram_family(name, "Time to apply a batch, in one transaction.", [], {(): measured.applies})
    name = "etcd_debugging_snap_save_total_duration_seconds"
    yield histogram_family(name, "Time to write a snapshot.", [], {(): measured.snapshots})
    yield histogram_family(
        "oarlock_pause_duration_seconds",
        "Pauses of the event loop that took half of the election timeout or more.",
        ["cause"],
        {(cause,): measured.pauses.get(cause) or Histogram(PAUSE_BOUNDS) for cause in get_args(Cause)},
    )


def _machine(status: Status) -> Iterator[Metric]:
    """Yield the metrics of a user-defined state machine."""
    if (machine := status.machine) is None:
        return
    yield gauge("oarlock_machine_version", "The cluster's version of the state machine.", machine.version)
    yield gauge("oarlock_machine_code_version", "The version of this member's class.", machine.code_version)
    yield gauge(
        "oarlock_machine_holds_back_switch",
        "Whether this member lacks a version to which others could switch.",
        status.name in machine.held_back_by,
    )
    if (backups := machine.backups) is not None:
        yield gauge(
            "oarlock_backup_overdue_seconds",
            "How long a restore would have failed, or lost too much.",
            backups.overdue,
        )
    text = "How long a command on SQLite has run, from 30 seconds on."
    running = gauge("oarlock_long_command_seconds", text, labels=["command"])
    if machine.long_command:
        running.add_metric([machine.long_command], machine.long_command_seconds)
    yield running
    text = "How long a timer has been due, or its query has failed, if this member fires it."
    late = gauge("oarlock_timer_late_seconds", text, labels=["timer"])
    for name, seconds in machine.timers.items():
        late.add_metric([name], seconds)
    yield late
    if machine.database_bytes is not None:
        yield gauge("oarlock_database_bytes", "Size of the SQLite database.", machine.database_bytes)
    yield gauge("oarlock_machine_halted", "Whether this member is halted.", bool(machine.halted))
    yield gauge(
        "oarlock_machine_quarantined_states", "Diverged states in quarantine.", len(machine.quarantined)
    )


def _calls(methods: Mapping[str, str], calls: Mapping[str, MethodCalls]) -> Iterator[Metric]:
    """Yield the counters of each command and query, and the durations of those that have been called."""
    labels = ["kind", "method"]
    total = counter("oarlock_calls", "Calls that have ended, by outcome.", labels=[*labels, "outcome"])
    for name, each in ({name: MethodCalls(kind) for name, kind in methods.items()} | dict(calls)).items():
        # Prometheus only sees that a counter has risen if it knows the value from before.
        counts = dict.fromkeys(FAILURES, 0) | each.failures
        counts["ok"] = sum(each.durations.counts) - sum(each.failures.values())
        for outcome, count in counts.items():
            total.add_metric([each.kind, name, outcome], count)
    yield total
    yield histogram_family(
        "oarlock_call_duration_seconds",
        "Time from a call's arrival at this member to its outcome.",
        labels,
        {(each.kind, name): each.durations for name, each in calls.items()},
    )


def _consensus(status: Status) -> Iterator[Metric]:
    """The metrics that dashboards show under "Raft"."""
    yield value_in_label("etcd_server_id", "server_id", status.id)
    yield value_in_label("oarlock_version", "version", status.version)
    yield gauge("etcd_server_has_leader", "Whether this member knows a leader.", bool(status.leader))
    yield gauge("etcd_server_is_leader", "Whether this member is the leader.", status.role == "leader")
    yield gauge("etcd_server_is_learner", "Whether this member is a learner.", status.learner)
    yield counter("etcd_server_leader_changes_seen_total", "Leader changes.", status.measured.leader_changes)
    yield gauge("etcd_server_proposals_committed_total", "Entries committed.", status.commit_index)
    yield gauge("etcd_server_proposals_applied_total", "Entries applied.", status.applied_index)
    yield gauge("etcd_server_proposals_pending", "Pending proposals on this member.", status.proposals)
    yield counter(
        "etcd_server_proposals_failed_total", "Proposals that failed on this member.", status.proposals_failed
    )
    yield counter(
        "etcd_server_slow_apply_total", "Batches that took over 100 ms.", status.measured.slow_applies
    )
    yield counter(
        "etcd_server_slow_read_indexes_total",
        "Read index requests that were retried.",
        status.reads_late,
    )
    yield counter(
        "etcd_server_read_indexes_failed_total", "Read index requests that failed.", status.reads_failed
    )
    yield value_in_label("oarlock_state", "state", status.state)
    yield gauge("oarlock_conflicts", "Peers that belong to another history or fork.", len(status.conflicts))
    difference = status.difference
    yield gauge(
        "oarlock_replicas_differ",
        "Whether the replicas have differed in a result or a state, and have not been equal since.",
        difference is not None and not difference.settled,
    )
    yield gauge(
        "oarlock_difference_index",
        "Log index of the latest difference between the replicas, or 0.",
        0 if difference is None else difference.index,
    )
    quarantined = status.quarantined
    yield gauge("oarlock_quarantines", "Sets of data in quarantine.", len(quarantined))
    yield gauge(
        "oarlock_quarantine_bytes", "Size of the data in quarantine.", sum(q.bytes for q in quarantined)
    )
    yield gauge("oarlock_term", "Raft term.", status.term)
    lag = status.commit_index - status.applied_index
    yield gauge("oarlock_apply_lag_entries", "Entries committed but not applied yet.", lag)
    yield gauge("oarlock_log_entries", "Log entries in memory.", status.last_index - status.first_index + 1)
    yield gauge("oarlock_log_bytes", "Size of the log in memory.", status.log_bytes)
    yield gauge(
        "oarlock_disk_stalled", "Whether the disk is too slow for this member to lead.", status.disk.stalled
    )
    snapshot = status.snapshot
    yield gauge("oarlock_snapshot_index", "Index of the newest snapshot.", snapshot.index)
    yield gauge("oarlock_snapshot_bytes", "Size of the newest snapshot.", snapshot.size)
    yield gauge(
        "oarlock_snapshot_received_bytes",
        "Bytes received of the snapshot that is being fetched.",
        snapshot.received,
    )
    yield gauge(
        "oarlock_snapshot_expected_bytes", "Size of the snapshot that is being fetched.", snapshot.to_receive
    )


def _files(process: ProcessCollector) -> Iterator[Metric]:
    """Yield the number of open file descriptors and their limit, under etcd's metric names."""
    names = {"process_open_fds": "os_fd_used", "process_max_fds": "os_fd_limit"}
    for family in process.collect():
        if family.name in names:
            yield gauge(names[family.name], family.documentation, family.samples[0].value)


def _peers(status: Status) -> Iterator[Metric]:
    active = gauge("etcd_network_active_peers", "Whether a peer is connected.", labels=["Local", "Remote"])
    sent = counter("etcd_network_peer_sent_bytes", "Bytes sent to a peer.", labels=["To"])
    received = counter("etcd_network_peer_received_bytes", "Bytes received from a peer.", labels=["From"])
    failed = counter(
        "etcd_network_peer_received_failures", "Connections closed because of invalid data.", labels=["From"]
    )
    dropped = counter(
        "etcd_network_peer_sent_failures", "Messages dropped before they were sent.", labels=["To"]
    )
    for peer in status.peers:
        if (way := peer.connection) is not None:
            active.add_metric([status.id, peer.id], way.connected)
            sent.add_metric([peer.id], way.sent_bytes)
            received.add_metric([peer.id], way.received_bytes)
            failed.add_metric([peer.id], way.receive_failures)
            dropped.add_metric([peer.id], way.dropped)
    yield from (active, sent, received, failed, dropped)
    yield from _followers(status.last_index, status.peers)


def _followers(last_index: int, peers: Iterable[PeerReport]) -> Iterator[Metric]:
    """The progress of the followers, which only the leader knows."""
    lag, heard, snapshot = (
        gauge(f"oarlock_follower_{name}", text, labels=["member"])
        for name, text in (
            ("lag_entries", "Log entries that the follower lacks, as the leader knows it."),
            ("silence_seconds", "Seconds since the leader last heard from the follower."),
            ("snapshot_missing_bytes", "Bytes of a snapshot that the follower still has to receive."),
        )
    )
    for peer in peers:
        if (progress := peer.progress) is not None:
            lag.add_metric([peer.id], last_index - progress.match_index)
            heard.add_metric([peer.id], progress.heard_age)
            snapshot.add_metric([peer.id], progress.snapshot_size - progress.snapshot_received)
    yield from (lag, heard, snapshot)


def value_in_label(name: str, label: str, value: str) -> Metric:
    """Return an info-style gauge, which is always 1 and carries `value` in a label."""
    family = gauge(name, f"The value is in the label {label}.", labels=[label])
    family.add_metric([value], 1)
    return family


def histogram_family(
    name: str, text: str, labels: Sequence[str], histograms: Mapping[tuple[str, ...], Histogram]
) -> Metric:
    """Return a metric family with one histogram for each combination of label values."""
    family = HistogramMetricFamily(name, text, labels=labels)
    for values, histogram in histograms.items():
        bounds = [*(f"{bound:g}" for bound in histogram.bounds), "+Inf"]
        buckets = list(zip(bounds, accumulate(histogram.counts), strict=True))
        family.add_metric(values, buckets, histogram.seconds)
    return family
