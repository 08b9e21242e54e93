"""Settings: precedence, defaults, and a one-line error for each invalid setting."""

import re
import subprocess
from pathlib import Path

import pytest

from oarlock.errors import UsageError
from oarlock.server import flag_table
from oarlock.server.server import node_settings
from oarlock.server.settings import Settings, load_settings
from oarlock.server.value_parsers import Address
from oarlock.tls import Certificates

THREE = "a=http://10.0.0.1:2380,b=http://10.0.0.2:2380,c=http://10.0.0.3:2380"


def load(*arguments: str, **environment: str) -> Settings:
    return load_settings(arguments, environment)


def test_only_a_server_whose_peer_port_is_on_loopback_is_taken_for_a_test() -> None:
    assert node_settings(load()).is_local
    assert not node_settings(
        load("--listen-peer-urls", "http://127.0.0.1:2380,http://10.0.0.1:2380")
    ).is_local


def test_the_bootstrap_check_is_skipped_by_a_flag_a_file_or_a_variable(tmp_path: Path) -> None:
    flag = "unsafe-skip-bootstrap-check"
    (file := tmp_path / "oarlock.yaml").write_text(f"{flag}: yes\n")
    for settings in (
        load(f"--{flag}", "--name", "a"),
        load("--config-file", str(file)),
        load(**{flag_table.environment_names(flag)[0]: "true"}),
    ):
        assert (settings.unsafe_skip_bootstrap_check, settings.warnings) == (True, ())
    assert not load(f"--{flag}=false").unsafe_skip_bootstrap_check


def test_the_defaults_are_a_cluster_of_one_on_the_usual_ports() -> None:
    settings = load()
    assert (settings.name, settings.data_dir) == ("default", Path("default.oarlock"))
    assert settings.listen_client == (Address("http://localhost:2379", "localhost", 2379),)
    assert settings.listen_peer == (Address("http://localhost:2380", "localhost", 2380),)
    assert settings.advertise_client_urls == ("http://localhost:2379",)
    assert settings.initial_cluster == (("default", ("http://localhost:2380",)),)
    assert (settings.heartbeat_interval, settings.election_timeout) == (0.1, 1.0)
    assert (settings.join, settings.warnings) == ((), ())


def test_the_data_directory_is_named_after_the_member() -> None:
    assert load("--name", "a").data_dir == Path("a.oarlock")


def test_a_member_of_three_is_read_from_etcds_flags() -> None:
    settings = load(
        *("--name", "b", "--initial-cluster", THREE, "--initial-advertise-peer-urls", "http://10.0.0.2:2380"),
        *("--listen-peer-urls=http://0.0.0.0:2380", "--listen-client-urls", "http://0.0.0.0:2379"),
        *("--advertise-client-urls", "http://10.0.0.2:2379", "--initial-cluster-token", "t"),
        *("--heartbeat-interval=50", "--election-timeout=500", "--log-level=debug"),
    )
    assert settings.initial_cluster == (
        ("a", ("http://10.0.0.1:2380",)),
        ("b", ("http://10.0.0.2:2380",)),
        ("c", ("http://10.0.0.3:2380",)),
    )
    assert (settings.listen_peer[0].host, settings.listen_peer[0].port) == ("0.0.0.0", 2380)
    assert settings.advertise_client_urls == ("http://10.0.0.2:2379",)
    assert (settings.heartbeat_interval, settings.election_timeout) == (0.05, 0.5)
    assert settings.log_level == "DEBUG"
    assert settings.initial_cluster_token == "t"


def test_flags_override_environment_and_that_overrides_the_file(tmp_path: Path) -> None:
    file = tmp_path / "o.toml"
    file.write_text('name = "file"\ndata-dir = "file"\nelection-timeout = 700\nlog-level = "warn"\n')
    settings = load(
        *("--config-file", str(file), "--name", "flag"),
        OARLOCK_NAME="environment",
        OARLOCK_DATA_DIR="environment",
    )
    assert settings.name == "flag"
    assert settings.data_dir == Path("environment")
    assert settings.election_timeout == 0.7
    assert settings.heartbeat_interval == 0.1


def test_oarlocks_variables_override_etcds() -> None:
    settings = load(ETCD_NAME="etcds", OARLOCK_NAME="ours", ETCD_ELECTION_TIMEOUT="700")
    assert (settings.name, settings.election_timeout) == ("ours", 0.7)


def test_the_environment_can_name_the_file_which_may_hold_lists_and_booleans(tmp_path: Path) -> None:
    file = tmp_path / "o.toml"
    file.write_text('listen-client-urls = ["http://a:1", "http://b:2"]\npre-vote = true\n')
    settings = load(OARLOCK_CONFIG_FILE=str(file))
    assert [address.port for address in settings.listen_client] == [1, 2]
    assert settings.warnings == ("--pre-vote has no effect: PreVote is always enabled",)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--bogus"], "unknown flag --bogus"),
        (["--listen-client-url", "x"], "did you mean --listen-client-urls?"),
        (["serve-what"], "'serve-what' is not a flag"),
        (["--listen-client-urls", "foo"], "--listen-client-urls: cannot parse URL 'foo'"),
        (["--listen-client-urls", "http://a"], "cannot parse URL 'http://a'"),
        (["--listen-client-urls", "http://a:99999"], "cannot parse URL 'http://a:99999'"),
        (["--listen-client-urls", "http://[::1:2"], "cannot parse URL"),
        (["--listen-client-urls", "http://a..b:1"], "cannot parse URL 'http://a..b:1'"),
        (["--listen-peer-urls", f"http://{'a' * 64}:1"], "--listen-peer-urls: cannot parse URL"),
        (["--listen-client-urls", "ftp://a:1"], "cannot parse URL 'ftp://a:1'"),
        (["--listen-client-urls", "http://a:1/path"], "anything after the port"),
        (["--listen-client-urls", "https://a:1"], "https://a:1 needs --cert-file and --key-file, or --auto"),
        (["--listen-peer-urls", "https://a:1"], "https://a:1 needs --peer-cert-file and --peer-key-file"),
        (["--listen-client-urls", ","], "at least one URL"),
        (["--name", ""], None),
        (["--name", "a,b"], "'a,b' is not a valid name"),
        (["--name", "d", "--initial-cluster", THREE], "has no member 'd': it lists a, b, c"),
        (["--initial-cluster", "x"], "'x' is not NAME=URL"),
        (["--name", "a", "--initial-cluster", "a=foo"], "--initial-cluster: cannot parse URL 'foo'"),
        (["--name", "a", "--initial-cluster", "a=http://h:1,b=http://h:1"], "http://h:1 is listed twice"),
        (
            ["--name", "a", "--initial-cluster", THREE, "--initial-advertise-peer-urls", "http://h:1"],
            "differ: give the same URLs in both",
        ),
        (["--initial-cluster-state", "old"], "must be new or existing, not 'old'"),
        (["--initial-cluster-state", "existing"], "existing needs --join"),
        (
            ["--name", "a", "--initial-cluster", "a=http://h:1", "--initial-cluster-state", "existing"],
            "--initial-cluster names no other member",
        ),
        (["--join", "foo"], "--join: cannot parse URL 'foo'"),
        (["--member-priority", "high"], "must be a whole number from 0 to 1000000, not 'high'"),
        (["--member-priority", "-1"], "must be a whole number from 0 to 1000000, not '-1'"),
        (["--lease-reads=maybe"], "'maybe' is not a boolean"),
        (["--log-level", "loud"], "must be one of debug, info, warn, error"),
        (["--heartbeat-interval", "0"], "must be a whole number of milliseconds from 1 to 10000, not '0'"),
        (
            ["--heartbeat-interval", "fast"],
            "must be a whole number of milliseconds from 1 to 10000, not 'fast'",
        ),
        (["--heartbeat-interval", "300"], "at least five times"),
        (["--election-timeout", "60000"], "must be a whole number of milliseconds from 5 to 50000"),
        (["--max-request-bytes", "999999999999"], "--max-request-bytes: must be a whole number from 1 to"),
        (["--cert-file", "x.pem"], "--cert-file and --key-file go together"),
        (["--peer-key-file", "x.pem"], "--peer-cert-file and --peer-key-file go together"),
        (["--discovery", "http://x"], "use --discovery-srv or --initial-cluster"),
        (["--peer-client-cert-file", "a"], "--peer-client-cert-file and --peer-client-key-file go together"),
        (["--pre-vote=maybe"], "'maybe' is not a boolean"),
        (["--config-file", "/nonexistent/x.toml"], "--config-file /nonexistent/x.toml: No such file"),
    ],
)
def test_wrong_settings_get_one_line_that_names_them(arguments: list[str], message: str | None) -> None:
    if message is None:
        assert load(*arguments).name == "default", "an empty value counts as not set"
        return
    with pytest.raises(UsageError, match=re.escape(message)) as caught:
        load(*arguments)
    assert "\n" not in str(caught.value)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("name = ", "not TOML"),
        ('nmae = "x"', "unknown setting 'nmae'"),
        ("name = [1]", "name: expected a string"),
    ],
)
def test_a_wrong_file_gets_one_line_that_names_it(tmp_path: Path, text: str, message: str) -> None:
    file = tmp_path / "o.toml"
    file.write_text(text)
    with pytest.raises(UsageError, match=message) as caught:
        load("--config-file", str(file))
    assert str(file) in str(caught.value)
    assert "\n" not in str(caught.value)


def test_a_single_address_in_join_is_accepted() -> None:
    settings = load(
        "--name", "d", "--join", "http://10.0.0.1:2380", "--listen-peer-urls", "http://10.0.0.4:2380"
    )
    assert settings.join == ("http://10.0.0.1:2380",)
    assert settings.advertise_peer_urls == ("http://10.0.0.4:2380",)


def test_a_member_joins_an_existing_cluster_through_the_other_members() -> None:
    settings = load("--name", "b", "--initial-cluster", THREE, "--initial-cluster-state", "existing")
    assert settings.join == ("http://10.0.0.1:2380", "http://10.0.0.3:2380")
    assert settings.advertise_peer_urls == ("http://10.0.0.2:2380",)


def test_a_joining_server_accepts_members_without_a_name() -> None:
    """`etcdctl member add` prints =URL for other members that have not started yet."""
    cluster = "b=http://10.0.0.2:2380,=http://10.0.0.1:2380"
    settings = load("--name", "b", "--initial-cluster", cluster, "--initial-cluster-state", "existing")
    assert settings.join == ("http://10.0.0.1:2380",)
    with pytest.raises(UsageError, match=re.escape("'=http://10.0.0.1:2380' is not NAME=URL")):
        load("--name", "b", "--initial-cluster", cluster)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_the_file_is_read_in_any_marked_encoding(tmp_path: Path, encoding: str) -> None:
    file = tmp_path / "o.toml"
    file.write_bytes('name = "jörg"\r\nelection-timeout = 700\r\n'.encode(encoding))
    settings = load("--config-file", str(file))
    assert (settings.name, settings.election_timeout) == ("jörg", 0.7)
    file.write_bytes('name = "jörg"'.encode("latin-1"))
    with pytest.raises(UsageError, match=r"--config-file .*o.toml: line 1 is not UTF-8 text: save"):
        load("--config-file", str(file))


def test_flags_for_membership_and_snapshots_are_read() -> None:
    settings = load(
        *("--snapshot-count", "500", "--member-priority", "3", "--max-learners=2"),
        *("--strict-reconfig-check=false", "--lease-reads"),
    )
    assert (settings.snapshot_count, settings.member_priority, settings.max_learners) == (500, 3, 2)
    assert (settings.strict_reconfig_check, settings.lease_reads) == (False, True)
    assert load("--snapshot-count", "0").snapshot_count == 100_000, "as in etcd"
    assert load("--member-priority=").member_priority is None


def test_certificates_are_read_for_clients_and_for_members() -> None:
    settings = load(
        *("--cert-file", "s.pem", "--key-file", "s.key", "--trusted-ca-file", "ca.pem", "--client-cert-auth"),
        *("--client-crl-file", "r.pem", "--client-cert-allowed-hostname", "h", "--peer-auto-tls"),
        *("--peer-trusted-ca-file", "p.pem", "--peer-client-cert-auth", "--peer-cert-allowed-cn", "member"),
        *("--listen-client-urls", "https://h:1", "--listen-peer-urls", "https://h:2"),
    )
    assert settings.client_tls == Certificates(
        cert_file="s.pem",
        key_file="s.key",
        trusted_ca_file="ca.pem",
        client_cert_auth=True,
        crl_file="r.pem",
        allowed_hostname="h",
    )
    peer_tls = Certificates(trusted_ca_file="p.pem", client_cert_auth=True, allowed_cn="member")
    assert (settings.peer_tls, settings.peer_auto_tls, settings.auto_tls) == (peer_tls, True, False)
    assert settings.warnings == ()


@pytest.mark.parametrize(
    ("prefix", "listen"), [("", "--listen-client-urls"), ("peer-", "--listen-peer-urls")]
)
def test_a_demand_for_certificates_needs_an_address_with_tls(prefix: str, listen: str) -> None:
    flags = f"--{prefix}auto-tls", f"--{prefix}client-cert-auth"
    with pytest.raises(UsageError, match=f"^--{prefix}client-cert-auth would have no effect.*{listen}"):
        load(*flags, listen, "http://h:1,http://h:2")
    assert len(load(*flags, listen, "http://h:1,https://h:2").warnings) == 1


def test_an_address_without_tls_gives_a_warning_if_there_are_certificates() -> None:
    urls = ("--listen-client-urls", "https://h:1,http://h:2")
    warnings = load("--cert-file", "s.pem", "--key-file", "s.key", "--auto-tls", *urls).warnings
    assert warnings == (
        "--auto-tls has no effect with --cert-file",
        "http://h:2 does not use TLS: anyone can connect there without a certificate",
    )


def test_progress_notifications_have_etcds_default_and_minimum_interval() -> None:
    flag = "--experimental-watch-progress-notify-interval"
    assert load().watch_progress_notify_interval == load(flag, "0").watch_progress_notify_interval == 600
    assert load(flag, "5s").watch_progress_notify_interval == 5
    assert load(flag, "1ms").watch_progress_notify_interval == 0.1


def test_a_token_lifetime_of_zero_is_the_default_as_in_etcd() -> None:
    """Otherwise no client could log in."""
    assert load("--auth-token-ttl=0").auth_token_ttl == 300


def test_quota_and_automatic_compaction_are_read_as_in_etcd() -> None:
    quota = "--quota-backend-bytes"
    assert [load(quota, text).quota_backend_bytes for text in ("0", "5", "-1")] == [2 << 30, 5, 2**63 - 1]

    def kept(length: str, mode: str = "periodic") -> tuple[float, int]:
        read = load("--auto-compaction-retention", length, "--auto-compaction-mode", mode)
        return read.keep_seconds, read.keep_revisions

    assert [kept(length) for length in ("0", "2", "1h30m", "10m")] == [(0, 0), (7200, 0), (5400, 0), (600, 0)]
    assert kept("1000", "revision") == (0, 1000)
    for length, mode in (("1000", "often"), ("1h", "revision"), ("1ms", "periodic"), ("soon", "periodic")):
        with pytest.raises(UsageError, match="--auto-compaction-"):
            kept(length, mode)


def test_harmless_values_of_unsupported_flags_are_accepted() -> None:
    assert load("--cert-file=", "--client-cert-auth=false", "--proxy", "off").warnings == ()


def test_every_flag_of_real_etcd_is_known(etcd_binary: str) -> None:
    """Compare with etcd's help: a unit file written for etcd must not fail because of an unknown flag."""
    shown = subprocess.run([etcd_binary, "--help"], capture_output=True, text=True, check=True)
    flags = set(re.findall(r"^\s+--([a-z0-9-]+)", shown.stdout + shown.stderr, re.MULTILINE))
    assert len(flags) > 80
    unlisted = {"enable-grpc-gateway", "client-cert-file", "peer-client-cert-file", "raft-read-timeout"}
    assert flags | unlisted <= flag_table.KNOWN


def test_every_boolean_flag_of_real_etcd_is_a_boolean(etcd_binary: str) -> None:
    shown = subprocess.run([etcd_binary, "--help"], capture_output=True, text=True, check=True)
    pairs = re.findall(r"^\s+--([a-z0-9-]+) '(true|false)'", shown.stdout + shown.stderr, re.MULTILINE)
    assert len(pairs) > 10
    assert {flag for flag, _ in pairs} <= flag_table.BOOLEANS
