"""How Oarlock treats each flag of etcd 3.5.33, 3.6.10, 3.6.14 and 3.7.1."""

import pytest

from oarlock.errors import UsageError
from oarlock.server import flag_table, unsupported_flags
from oarlock.server.settings import Settings, load_settings

OBEYED = """
advertise-client-urls auth-token auth-token-ttl auto-compaction-mode auto-compaction-retention auto-tls
bcrypt-cost cert-file cipher-suites client-cert-allowed-hostname client-cert-auth client-crl-file
config-file corrupt-check-time cors data-dir discovery-srv discovery-srv-name election-timeout
enable-grpc-gateway experimental-corrupt-check-time experimental-initial-corrupt-check
experimental-watch-progress-notify-interval force-new-cluster grpc-keepalive-interval grpc-keepalive-timeout
heartbeat-interval host-whitelist initial-advertise-peer-urls initial-cluster initial-cluster-state
initial-cluster-token key-file listen-client-http-urls listen-client-urls listen-metrics-urls
listen-peer-urls log-level max-concurrent-streams max-learners max-request-bytes max-txn-ops name
peer-auto-tls peer-cert-allowed-cn peer-cert-allowed-hostname peer-cert-file peer-client-cert-auth
peer-client-cert-file peer-client-key-file peer-crl-file peer-key-file peer-trusted-ca-file
quota-backend-bytes self-signed-cert-validity snapshot-count strict-reconfig-check tls-max-version
tls-min-version trusted-ca-file unsafe-no-fsync version watch-progress-notify-interval
"""
WITHOUT_EFFECT = """
backend-batch-interval backend-batch-limit backend-bbolt-freelist-type
bootstrap-defrag-threshold-megabytes client-cert-file client-key-file
compact-hash-check-time compaction-batch-limit compaction-sleep-interval discovery-cacert discovery-cert
discovery-dial-timeout discovery-fallback discovery-insecure-skip-tls-verify discovery-insecure-transport
discovery-keepalive-time discovery-keepalive-timeout discovery-key discovery-password
discovery-request-timeout discovery-user distributed-tracing-address distributed-tracing-instance-id
distributed-tracing-sampling-rate distributed-tracing-service-name downgrade-check-time
enable-distributed-tracing enable-log-rotation enable-pprof enable-v2
experimental-bootstrap-defrag-threshold-megabytes experimental-compact-hash-check-enabled
experimental-compact-hash-check-time experimental-compaction-batch-limit
experimental-compaction-sleep-interval experimental-distributed-tracing-address
experimental-distributed-tracing-instance-id experimental-distributed-tracing-sampling-rate
experimental-distributed-tracing-service-name experimental-downgrade-check-time
experimental-enable-distributed-tracing experimental-enable-lease-checkpoint
experimental-enable-lease-checkpoint-persist experimental-enable-v2v3
experimental-memory-mlock experimental-peer-skip-client-san-verification
experimental-snapshot-catchup-entries experimental-stop-grpc-service-on-defrag
experimental-txn-mode-write-with-shared-buffer experimental-warning-apply-duration
experimental-warning-unary-request-duration feature-gates grpc-keepalive-min-time
initial-election-tick-advance log-format log-outputs log-rotation-config-json logger max-snapshots
max-wals memory-mlock metrics peer-skip-client-san-verification pre-vote proxy-dial-timeout
proxy-failure-wait proxy-read-timeout proxy-refresh-interval proxy-write-timeout raft-read-timeout
raft-write-timeout snapshot-catchup-entries socket-reuse-address socket-reuse-port v2-deprecation wal-dir
warning-apply-duration warning-unary-request-duration
"""
REFUSED = """
discovery discovery-endpoints discovery-proxy discovery-token force-new-cluster-bump-amount
proxy
"""
BOOLEANS = """
auto-tls client-cert-auth discovery-insecure-skip-tls-verify discovery-insecure-transport
enable-distributed-tracing enable-grpc-gateway enable-log-rotation enable-pprof enable-v2
experimental-compact-hash-check-enabled experimental-enable-distributed-tracing
experimental-enable-lease-checkpoint experimental-enable-lease-checkpoint-persist
experimental-initial-corrupt-check experimental-memory-mlock
experimental-peer-skip-client-san-verification experimental-stop-grpc-service-on-defrag
experimental-txn-mode-write-with-shared-buffer force-new-cluster initial-election-tick-advance
memory-mlock peer-auto-tls peer-client-cert-auth peer-skip-client-san-verification pre-vote
socket-reuse-address socket-reuse-port strict-reconfig-check unsafe-no-fsync version
"""
OBEYED_BY_THE_COMMAND = {"version"}


def load(*arguments: str) -> Settings:
    return load_settings(arguments, {})


def test_every_supported_flag_is_in_the_table_of_options() -> None:
    meant = {unsupported_flags.RENAMED.get(flag, flag) for flag in OBEYED.split()} - OBEYED_BY_THE_COMMAND
    assert meant <= {option.flag for option in (*flag_table.SUPPORTED, flag_table.CONFIG_FILE)}


@pytest.mark.slow
@pytest.mark.parametrize("flag", WITHOUT_EFFECT.split())
def test_a_flag_without_effect_gives_one_warning_with_the_reason(flag: str) -> None:
    (warning,) = load(f"--{flag}=true").warnings
    assert warning.startswith(f"--{flag} has no effect: ")


@pytest.mark.parametrize("flag", REFUSED.split())
def test_a_flag_that_must_not_be_ignored_is_refused_with_a_reason(flag: str) -> None:
    with pytest.raises(UsageError, match=f"^--{flag}: ..."):
        load(f"--{flag}=true")


def test_boolean_flags_take_no_separate_value() -> None:
    etcds = {*OBEYED.split(), *WITHOUT_EFFECT.split(), *REFUSED.split()}
    assert flag_table.BOOLEANS & etcds == set(BOOLEANS.split()) - OBEYED_BY_THE_COMMAND


def test_a_renamed_flag_works_under_both_names() -> None:
    assert load("--experimental-corrupt-check-time", "1m").corrupt_check_time == 60
    assert (
        load("--corrupt-check-time", "2m", "--experimental-corrupt-check-time", "1m").corrupt_check_time
        == 120
    )
    by_variable = load_settings(("--corrupt-check-time=2m",), {"ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME": "1m"})
    assert by_variable.corrupt_check_time == 120


def test_the_tls_versions_apply_to_clients_and_members() -> None:
    settings = load("--tls-min-version=TLS1.3", "--tls-max-version", "TLS1.3")
    for certificates in (settings.client_tls, settings.peer_tls):
        assert (certificates.min_version, certificates.max_version) == ("TLS1.3", "TLS1.3")
    for wrong, why in (
        (("--tls-min-version", "1.3"), "--tls-min-version: must be TLS1.2 or TLS1.3, not '1.3'"),
        (("--tls-min-version", "TLS1.3", "--tls-max-version", "TLS1.2"), "TLS1.2 is less than --tls-min"),
    ):
        with pytest.raises(UsageError, match=why):
            load(*wrong)


def test_flags_for_client_connections_are_read() -> None:
    def found(*arguments: str) -> tuple[float, ...]:
        settings = load(*arguments)
        return (
            settings.max_concurrent_streams,
            settings.grpc_keepalive_interval,
            settings.grpc_keepalive_timeout,
        )

    assert found() == (16384, 30, 15)
    assert found("--max-concurrent-streams=10", "--grpc-keepalive-interval=2h") == (10, 7200, 15)
    unbounded = (
        "--max-concurrent-streams=4294967295",
        "--grpc-keepalive-interval=0",
        "--grpc-keepalive-timeout=0s",
    )
    assert found(*unbounded) == (65536, float("inf"), float("inf"))


def test_http_addresses_are_listened_on_but_not_advertised() -> None:
    settings = load("--listen-client-urls=http://a:1", "--listen-client-http-urls=http://a:2,http://a:1")
    assert [address.url for address in settings.listen_client] == ["http://a:1", "http://a:2"]
    assert settings.advertise_client_urls == ("http://a:1",)


@pytest.mark.parametrize("level", ["panic", "dpanic", "fatal", "INFO"])
def test_etcds_log_levels_are_accepted(level: str) -> None:
    assert load("--log-level", level).log_level == ("INFO" if level == "INFO" else "CRITICAL")


def test_the_initial_data_comparison_can_be_enabled_in_two_ways() -> None:
    assert not load().initial_corrupt_check
    assert load("--experimental-initial-corrupt-check").initial_corrupt_check
    assert load("--feature-gates", "LeaseCheckpoint=true,InitialCorruptCheck=true").initial_corrupt_check
    assert load("--feature-gates", "LeaseCheckpoint=true, InitialCorruptCheck=True").initial_corrupt_check
    assert not load("--feature-gates=InitialCorruptCheck=false").initial_corrupt_check
    assert not load("--feature-gates=InitialCorruptCheck=true").warnings
