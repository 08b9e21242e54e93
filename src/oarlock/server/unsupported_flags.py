"""The flags of etcd 3.5 to 3.7 that Oarlock does not support: ignored with a warning, or rejected.

A unit file or a Helm chart written for etcd must be able to start a member, so most unsupported flags are
accepted with a warning. An ignored flag either tunes a component that Oarlock does not have, or enables
behavior that Oarlock always has.

A few unsupported flags have effects that operators rely on, such as access control. Setting one of those
flags to a non-default value is an error.
"""

_REASONS: dict[str, str] = {
    "the log is in --data-dir": "wal-dir",
    "obsolete files are removed automatically": "max-snapshots max-wals",
    "the length of the log follows --snapshot-count": """
        snapshot-catchup-entries experimental-snapshot-catchup-entries""",
    "a starting member campaigns early, except with --lease-reads": "initial-election-tick-advance",
    "PreVote is always enabled": "pre-vote",
    "the store is not bbolt, and needs no tuning": """
        backend-bbolt-freelist-type backend-batch-interval backend-batch-limit memory-mlock
        experimental-memory-mlock experimental-txn-mode-write-with-shared-buffer
        bootstrap-defrag-threshold-megabytes experimental-bootstrap-defrag-threshold-megabytes""",
    "a member serves serializable reads during defragmentation, and other requests wait": """
        experimental-stop-grpc-service-on-defrag""",
    "compaction always runs in small steps": """
        compaction-batch-limit experimental-compaction-batch-limit compaction-sleep-interval
        experimental-compaction-sleep-interval""",
    "--corrupt-check-time makes members compare their data": """
        compact-hash-check-time experimental-compact-hash-check-time
        experimental-compact-hash-check-enabled""",
    "a lease keeps its remaining TTL when the leader changes, except with --unlogged-renewals": """
        experimental-enable-lease-checkpoint experimental-enable-lease-checkpoint-persist""",
    "clients may ping as often as a healthy client does": "grpc-keepalive-min-time",
    "connections between members have their own timeouts": "raft-read-timeout raft-write-timeout",
    "a restarted member can always reuse its ports immediately": "socket-reuse-address",
    "members cannot share a port": "socket-reuse-port",
    "only the v3 API is served": "enable-v2 v2-deprecation experimental-enable-v2v3",
    "there is no proxy mode": """
        proxy-failure-wait proxy-refresh-interval proxy-dial-timeout proxy-write-timeout proxy-read-timeout
        discovery-fallback""",
    "etcd's discovery service is not supported": """
        discovery-dial-timeout discovery-request-timeout discovery-keepalive-time discovery-keepalive-timeout
        discovery-insecure-transport discovery-insecure-skip-tls-verify discovery-cert discovery-key
        discovery-cacert discovery-user discovery-password""",
    "the JSON gateway needs no certificate of its own": "client-cert-file client-key-file",
    "the names in a member's certificate are not compared with its address": """
        peer-skip-client-san-verification experimental-peer-skip-client-san-verification""",
    "log messages go to standard error, one line each": """
        logger log-outputs log-format enable-log-rotation log-rotation-config-json""",
    "/metrics always has all metrics": "metrics",
    "slow requests are counted in /metrics, and not logged": """
        warning-apply-duration experimental-warning-apply-duration warning-unary-request-duration
        experimental-warning-unary-request-duration""",
    "there is no profiler": "enable-pprof",
    "tracing is not supported": """
        enable-distributed-tracing distributed-tracing-address distributed-tracing-service-name
        distributed-tracing-instance-id distributed-tracing-sampling-rate
        experimental-enable-distributed-tracing experimental-distributed-tracing-address
        experimental-distributed-tracing-service-name experimental-distributed-tracing-instance-id
        experimental-distributed-tracing-sampling-rate""",
    "downgrades are not supported": "downgrade-check-time experimental-downgrade-check-time",
    "except for InitialCorruptCheck, these features exist only in etcd or are always on": "feature-gates",
}
IGNORED: dict[str, str] = {flag: reason for reason, flags in _REASONS.items() for flag in flags.split()}
"""Maps each ignored flag to the reason why it has no effect."""

_NO_DISCOVERY = "etcd's discovery service is not supported; use --discovery-srv or --initial-cluster"
_DISCOVERY_FLAGS = ("discovery", "discovery-proxy", "discovery-token", "discovery-endpoints")
REJECTED: dict[str, tuple[set[str], str]] = {
    **dict.fromkeys(_DISCOVERY_FLAGS, ({""}, _NO_DISCOVERY)),
    "force-new-cluster-bump-amount": (
        {"", "0"},
        "a new cluster always continues with the revision of its data",
    ),
    "proxy": ({"off"}, "there is no proxy mode"),
}
"""Maps each rejected flag to its harmless values, and to the error message for any other value."""

RENAMED: dict[str, str] = {
    "experimental-corrupt-check-time": "corrupt-check-time",
    "experimental-watch-progress-notify-interval": "watch-progress-notify-interval",
}
"""Maps the names that etcd has deprecated, which still work, to their current names."""

_BOOLEANS = """
initial-election-tick-advance pre-vote memory-mlock experimental-memory-mlock
experimental-txn-mode-write-with-shared-buffer experimental-stop-grpc-service-on-defrag
experimental-compact-hash-check-enabled
experimental-enable-lease-checkpoint experimental-enable-lease-checkpoint-persist socket-reuse-address
socket-reuse-port enable-v2 discovery-insecure-transport discovery-insecure-skip-tls-verify
peer-skip-client-san-verification experimental-peer-skip-client-san-verification enable-log-rotation
enable-pprof enable-distributed-tracing experimental-enable-distributed-tracing
"""
BOOLEANS: frozenset[str] = frozenset(_BOOLEANS.split())
"""The unsupported etcd flags that are boolean, and so take no separate value."""
