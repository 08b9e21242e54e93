"""The table of supported flags, from which the settings and the help are built.

Names and defaults are etcd's, so that a unit file or a Helm chart written for etcd starts Oarlock.
`oarlock.server.unsupported_flags` lists etcd's other flags.
"""

from typing import Any

import msgspec

from oarlock.raft.membership import PRIORITY_MAX
from oarlock.server import unsupported_flags, value_parsers
from oarlock.server.flag_syntax import parse_bool
from oarlock.tls.contexts import VERSIONS

REQUEST_BYTES_MAX = 32 * 1024 * 1024
"""Upper bound on --max-request-bytes: a log entry with its overhead must fit into a 64 MiB peer frame."""


class Option(msgspec.Struct, frozen=True):
    """A command-line flag that the server supports, with its default.

    Attributes:
        default: The default, as it would be written on the command line.
        zero_is_default: Whether 0 selects the default, too, as in etcd.
    """

    flag: str
    help: str
    default: str = ""
    parse: value_parsers.Parser = value_parsers.text
    metavar: str = ""
    zero_is_default: bool = False

    def read(self, given: str) -> Any:
        """Return the value of the flag. An empty string selects the default.

        Raises:
            UsageError: The text is not a valid value.
        """
        value = self.parse(self.flag, given or self.default)
        return self.parse(self.flag, self.default) if self.zero_is_default and not value else value


def switch(flag: str, help: str, default: str = "false") -> Option:
    """A boolean flag."""
    return Option(flag, help, default, parse_bool)


def file(flag: str, help: str) -> Option:
    """A flag whose value is a file name."""
    return Option(flag, help, metavar="FILE")


def environment_names(flag: str) -> tuple[str, str]:
    """Return a flag's environment variables: the OARLOCK_ one, which takes precedence, and the ETCD_ one."""
    name = flag.upper().replace("-", "_")
    return f"OARLOCK_{name}", f"ETCD_{name}"


SUPPORTED: tuple[Option, ...] = (
    Option("name", "Name of this member.", "default", value_parsers.member_name),
    Option("data-dir", "Data directory. Default: <name>.oarlock.", metavar="PATH"),
    Option(
        "listen-client-urls",
        "Addresses to listen on for clients: URLs, or unix:///PATH for a Unix socket.",
        "http://localhost:2379",
        value_parsers.at_least_one(value_parsers.client_urls),
    ),
    Option(
        "advertise-client-urls",
        "Client addresses to advertise. Default: the listen addresses, with this machine's address for "
        "0.0.0.0.",
        "",
        value_parsers.client_urls,
    ),
    Option(
        "listen-peer-urls",
        "Addresses to listen on for peers.",
        "http://localhost:2380",
        value_parsers.at_least_one(value_parsers.urls),
    ),
    Option(
        "initial-advertise-peer-urls",
        "Peer addresses to advertise. Default: this member's in --initial-cluster, or the listen addresses.",
        "",
        value_parsers.urls,
    ),
    Option(
        "initial-cluster",
        "All members, as NAME=PEER-URL,… Default: only this member.",
        "",
        value_parsers.members,
    ),
    Option(
        "initial-cluster-state",
        "new: bootstrap the cluster; existing: join it, after `oarlock member add`.",
        "new",
        value_parsers.one_of("new", "existing"),
        metavar="STATE",
    ),
    Option(
        "discovery-srv",
        "Domain whose SRV records list the members, instead of --initial-cluster: "
        "_etcd-server-ssl._tcp (https) and _etcd-server._tcp (http).",
        metavar="DOMAIN",
    ),
    Option(
        "discovery-srv-name",
        "Suffix of the SRV service names: x selects _etcd-server-x._tcp.",
        metavar="NAME",
    ),
    Option(
        "join",
        "Join the cluster of these members, after `oarlock member add`. The peer address of one member is "
        "enough, and --initial-cluster is not needed.",
        "",
        value_parsers.urls,
        metavar="URL,…",
    ),
    Option(
        "initial-cluster-token", "Name that distinguishes clusters with the same addresses.", "etcd-cluster"
    ),
    Option(
        "heartbeat-interval",
        "Milliseconds between a leader's heartbeats.",
        "100",
        value_parsers.milliseconds(1, 10000),
    ),
    Option(
        "election-timeout",
        "Milliseconds without a leader before a member starts an election.",
        "1000",
        value_parsers.milliseconds(5, 50000),
    ),
    Option(
        "snapshot-count",
        "Write a snapshot after this number of log entries, or after 64 MiB of log, but not before the log "
        "is four times as large as the last snapshot.",
        "100000",
        value_parsers.whole_number(),
        zero_is_default=True,
    ),
    Option(
        "member-priority",
        "Leadership priority of this member, from 0 to 1000000. The leader transfers leadership to an "
        "up-to-date voter with a higher priority. Default: unchanged, so 0 or the value that `oarlock "
        "member update --priority` has set.",
        "",
        value_parsers.optional(value_parsers.whole_number(0, PRIORITY_MAX)),
        metavar="N",
    ),
    switch(
        "strict-reconfig-check",
        "Reject a membership change that would leave the cluster without a quorum of connected members.",
        "true",
    ),
    Option(
        "max-learners",
        "Maximum number of learners. Every new member starts as a learner.",
        "5",
        value_parsers.whole_number(),
    ),
    switch(
        "lease-reads",
        "Let the leader serve linearizable reads without contacting a quorum each time. Correctness "
        "then depends on the clocks: no clock may run more than 10 % faster or slower than another. "
        "All members need the same setting and the same --election-timeout.",
    ),
    switch(
        "unlogged-renewals",
        "Let the leader renew leases without writing to the log, which makes renewals cheaper. Each "
        "lease then gets its full TTL again after a leader change. Takes effect only while all members "
        "have this setting and are connected.",
    ),
    Option(
        "quota-backend-bytes",
        "Store size in bytes at which new data is rejected. 0: 2 GiB; negative: no limit.",
        "0",
        value_parsers.quota,
    ),
    Option(
        "auto-compaction-mode",
        "Unit of --auto-compaction-retention: periodic for time, revision for revisions.",
        "periodic",
        value_parsers.one_of("periodic", "revision"),
        metavar="MODE",
    ),
    Option(
        "auto-compaction-retention",
        "History that auto-compaction retains: a duration such as 10m, 1h or 24 (hours), or a number "
        "of revisions. 0 disables auto-compaction.",
        "0",
        metavar="LENGTH",
    ),
    switch(
        "unsafe-no-fsync",
        "Disable fsync. For testing only: a power failure may lose acknowledged writes, or the whole "
        "data directory.",
    ),
    switch(
        "unsafe-skip-bootstrap-check",
        "Bootstrap the cluster without waiting for the other initial members to confirm that this "
        "member never had data. If it did, acknowledged writes may be lost.",
    ),
    switch(
        "auto-replace",
        "If this member's data is lost, damaged or stale, quarantine the data and rejoin with a new "
        "ID. If false, the member waits for `oarlock member replace`.",
        "true",
    ),
    switch(
        "force-new-cluster",
        "After permanently losing a majority: start a new one-member cluster from this member's data. "
        "Applies only to the first start with the flag, and only if no other member responds. `oarlock "
        "member recover` does the same.",
    ),
    Option(
        "max-request-bytes",
        "Maximum size of a client request in bytes.",
        "1572864",
        value_parsers.whole_number(1, REQUEST_BYTES_MAX),
    ),
    Option(
        "max-txn-ops",
        "Maximum number of operations in each list of a transaction.",
        "128",
        value_parsers.whole_number(),
    ),
    Option(
        "auth-token",
        "Auth token type: simple, or jwt,sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=10m.",
        "simple",
        value_parsers.token_kind,
        metavar="KIND",
    ),
    Option(
        "auth-token-ttl",
        "Seconds after which an unused simple token expires.",
        "300",
        value_parsers.whole_number(),
        zero_is_default=True,
    ),
    Option(
        "bcrypt-cost",
        "Cost of hashing a password. Each increment doubles the work.",
        "10",
        value_parsers.whole_number(4, 31),
    ),
    Option(
        "listen-metrics-urls",
        "Additional addresses for /metrics and the health endpoints, without the API.",
        "",
        value_parsers.client_urls,
    ),
    Option(
        "listen-client-http-urls",
        "Additional client addresses, which are not advertised. All client addresses serve HTTP and gRPC.",
        "",
        value_parsers.client_urls,
    ),
    switch("enable-grpc-gateway", "Also serve the API as JSON over HTTP, under /v3/.", "true"),
    Option(
        "cors",
        "Origins of web pages that may use the API from a browser, or * for all.",
        "",
        value_parsers.items,
        metavar="ORIGIN,…",
    ),
    Option(
        "host-whitelist",
        "The only hosts that HTTP requests without TLS may name, or * for all. By default, an address on "
        "loopback accepts IP addresses, localhost and the names in this member's URLs, and other addresses "
        "accept all. Protects against DNS rebinding.",
        "",
        value_parsers.items,
        metavar="HOST,…",
    ),
    file("cert-file", "Server certificate for https client addresses."),
    file("key-file", "Private key of --cert-file. Renewed files are loaded without a restart."),
    file(
        "trusted-ca-file",
        "CA certificates for verifying clients. With this flag, clients need a certificate.",
    ),
    switch(
        "client-cert-auth",
        "Require client certificates. A client without a token is authenticated by its common name.",
    ),
    file("client-crl-file", "List of revoked client certificates, in PEM or DER."),
    Option("client-cert-allowed-cn", "Common name that client certificates must have.", metavar="NAME"),
    Option(
        "client-cert-allowed-hostname",
        "Host name for which client certificates must be valid.",
        metavar="HOST",
    ),
    switch("auto-tls", "Use a self-signed certificate for clients. For testing only."),
    file("peer-cert-file", "Certificate for incoming and outgoing peer connections."),
    file("peer-key-file", "Private key of --peer-cert-file."),
    file("peer-client-cert-file", "Certificate for outgoing peer connections, instead of --peer-cert-file."),
    file("peer-client-key-file", "Private key of --peer-client-cert-file."),
    file(
        "peer-trusted-ca-file",
        "CA certificates for verifying peers. With this flag, peers need a certificate.",
    ),
    switch("peer-client-cert-auth", "Require certificates from peers."),
    file("peer-crl-file", "List of revoked member certificates, in PEM or DER."),
    Option("peer-cert-allowed-cn", "Common name that members' certificates must have.", metavar="NAME"),
    Option(
        "peer-cert-allowed-hostname",
        "Host name for which members' certificates must be valid.",
        metavar="HOST",
    ),
    switch(
        "peer-auto-tls",
        "Encrypt peer connections with self-signed certificates. For testing only: anyone can "
        "impersonate a member.",
    ),
    Option(
        "cipher-suites",
        "Ciphers to accept with TLS 1.2, in order of preference. Default: Python's defaults.",
        "",
        value_parsers.ciphers,
        metavar="NAME,…",
    ),
    Option(
        "tls-min-version",
        "Oldest TLS version to accept.",
        "TLS1.2",
        value_parsers.one_of(*VERSIONS),
        metavar="TLS1.2|TLS1.3",
    ),
    Option(
        "tls-max-version",
        "Newest TLS version to accept. Default: the newest supported.",
        "",
        value_parsers.one_of("", *VERSIONS),
        metavar="TLS1.2|TLS1.3",
    ),
    Option(
        "self-signed-cert-validity",
        "Years for which self-signed certificates are valid.",
        "1",
        value_parsers.whole_number(),
        zero_is_default=True,
    ),
    Option(
        "corrupt-check-time",
        "Interval of the full corruption check, which hashes the whole history. 0s: never. The "
        "incremental check always runs.",
        "0s",
        value_parsers.period,
    ),
    switch(
        "experimental-initial-corrupt-check",
        "Check for corruption before serving clients. If this member's data differs from the "
        "majority's, it first rebuilds its store.",
    ),
    Option(
        "watch-progress-notify-interval",
        "Interval of progress notifications to idle watches that request them; at least 100ms.",
        "10m",
        value_parsers.progress_interval,
        zero_is_default=True,
    ),
    Option(
        "max-concurrent-streams",
        "Maximum number of concurrent requests and watches on one connection, up to 65536. 0: 16384.",
        "0",
        value_parsers.streams,
    ),
    Option(
        "grpc-keepalive-interval",
        "Idle time after which the server pings a client. 0s: never.",
        "30s",
        value_parsers.duration_or_never,
    ),
    Option(
        "grpc-keepalive-timeout",
        "Time to wait for a ping response before closing the connection. 0s: no limit.",
        "15s",
        value_parsers.duration_or_never,
    ),
    Option(
        "log-level",
        "Lowest level to log: debug, info, warn, error or panic.",
        "info",
        value_parsers.log_level,
        metavar="LEVEL",
    ),
)

CONFIG_FILE = Option(
    "config-file", "TOML file with these flags as keys, or a YAML file for etcd.", metavar="PATH"
)

_SWITCHES = {option.flag for option in SUPPORTED if option.parse is parse_bool}
BOOLEANS: frozenset[str] = unsupported_flags.BOOLEANS.union(
    _SWITCHES, (old for old, new in unsupported_flags.RENAMED.items() if new in _SWITCHES)
)
"""Flags that take no separate value."""

KNOWN = frozenset(option.flag for option in (*SUPPORTED, CONFIG_FILE)).union(
    unsupported_flags.RENAMED, unsupported_flags.IGNORED, unsupported_flags.REJECTED
)
