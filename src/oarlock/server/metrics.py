"""`/metrics` for Prometheus, with etcd's metric names, so that dashboards and alerts for etcd work.

`oarlock.monitoring.metrics` has the metrics common to all members. This module adds the metrics of the store
and its clients. To keep requests fast, latencies are measured per batch, or for only a sample of the calls.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from functools import cache
from typing import Any

from prometheus_client.metrics_core import Metric

from oarlock.monitoring.metrics import (
    MetricsPage,
    counter,
    gauge,
    histogram_family,
    member_metrics,
    value_in_label,
)
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Server, StatusCode
from oarlock.runtime.metrics import Histogram
from oarlock.runtime.runtime import Runtime
from oarlock.server.api import ETCD_VERSION, WatchHub
from oarlock.server.operation_counters import InstrumentedStore

_POOL = rpc_pb2.DESCRIPTOR.pool
_Alarm: Any = rpc_pb2.AlarmType
_WATCH = "/etcdserverpb.Watch/Watch"
_RANGE = "/etcdserverpb.KV/Range"
_UNARY = "unary"
_CODES = {code: code.name.title().replace("_", "") for code in StatusCode} | {
    StatusCode.OK: "OK",
    StatusCode.CANCELLED: "Canceled",
}
"""Go's names for the status codes."""
CALL_BOUNDS = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
"""etcd's latency buckets for calls, in seconds. Histograms can only be aggregated if their buckets match."""


class Metrics(MetricsPage):
    """The metrics page of a member, a handler for `oarlock.rpc.grpc.Server.http`."""

    def __init__(
        self,
        replica: Runtime,
        store: InstrumentedStore,
        server: Server,
        hub: WatchHub,
        latencies: Mapping[str, Histogram],
        quota_bytes: int,
    ) -> None:
        super().__init__(self._all)
        self._replica = replica
        self._store = store
        self._server = server
        self._hub = hub
        self._latencies = latencies
        self._quota_bytes = quota_bytes

    def _all(self) -> Iterator[Metric]:
        yield value_in_label("etcd_server_version", "server_version", ETCD_VERSION)
        yield value_in_label("etcd_cluster_version", "cluster_version", ETCD_VERSION.rpartition(".")[0])
        yield from member_metrics(self._replica.status())
        yield from self._storage()
        yield from self._operations()
        yield from self._clients()

    def _storage(self) -> Iterator[Metric]:
        store = self._store
        yield gauge("etcd_mvcc_db_total_size_in_bytes", "Size of the store's file.", store.size)
        yield gauge(
            "etcd_mvcc_db_total_size_in_use_in_bytes",
            "Bytes of the store's file that are in use.",
            store.in_use,
        )
        yield gauge("etcd_server_quota_backend_bytes", "Maximum size of the store.", self._quota_bytes)
        yield gauge("etcd_debugging_mvcc_current_revision", "Revision of the store.", store.revision)
        compacted = max(store.compact_revision, 0)
        yield gauge("etcd_debugging_mvcc_compact_revision", "Revision of the last compaction.", compacted)
        alarms = gauge("etcd_debugging_server_alarms", "Active alarms.", labels=["server_id", "alarm_type"])
        for kind, member in store.alarms:
            alarms.add_metric([f"{member:x}", _Alarm.Name(kind)], 1)
        yield alarms

    def _operations(self) -> Iterator[Metric]:
        operations = self._store.operations
        ranges = operations.ranges + self._server.count()[_RANGE].handled[StatusCode.OK]
        yield counter("etcd_mvcc_range_total", "Range reads.", ranges)
        yield counter("etcd_mvcc_put_total", "Puts applied.", operations.puts)
        yield counter("etcd_mvcc_delete_total", "Deletions applied.", operations.deletes)
        yield counter("etcd_mvcc_txn_total", "Transactions with several operations.", operations.txns)
        keys = self._store.count_keys()
        if keys is not None:
            yield gauge("etcd_debugging_mvcc_keys_total", "Number of keys at the last count.", keys)
        yield histogram_family(
            "etcd_server_apply_duration_seconds",
            "Time to apply a command; the mean for commands in a batch.",
            ["version", "op", "success"],
            {
                ("v3", name, str(success).lower()): histogram
                for (name, success), histogram in operations.applied.items()
            },
        )

    def _clients(self) -> Iterator[Metric]:
        received, sent = self._server.traffic
        yield counter("etcd_network_client_grpc_received_bytes_total", "Bytes from clients.", received)
        yield counter("etcd_network_client_grpc_sent_bytes_total", "Bytes to clients.", sent)
        yield gauge("oarlock_client_connections", "Open client connections.", self._server.connections)
        labels = ["grpc_type", "grpc_service", "grpc_method"]
        started = counter("grpc_server_started", "Calls started.", labels=labels)
        handled = counter("grpc_server_handled", "Calls completed.", labels=[*labels, "grpc_code"])
        received_messages = counter("grpc_server_msg_received", "Messages received.", labels=labels)
        sent_messages = counter("grpc_server_msg_sent", "Messages sent.", labels=labels)
        versions: Counter[tuple[str, str]] = Counter()
        call_counters = self._server.count()
        for method, tally in call_counters.items():
            names = _names(method)
            started.add_metric(names, tally.started)
            ended = tally.handled
            streaming = names[0] != _UNARY
            received_messages.add_metric(names, tally.received if streaming else tally.started)
            sent_messages.add_metric(names, tally.sent if streaming else ended[StatusCode.OK])
            for version, calls in tally.by_version.items():
                versions["stream" if streaming else _UNARY, version] += calls.count
            # One line is enough for a method that was never called.
            for code in _CODES if tally.started else (StatusCode.OK,):
                handled.add_metric([*names, _CODES[code]], ended.get(code, 0))
        requests = counter(
            "etcd_server_client_requests",
            "Calls by the API version that the client reports.",
            labels=["type", "client_api_version"],
        )
        for kind_and_version, count in versions.items():
            requests.add_metric(kind_and_version, count)
        yield from (started, handled, received_messages, sent_messages, requests)
        yield histogram_family(
            "grpc_server_handling_seconds",
            "Time from headers to response, for an evenly spread sample of unary calls.",
            labels,
            {tuple(_names(method)): histogram for method, histogram in self._latencies.items()},
        )
        watchers, lagging = self._hub.count()
        streams = call_counters[_WATCH].in_flight
        yield gauge("etcd_debugging_mvcc_watch_stream_total", "Open watch streams.", streams)
        yield gauge("etcd_debugging_mvcc_watcher_total", "Watchers, including those of locks.", watchers)
        yield gauge(
            "etcd_debugging_mvcc_slow_watcher_total",
            "Watchers that have not received all events yet.",
            lagging,
        )


@cache
def _names(method: str) -> list[str]:
    """The type, service and name of a method."""
    service, _, name = method.removeprefix("/").partition("/")
    kind = _UNARY
    try:
        described = _POOL.FindServiceByName(service).methods_by_name[name]
    except KeyError:  # a method that only Oarlock has
        return [kind, service, name]
    if described.server_streaming:
        kind = "bidi_stream" if described.client_streaming else "server_stream"
    return [kind, service, name]
