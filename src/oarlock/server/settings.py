"""A server's settings: read from flags, environment and file, validated once, then immutable.

A setting is taken from the following sources, in order of precedence (shown for ``--data-dir``):

1. the flag
2. the environment variable ``OARLOCK_DATA_DIR``, then ``ETCD_DATA_DIR``
3. the file given by ``--config-file``
4. the default

Invalid settings are reported before the member opens anything, together, each in one line that names it.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import msgspec

from oarlock.errors import UsageError
from oarlock.server import flag_table, value_parsers
from oarlock.server.advertise_urls import reachable, unspecified
from oarlock.server.config_file import ConfigFile, read_config_file
from oarlock.server.environment import read_environment, unknown_variables
from oarlock.server.flag_syntax import parse_bool, parse_flags
from oarlock.server.unsupported_flags import IGNORED, REJECTED, RENAMED
from oarlock.server.value_parsers import Address
from oarlock.tls import Certificates

Cluster = tuple[tuple[str, tuple[str, ...]], ...]
"""The name and peer URLs of each member."""
_SUPPORTED_GATE = re.compile("initialcorruptcheck=(true|false)", re.IGNORECASE)
"""Matches the only supported value of --feature-gates, which is the one that kubeadm writes."""


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of a `Server`, made by `load_settings`.

    Most fields are named after their flag: see `oarlock.server.flag_table` for their meaning and defaults.
    Times are in seconds.
    """

    name: str
    initial_cluster_token: str
    initial_cluster_state: str
    discovery_srv: str
    discovery_srv_name: str
    heartbeat_interval: float
    election_timeout: float
    snapshot_count: int
    member_priority: int | None
    """With None, the member keeps the priority that the cluster's configuration gives it."""
    strict_reconfig_check: bool
    max_learners: int
    lease_reads: bool
    unlogged_renewals: bool
    quota_backend_bytes: int
    unsafe_no_fsync: bool
    unsafe_skip_bootstrap_check: bool
    auto_replace: bool
    force_new_cluster: bool
    max_request_bytes: int
    max_txn_ops: int
    auth_token: str
    auth_token_ttl: int
    bcrypt_cost: int
    enable_grpc_gateway: bool
    cors: tuple[str, ...]
    host_whitelist: tuple[str, ...]
    auto_tls: bool
    peer_auto_tls: bool
    peer_client_cert_file: str
    peer_client_key_file: str
    self_signed_cert_validity: int
    corrupt_check_time: float
    watch_progress_notify_interval: float
    max_concurrent_streams: int
    grpc_keepalive_interval: float
    grpc_keepalive_timeout: float
    log_level: str
    """A level name of the `logging` module."""

    # The following fields combine several flags.
    data_dir: Path
    listen_client: tuple[Address, ...]
    listen_peer: tuple[Address, ...]
    listen_metrics: tuple[Address, ...]
    advertise_client_urls: tuple[str, ...]
    advertise_peer_urls: tuple[str, ...]
    initial_cluster: Cluster
    """All members, including this one."""
    join: tuple[str, ...]
    """Peer URLs through which to join a cluster at the first start.

    If no URLs are given, the member bootstraps a new cluster.
    """
    client_tls: Certificates
    peer_tls: Certificates
    """The certificates for incoming and outgoing peer connections."""
    keep_seconds: float
    """Seconds of history that periodic auto-compaction retains; 0 disables it."""
    keep_revisions: int
    """Revisions that auto-compaction retains in revision mode; 0 disables it."""
    initial_corrupt_check: bool
    """Whether to run the initial corruption check before serving clients."""
    warnings: tuple[str, ...]
    """Warnings about settings, to be logged at startup."""
    ignored_keys: tuple[str, ...] = ()
    """Warnings about the keys of the configuration file that set no flag."""

    @property
    def listening(self) -> dict[str, tuple[Address, ...]]:
        """All addresses to listen on, by flag."""
        return {
            "listen-peer-urls": self.listen_peer,
            "listen-client-urls": self.listen_client,
            "listen-metrics-urls": self.listen_metrics,
        }


class _Problems(list[str]):
    """Collects what is wrong with the settings, so that one attempt to start reports all of it."""

    @contextmanager
    def collect(self) -> Iterator[None]:
        """Note a `UsageError` of the block, and continue after the block."""
        try:
            yield
        except UsageError as error:
            self.append(str(error))

    def report(self) -> None:
        """Raise `UsageError` with a line for each problem, if there is one."""
        if self:
            raise UsageError("\n".join(dict.fromkeys(self)))


def load_settings(arguments: Sequence[str], environment: Mapping[str, str]) -> Settings:
    """Read and validate the settings from all sources.

    Args:
        arguments: The flags, without the names of program and command.
        environment: Usually `os.environ`.

    Raises:
        UsageError: Settings are invalid. The error message has one line for each, which names the setting and
            says how to fix it. Combinations of settings are checked once each value is valid.
    """
    # In a script with CRLF line endings, the last word of each line ends with a carriage return.
    words = [argument.rstrip("\r") for argument in arguments]
    flags, rest = parse_flags(words, flag_table.KNOWN, flag_table.BOOLEANS)
    if rest:
        raise UsageError(f"{rest[0]!r} is not a flag: see `oarlock serve --help`")
    variables = read_environment(environment)
    file_name = flags.get("config-file") or variables.get("config-file")
    file = read_config_file(file_name) if file_name else ConfigFile()
    given: dict[str, str] = {}
    for source in (file.values, variables, flags):
        for flag in sorted(source, key=lambda flag: flag not in RENAMED):  # new names override old ones
            given[RENAMED.get(flag, flag)] = source[flag]
    problems, read = _Problems(file.problems), {}
    warnings = _check_unsupported(given, problems)
    for option in flag_table.SUPPORTED:
        with problems.collect():
            read[option.flag] = option.read(given.get(option.flag, ""))
    problems.report()
    settings = _settings(read, given.get("feature-gates", ""))
    return msgspec.structs.replace(
        settings,
        warnings=(*warnings, *settings.warnings, *unknown_variables(environment)),
        ignored_keys=tuple(file.ignored),
    )


def _settings(read: Mapping[str, Any], gates: str) -> Settings:
    """Check the combinations of the flags' values, and combine the values."""
    problems, warnings = _Problems(), []
    if read["election-timeout"] < round(5 * read["heartbeat-interval"], 3):  # the same limit as in etcd
        problems.append("--election-timeout must be at least five times --heartbeat-interval")
    listen_client, listen_peer = read["listen-client-urls"], read["listen-peer-urls"]
    asked = read["advertise-client-urls"]
    on_network = [address for address in listen_client if not address.path]
    advertised, url_warnings = reachable(
        "advertise-client-urls", _texts(asked or on_network or listen_client), given=bool(asked)
    )
    warnings += url_warnings
    own, url_warnings = reachable("initial-advertise-peer-urls", _texts(listen_peer), given=False)
    with problems.collect():
        cluster, join = _cluster(read, own)
        own_urls = dict(cluster)[read["name"]]
        warnings += url_warnings if own_urls == own else []
        for url in (url for _, urls in cluster for url in urls if unspecified(url)):
            # Not replaced: the member IDs are derived from these URLs, so all members need the same ones.
            warnings.append(f"other machines cannot connect to {url}: set its address in --initial-cluster")
    listen_client = tuple(dict.fromkeys((*listen_client, *read["listen-client-http-urls"])))
    listen_metrics = read["listen-metrics-urls"]
    secure_metrics = tuple(address for address in listen_metrics if address.tls)  # plain ones are intentional
    client_tls, peer_tls = _certificates(read, "client"), _certificates(read, "peer")
    with problems.collect():
        warnings += _check_certificates("", client_tls, read["auto-tls"], (*listen_client, *secure_metrics))
    with problems.collect():
        warnings += _check_certificates("peer-", peer_tls, read["peer-auto-tls"], listen_peer)
    if bool(read["peer-client-cert-file"]) != bool(read["peer-client-key-file"]):
        problems.append("--peer-client-cert-file and --peer-client-key-file go together: give both")
    if read["unsafe-no-fsync"]:
        warnings.append("--unsafe-no-fsync: a power failure may lose acknowledged writes")
    with problems.collect():
        keep_seconds, keep_revisions = _retention(
            read["auto-compaction-mode"], read["auto-compaction-retention"]
        )
    problems.report()
    feature_gates = gates.replace(" ", "").lower().split(",")
    direct = {flag.replace("-", "_"): value for flag, value in read.items()}
    combined = {
        "data_dir": Path(read["data-dir"] or f"{read['name']}.oarlock"),
        "listen_client": listen_client,
        "listen_peer": listen_peer,
        "listen_metrics": listen_metrics,
        "advertise_client_urls": advertised,
        "advertise_peer_urls": own_urls,
        "initial_cluster": cluster,
        "join": join,
        "client_tls": client_tls,
        "peer_tls": peer_tls,
        "keep_seconds": keep_seconds,
        "keep_revisions": keep_revisions,
        "initial_corrupt_check": read["experimental-initial-corrupt-check"]
        or "initialcorruptcheck=true" in feature_gates,
        "warnings": tuple(warnings),
    }
    fields = {**direct, **combined}
    return Settings(**{name: fields[name] for name in Settings.__struct_fields__ if name in fields})


def _check_unsupported(given: Mapping[str, str], problems: _Problems) -> list[str]:
    """Reject the unsupported etcd flags that are unsafe to ignore, and return warnings for the others."""
    warnings = []
    for flag, text in given.items():
        if flag in flag_table.BOOLEANS:
            with problems.collect():
                parse_bool(flag, text)
        if flag in REJECTED:
            harmless, reason = REJECTED[flag]
            if text not in harmless:
                problems.append(f"--{flag}: {reason}")
        elif flag in IGNORED and not _SUPPORTED_GATE.fullmatch(text):
            warnings.append(f"--{flag} has no effect: {IGNORED[flag]}")
    return warnings


def _retention(mode: str, text: str) -> tuple[float, int]:
    """Return the (seconds, revisions) that auto-compaction retains.

    A number without a unit means hours in periodic mode, and revisions in revision mode.
    """
    if re.fullmatch("[0-9]{1,12}", text):
        return (int(text) * 3600.0, 0) if mode == "periodic" else (0.0, int(text))
    if mode == "revision":
        raise UsageError(f"--auto-compaction-retention: must be a number of revisions, not {text!r}")
    return value_parsers.period("auto-compaction-retention", text), 0


def _texts(addresses: Sequence[Address]) -> tuple[str, ...]:
    return tuple(address.url for address in addresses)


def _cluster(read: Mapping[str, Any], default_urls: tuple[str, ...]) -> tuple[Cluster, tuple[str, ...]]:
    """Return the initial members and, when joining an existing cluster, the peer URLs to contact.

    The result includes this member, with the URLs that it advertises.
    """
    name: str = read["name"]
    own, asked = _texts(read["initial-advertise-peer-urls"]), _texts(read["join"])
    joins = bool(asked) or read["initial-cluster-state"] == "existing"
    pairs: tuple[tuple[str, str], ...] = read["initial-cluster"]
    if discovers := bool(read["discovery-srv"]):
        for flag in ("initial-cluster", "join"):
            if read[flag]:
                raise UsageError(
                    f"--discovery-srv and --{flag} are mutually exclusive: give only one of them"
                )
    if not pairs:
        if joins and not asked and not discovers:
            raise UsageError(
                "--initial-cluster-state existing needs --join with a member's peer URL, or "
                "--initial-cluster with all members"
            )
        return ((name, own or default_urls),), asked
    members: dict[str, list[str]] = {}
    for member, url in pairs:
        if not member and not joins:
            raise UsageError(f"--initial-cluster: {f'={url}'!r} is not NAME=URL")
        members.setdefault(member, []).append(url)
    if name not in members:
        raise UsageError(f"--initial-cluster has no member {name!r}: it lists {', '.join(sorted(members))}")
    every = [url for _, url in pairs]
    if twice := sorted({url for url in every if every.count(url) > 1}):
        raise UsageError(f"--initial-cluster: {twice[0]} is listed twice")
    if own and sorted(own) != sorted(members[name]):
        raise UsageError(
            f"--initial-advertise-peer-urls {','.join(own)} and --initial-cluster's "
            f"{name}={','.join(members[name])} differ: give the same URLs in both"
        )
    others = tuple(url for url in every if url not in members[name])
    if joins and not (asked or others):
        raise UsageError("--initial-cluster-state existing, but --initial-cluster names no other member")
    cluster = tuple((member, tuple(members[member])) for member in sorted(members))
    return cluster, (asked or others) if joins else ()


def _certificates(read: Mapping[str, Any], side: str) -> Certificates:
    """The certificates for connections with clients or peers."""
    prefix = "peer-" if side == "peer" else ""
    # An attacker who forges DNS records could list servers with valid certificates for other domains.
    domain = read["discovery-srv"] if side == "peer" and not read["peer-trusted-ca-file"] else ""
    return Certificates(
        cert_file=read[f"{prefix}cert-file"],
        key_file=read[f"{prefix}key-file"],
        trusted_ca_file=read[f"{prefix}trusted-ca-file"],
        client_cert_auth=read[f"{prefix}client-cert-auth"],
        crl_file=read[f"{side}-crl-file"],
        allowed_cn=read[f"{side}-cert-allowed-cn"],
        allowed_hostname=read[f"{side}-cert-allowed-hostname"],
        min_version=read["tls-min-version"],
        max_version=read["tls-max-version"],
        ciphers=read["cipher-suites"],
        server_name=domain,
    )


def _check_certificates(prefix: str, given: Certificates, auto: bool, listen: Sequence[Address]) -> list[str]:
    """Check that the certificates match the addresses to listen on, and return warnings."""
    if bool(given.cert_file) != bool(given.key_file):
        raise UsageError(f"--{prefix}cert-file and --{prefix}key-file go together: give both")
    if given.max_version and given.max_version < given.min_version:
        raise UsageError(f"--tls-max-version {given.max_version} is less than --tls-min-version")
    if given.client_cert_auth and not any(address.tls for address in listen):
        raise UsageError(
            f"--{prefix}client-cert-auth would have no effect, because no address uses TLS: put an https "
            f"address into --listen-{prefix or 'client-'}urls, or leave the flag out to let anyone connect"
        )
    warnings = []
    if given.cert_file and auto:
        warnings.append(f"--{prefix}auto-tls has no effect with --{prefix}cert-file")
    for address in listen:
        if address.tls and not (given.cert_file or auto):
            raise UsageError(
                f"listening on {address.url} needs --{prefix}cert-file and --{prefix}key-file, "
                f"or --{prefix}auto-tls"
            )
        if not address.tls and (given.cert_file or given.demanded or auto):
            warnings.append(f"{address.url} does not use TLS: anyone can connect there without a certificate")
    return warnings
