"""The table of the supported flags, from which the settings and the help are built.

Names and defaults are etcd's, so that a unit file or a Helm chart written for etcd starts Oarlock.
`oarlock.server.etcd_flags` lists etcd's other flags.
"""

from __future__ import annotations

from typing import Any

import msgspec

from oarlock.raft.membership import PRIORITY_MAX
from oarlock.server import etcd_flags
from oarlock.server.flag_syntax import parse_bool
from oarlock.server.values import (
    Parser,
    at_least_one,
    ciphers,
    client_urls,
    duration_or_never,
    items,
    log_level,
    member_name,
    members,
    milliseconds,
    one_of,
    optional,
    period,
    progress_interval,
    quota,
    streams,
    text,
    token_kind,
    urls,
    whole_number,
)
from oarlock.tls.contexts import VERSIONS

REQUEST_BYTES_MAX = 32 * 1024 * 1024
"""A frame between members holds 64 MiB, so the largest log entry and its overhead fit into one."""


class Option(msgspec.Struct, frozen=True):
    """A command-line flag that the server supports, with its default.

    Attributes:
        default: The default, as it would be written on the command line.
        zero_is_default: Whether 0 selects the default, too, as in etcd.
    """

    flag: str
    help: str
    default: str = ""
    parse: Parser = text
    metavar: str = ""
    zero_is_default: bool = False

    def read(self, given: str) -> Any:
        """Return the value of the flag. An empty text selects the default.

        Raises:
            UsageError: The text is not a valid value.
        """
        value = self.parse(self.flag, given or self.default)
        return self.parse(self.flag, self.default) if self.zero_is_default and not value else value


def switch(flag: str, help: str, default: str = "false") -> Option:
    """A flag that is true or false."""
    return Option(flag, help, default, parse_bool)


def environment_names(flag: str) -> tuple[str, str]:
    """The environment variables of a flag: Oarlock's, which takes precedence, and etcd's."""
    name = flag.upper().replace("-", "_")
    return f"OARLOCK_{name}", f"ETCD_{name}"


OBEYED: tuple[Option, ...] = (
    Option("name", "Name of this member.", "default", member_name),
    Option("data-dir", "Data directory. Default: <name>.oarlock.", metavar="PATH"),
    Option(
        "listen-client-urls",
        "Addresses to listen on for clients: URLs, or unix:///PATH for a Unix socket.",
        "http://localhost:2379",
        at_least_one(client_urls),
    ),
    Option(
        "advertise-client-urls",
        "Client addresses to advertise. Default: those listened on, with this machine's address for 0.0.0.0.",
        "",
        client_urls,
    ),
    Option(
        "listen-peer-urls",
        "Addresses to listen on for other members.",
        "http://localhost:2380",
        at_least_one(urls),
    ),
    Option(
        "initial-advertise-peer-urls",
        "Peer addresses to advertise. Default: this member's in --initial-cluster, or those listened on.",
        "",
        urls,
    ),
    Option("initial-cluster", "All members, as NAME=PEER-URL,… Default: only this member.", "", members),
    Option(
        "initial-cluster-state",
        "new: found the cluster; existing: join it, after `oarlock member add`.",
        "new",
        one_of("new", "existing"),
        metavar="STATE",
    ),
    Option(
        "discovery-srv",
        "Domain whose DNS records name the members, instead of --initial-cluster: SRV records for "
        "_etcd-server-ssl._tcp (https) and _etcd-server._tcp (http).",
        metavar="DOMAIN",
    ),
    Option(
        "discovery-srv-name",
        "Suffix of these services: with the suffix x, the records are for _etcd-server-x._tcp.",
        metavar="NAME",
    ),
    Option(
        "join",
        "Join the cluster of these members, after `oarlock member add`. The peer address of one member is "
        "enough, and --initial-cluster is not needed.",
        "",
        urls,
        metavar="URL,…",
    ),
    Option(
        "initial-cluster-token", "Name that distinguishes clusters with the same addresses.", "etcd-cluster"
    ),
    Option(
        "heartbeat-interval", "Milliseconds between a leader's heartbeats.", "100", milliseconds(1, 10000)
    ),
    Option(
        "election-timeout",
        "Milliseconds without a leader before a member starts an election.",
        "1000",
        milliseconds(5, 50000),
    ),
    Option(
        "snapshot-count",
        "Write a snapshot after this number of log entries, or after 64 MiB of log, but not before the log "
        "is four times as large as the last snapshot.",
        "100000",
        whole_number(),
        zero_is_default=True,
    ),
    Option(
        "member-priority",
        "Preference for this member as leader, from 0 to 1000000. A leader hands over to a voting member "
        "that has caught up and has a higher priority. Default: unchanged, so 0 or the value that `oarlock "
        "member update --priority` has set.",
        "",
        optional(whole_number(0, PRIORITY_MAX)),
        metavar="N",
    ),
    switch(
        "strict-reconfig-check",
        "Refuse a membership change that would leave the cluster without a quorum of connected members.",
        "true",
    ),
    Option(
        "max-learners", "Maximum number of learners. Every new member begins as one.", "5", whole_number()
    ),
    switch(
        "lease-reads",
        "Let the leader answer linearizable reads without contacting a quorum each time. Their correctness "
        "then depends on the clocks: none may run more than 10 % faster or slower than another. All "
        "members need the same setting and the same --election-timeout.",
    ),
    switch(
        "unlogged-renewals",
        "Let the leader renew leases without writing to the log, which makes renewals cheaper. After a "
        "change of leader, each lease then has its full time again. This has an effect only while all "
        "members have this setting and are connected.",
    ),
    Option(
        "quota-backend-bytes",
        "Size of the store in bytes at which it accepts no new data. 0: 2 GiB; negative: no limit.",
        "0",
        quota,
    ),
    Option(
        "auto-compaction-mode",
        "Unit of --auto-compaction-retention: periodic for time, revision for revisions.",
        "periodic",
        one_of("periodic", "revision"),
        metavar="MODE",
    ),
    Option(
        "auto-compaction-retention",
        "History to keep when the cluster compacts automatically: a time such as 10m, 1h or 24 (hours), or "
        "a number of revisions. 0: no automatic compaction.",
        "0",
        metavar="LENGTH",
    ),
    switch(
        "unsafe-no-fsync",
        "Do not wait for the disk. For testing only: a power failure may lose acknowledged writes, or the "
        "whole data directory.",
    ),
    switch(
        "unsafe-skip-founding-check",
        "Found the cluster without waiting for the other founding members to confirm that this one never "
        "had data. If it had data, acknowledged writes may be lost.",
    ),
    switch(
        "auto-replace",
        "If this member's data is lost, damaged or stale, ask the cluster for a new ID, and keep that data "
        "in quarantine. If false, the member waits for `oarlock member replace`.",
        "true",
    ),
    switch(
        "force-new-cluster",
        "After a majority was lost for good: make this member the only one of a new cluster, with its data. "
        "This happens only at the first start with the flag, and only if no other member answers. "
        "`oarlock member recover` does the same.",
    ),
    Option(
        "max-request-bytes",
        "Maximum size of a client request in bytes.",
        "1572864",
        whole_number(1, REQUEST_BYTES_MAX),
    ),
    Option(
        "max-txn-ops", "Maximum number of operations in each list of a transaction.", "128", whole_number()
    ),
    Option(
        "auth-token",
        "Tokens of clients that log in: simple, or jwt,sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=10m.",
        "simple",
        token_kind,
        metavar="KIND",
    ),
    Option(
        "auth-token-ttl",
        "Seconds after which an unused simple token expires.",
        "300",
        whole_number(),
        zero_is_default=True,
    ),
    Option(
        "bcrypt-cost",
        "Cost of hashing a password. Each increment doubles the work.",
        "10",
        whole_number(4, 31),
    ),
    Option(
        "listen-metrics-urls",
        "Additional addresses for /metrics and the health pages, without the API.",
        "",
        client_urls,
    ),
    Option(
        "listen-client-http-urls",
        "Additional client addresses, which are not advertised. All client addresses serve HTTP and gRPC.",
        "",
        client_urls,
    ),
    switch("enable-grpc-gateway", "Also serve the API as JSON over HTTP, under /v3/.", "true"),
    Option(
        "cors", "Origins of web pages that may use the API from a browser.", "*", items, metavar="ORIGIN,…"
    ),
    Option(
        "host-whitelist",
        "Names of this server that HTTP requests may use without TLS. This protects it from web pages that "
        "make their own name point here.",
        "*",
        items,
        metavar="HOST,…",
    ),
    Option("cert-file", "Server certificate for https client addresses.", metavar="FILE"),
    Option(
        "key-file", "Private key of --cert-file. Renewed files are loaded without a restart.", metavar="FILE"
    ),
    Option(
        "trusted-ca-file",
        "CA certificates for verifying clients. With this flag, clients need a certificate.",
        metavar="FILE",
    ),
    switch(
        "client-cert-auth",
        "Require client certificates. Clients that do not log in are the user named in their certificate.",
    ),
    Option("client-crl-file", "List of revoked client certificates, in PEM or DER.", metavar="FILE"),
    Option(
        "client-cert-allowed-hostname",
        "Host name for which client certificates must be valid.",
        metavar="HOST",
    ),
    switch("auto-tls", "Use a self-signed certificate for clients. For testing only."),
    Option(
        "peer-cert-file",
        "This member's certificate for connections with other members, in both directions.",
        metavar="FILE",
    ),
    Option("peer-key-file", "Private key of --peer-cert-file.", metavar="FILE"),
    Option(
        "peer-client-cert-file",
        "Certificate for connections that this member opens to others, instead of --peer-cert-file.",
        metavar="FILE",
    ),
    Option("peer-client-key-file", "Private key of --peer-client-cert-file.", metavar="FILE"),
    Option(
        "peer-trusted-ca-file",
        "CA certificates for verifying other members. With this flag, members need a certificate.",
        metavar="FILE",
    ),
    switch("peer-client-cert-auth", "Require certificates from other members."),
    Option("peer-crl-file", "List of revoked member certificates, in PEM or DER.", metavar="FILE"),
    Option("peer-cert-allowed-cn", "Common name that members' certificates must have.", metavar="NAME"),
    Option(
        "peer-cert-allowed-hostname",
        "Host name for which members' certificates must be valid.",
        metavar="HOST",
    ),
    switch(
        "peer-auto-tls",
        "Encrypt connections between members with self-signed certificates. For testing only: anyone can "
        "pose as a member.",
    ),
    Option(
        "cipher-suites",
        "Ciphers to accept with TLS 1.2, in order of preference. Default: those that Python chooses.",
        "",
        ciphers,
        metavar="NAME,…",
    ),
    Option(
        "tls-min-version",
        "Oldest TLS version to accept.",
        "TLS1.2",
        one_of(*VERSIONS),
        metavar="TLS1.2|TLS1.3",
    ),
    Option(
        "tls-max-version",
        "Newest TLS version to accept. Default: the newest supported.",
        "",
        one_of("", *VERSIONS),
        metavar="TLS1.2|TLS1.3",
    ),
    Option(
        "self-signed-cert-validity",
        "Years for which self-signed certificates are valid.",
        "1",
        whole_number(),
        zero_is_default=True,
    ),
    Option(
        "corrupt-check-time",
        "Interval at which the members compare their whole history at once. 0s: never. They always compare "
        "small parts.",
        "0s",
        period,
    ),
    switch(
        "experimental-initial-corrupt-check",
        "Compare this member's data with the others' before it serves clients. If a majority has different "
        "data, it first rebuilds its store.",
    ),
    Option(
        "watch-progress-notify-interval",
        "Interval of progress notifications to watches that request them and have no events; at least 100ms.",
        "10m",
        progress_interval,
        zero_is_default=True,
    ),
    Option(
        "max-concurrent-streams",
        "Maximum number of concurrent requests and watches on one connection, up to 65536. 0: 16384.",
        "0",
        streams,
    ),
    Option(
        "grpc-keepalive-interval",
        "Time without data after which the server pings a client. 0s: never.",
        "30s",
        duration_or_never,
    ),
    Option(
        "grpc-keepalive-timeout",
        "Time to wait for the answer to a ping before the connection is closed. 0s: no limit.",
        "15s",
        duration_or_never,
    ),
    Option(
        "log-level",
        "Lowest level to log: debug, info, warn, error or panic.",
        "info",
        log_level,
        metavar="LEVEL",
    ),
)

CONFIG_FILE = Option(
    "config-file", "TOML file with these flags as keys, or a YAML file for etcd.", metavar="PATH"
)

BOOLEANS: frozenset[str] = etcd_flags.BOOLEANS | {
    option.flag for option in OBEYED if option.parse is parse_bool
}
"""Flags that take no separate value."""

KNOWN: frozenset[str] = frozenset(
    {option.flag for option in OBEYED}
    | {CONFIG_FILE.flag}
    | set(etcd_flags.RENAMED)
    | set(etcd_flags.WITHOUT_MEANING)
    | set(etcd_flags.NOT_TO_BE_IGNORED)
)
