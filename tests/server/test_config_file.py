"""etcd's YAML files are obeyed, whatever their name."""

import gc
import json
from contextlib import closing
from pathlib import Path

import pytest
import yaml
from msgspec.structs import replace

from oarlock.errors import UsageError
from oarlock.server.processes import OARLOCK, ProcessCluster
from oarlock.server.settings import Settings, load_settings

ETCDS = """\
# As etcd's own example, with some values changed.
name: 'a'
data-dir:
wal-dir:
snapshot-count: 500
election-timeout: 700
listen-client-urls: https://10.0.0.1:2379
advertise-client-urls: https://10.0.0.1:2379
initial-cluster: a=http://localhost:2380
discovery:
discovery-srv:
host-whitelist:
client-transport-security:
  cert-file: server.pem
  key-file: server-key.pem
  client-cert-auth: true
  trusted-ca-file: ca.pem
  auto-tls: false
peer-transport-security:
  cert-file:
  trusted-ca-file: peers.pem
  allowed-cn: [a.example, b.example]
  allowed-hostname:
socket-options: {reuse-port: true}
cipher-suites: [
  TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
  TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384
]
grpc-keepalive-interval: 7200000000000
auto-compaction-retention: "1"
log-outputs: [stderr]
"""


def load(file: Path, text: str | bytes) -> Settings:
    file.write_bytes(text if isinstance(text, bytes) else text.encode())
    return load_settings(["--config-file", str(file)], {})


@pytest.mark.parametrize("name", ["etcd.conf.yml", "etcd.conf", "etcd"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_etcds_file_is_obeyed(tmp_path: Path, name: str, encoding: str) -> None:
    settings = load(tmp_path / name, ETCDS.replace("\n", "\r\n").encode(encoding))
    assert (settings.name, settings.data_dir) == ("a", Path("a.oarlock"))
    assert (settings.snapshot_count, settings.election_timeout, settings.keep_seconds) == (500, 0.7, 3600)
    assert settings.grpc_keepalive_interval == 7200
    client, peer = settings.client_tls, settings.peer_tls
    files = (client.cert_file, client.key_file, client.trusted_ca_file)
    assert files == ("server.pem", "server-key.pem", "ca.pem")
    assert (peer.cert_file, peer.trusted_ca_file, peer.allowed_cn) == ("", "peers.pem", "a.example,b.example")
    warned = {warning.split()[0] for warning in settings.warnings}
    assert warned >= {"--socket-reuse-port", "--log-outputs"}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("a: b: c", "not YAML: mapping values are not allowed here"),
        ("- a", "expected a YAML mapping"),
        ("name: {a: b}", "name: expected a string"),
        ("discovery-config: {token: x}", "--discovery-token: etcd's discovery service is not supported"),
        ("client-transport-security: x", "line 1: expected settings"),
        ("discovery: https://discovery.example", "--discovery: etcd's discovery service is not supported"),
        ("name: !!python/object/apply:os.getpid []", "remove the tag"),
        ("name: !!bool x", "name: line 1: remove the tag '!!bool'"),
        ("name: !!int ''", "remove the tag '!!int'"),
        ("name: !!timestamp x", "remove the tag '!!timestamp'"),
        ("cors:\n" + "- " * 2000 + "x", "nested too deeply"),
        ("&a {<<: *a}", "nested too deeply"),
        ("snapshot-count: 0x" + "f" * 5000, "must be a whole number"),
        ("snapshot-count: 1e999999999", "must be a whole number"),
        ("grpc-keepalive-interval: '30'", "is not a duration"),
        ("snapshot-count: 1.5", "must be a whole number"),
        ("snapshot-count: 100.000", "must be a whole number"),
        ("snapshot-count: 12:30", "must be a whole number"),
        ('data-dir: "a\\0b"', "data-dir: a NUL character"),
        ("data-dir: a\nname: a\ndata-dir: b", "line 3: 'data-dir' is already set in line 1"),
        (
            "client-transport-security: {client-cert-auth: true}\nclient-transport-security: {auto-tls: on}",
            "line 2: 'client-transport-security' is already set in line 1",
        ),
        ("auto-tls: on\nclient-transport-security: {auto-tls: off}", "--auto-tls is already set to 'true'"),
        ("name:\xa0a", "expected a YAML mapping"),
        ("name: a\ndata-dir: b\xa0", "line 2 has a no-break space"),
        ("name: “a”", "line 1 has a left double quotation mark"),
    ],
    ids=lambda text: text[:40],
)
def test_a_wrong_file_gets_one_line_that_names_the_setting(tmp_path: Path, text: str, message: str) -> None:
    if "nested too deeply" in message:
        gc.collect()  # The finalizers of earlier tests' garbage would fail near the recursion limit.
    with pytest.raises(UsageError) as caught:
        load(tmp_path / "etcd.yaml", text)
    assert message in str(caught.value)
    assert "\n" not in str(caught.value)


@pytest.mark.parametrize(
    ("text", "warning"),
    [
        ("debug: false", "'debug' has no effect, as in etcd: it is obsolete; use 'log-level'"),
        ("log-package-levels:", "use 'log-level'"),
        ("log-output: default", "use 'log-outputs'"),
        (
            "client-transport-security: {ca-file: a}",
            "protects nothing: it is obsolete; use 'trusted-ca-file'",
        ),
        (
            "peer-transport-security: {peer-client-cert-auth: true}",
            "protects nothing: in this section, it is called 'client-cert-auth'",
        ),
        ("peer-transport-security: {peer-cert-allowed-cn: a}", "it is called 'allowed-cn'"),
        ("peer-transport-security: {data-dir: a}", "it belongs at the top level"),
        ("peer-transport-security: {cert-fle: a}", "did you mean 'cert-file'?"),
        ("skip-client-san-verification: true", "it belongs in the section 'peer-transport-security'"),
        ("client-transport-securty: {auto-tls: true}", "did you mean 'client-transport-security'?"),
        ("nmae: x", "did you mean 'name'?"),
        ("1: [{a: b}]", "there is no such setting"),
    ],
)
def test_a_key_that_etcd_ignores_gets_a_warning_and_changes_nothing(
    tmp_path: Path, text: str, warning: str
) -> None:
    settings = load(tmp_path / "etcd.yml", text)
    (logged,) = settings.ignored_keys
    assert warning in logged
    assert replace(settings, ignored_keys=()) == load(tmp_path / "etcd.yml", "")


def test_security_keys_that_etcd_obeys_are_not_among_the_ignored(tmp_path: Path) -> None:
    text = (
        "listen-client-urls: https://h:1\n"
        "Client-Transport-Security: {Auto-TLS: true, Client-Cert-Auth: true, allowed-cn: [ann, bob]}"
    )
    settings = load(tmp_path / "etcd.yml", text)
    assert (settings.client_tls.client_cert_auth, settings.client_tls.allowed_cn) == (True, "ann,bob")
    assert not settings.ignored_keys


@pytest.mark.processes
@pytest.mark.parametrize("program", ["oarlock", "etcd"])
async def test_a_member_starts_with_ignored_keys_as_etcd_does(
    tmp_path: Path, etcd_binary: str, program: str
) -> None:
    command = OARLOCK if program == "oarlock" else (etcd_binary,)
    with closing(ProcessCluster(tmp_path, size=1)) as cluster:
        (member,) = cluster.members
        flags = member.command[len(OARLOCK) :]
        keys = {flag.removeprefix("--"): value for flag, value in zip(flags[::2], flags[1::2], strict=True)}
        more = {"log-level": "error", "unsafe-no-fsync": True, "debug": False, "log-package-levels": None}
        misplaced = {"peer-transport-security": {"peer-client-cert-auth": True}}
        (tmp_path / "etcd.yml").write_text(yaml.dump(keys | more | misplaced))
        member.command = [*command, "--config-file", "etcd.yml"]
        member.start()
        await member.wait_ready()
        if program == "oarlock":
            assert "peer-client-cert-auth' has no effect" in member.log_file.read_text()


@pytest.mark.parametrize(
    ("name", "text", "problems"),
    [
        (
            "a.yml",
            "name: {a: b}\ncors: {a: b}\nproxy: 'on'\nmax-txn-ops: x",
            "name cors --proxy --max-txn-ops",
        ),
        ("a.toml", "nmae = 1\ndebug = true\nauto-tls = 7", "'nmae' 'debug' --auto-tls"),
        (
            "a.yml",
            "election-timeout: 200\ninitial-cluster: b=http://b:1\ncert-file: a\npeer-key-file: b",
            "--election-timeout --initial-cluster --cert-file --peer-cert-file",
        ),
    ],
)
def test_all_refused_settings_are_reported_at_once(
    tmp_path: Path, name: str, text: str, problems: str
) -> None:
    with pytest.raises(UsageError) as caught:
        load(tmp_path / name, text)
    for line, named in zip(str(caught.value).splitlines(), problems.split(), strict=True):
        assert named in line.removeprefix(f"--config-file {tmp_path / name}")


def test_a_file_without_a_telling_name_that_is_neither_is_called_wrong_toml(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="not TOML: Invalid value"):
        load(tmp_path / "oarlock.conf", "name = ")
    with pytest.raises(UsageError, match="not TOML"):
        load(tmp_path / "oarlock.conf", 'name = "a: b')
    assert load(tmp_path / "oarlock.conf", 'name = "a"').name == "a"
    assert load(tmp_path / "empty.yml", "").name == "default"


@pytest.mark.parametrize("text", ["0123", "no", "12:30", "1_000", "1.10", "1e3", "0x1F", "2026-13-45", "="])
def test_text_stays_as_it_is_written(tmp_path: Path, text: str) -> None:
    assert load(tmp_path / "a.yaml", f"initial-cluster-token: {text}").initial_cluster_token == text


def test_the_flag_determines_the_type(tmp_path: Path) -> None:
    settings = load(
        tmp_path / "a.yaml",
        "name: no\nlease-reads: yes\nproxy: off\nquota-backend-bytes: 8.589934592e+09\n"
        "snapshot-count: 1_000\nmax-txn-ops: 0x100\ngrpc-keepalive-interval: 7.2e+12\nname: no",
    )
    assert (settings.name, settings.lease_reads, settings.quota_backend_bytes) == ("no", True, 8 << 30)
    assert (settings.snapshot_count, settings.max_txn_ops) == (1000, 256)
    assert settings.grpc_keepalive_interval == pytest.approx(7200)
    assert load(tmp_path / "a.toml", "quota-backend-bytes = 8.589934592e+09").quota_backend_bytes == 8 << 30


def test_a_section_can_be_merged_into_another(tmp_path: Path) -> None:
    repeated = ", ".join(f"&a{n + 1} {{<<: [*a{n}, *a{n}, *a{n}]}}" for n in range(50))
    settings = load(
        tmp_path / "a.yaml",
        "client-transport-security: &a0 {cert-file: a.pem, key-file: a.key}\n"
        f"peer-transport-security: {{<<: [{repeated}], key-file: b.key}}",
    )
    assert (settings.peer_tls.cert_file, settings.peer_tls.key_file) == ("a.pem", "b.key")


def test_a_member_does_not_leave_the_data_of_the_other_reading_behind(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "false.oarlock").mkdir()
    with pytest.raises(UsageError, match=r"no can also mean false, and the directory false\.oarlock exists"):
        load(tmp_path / "a.yaml", "name: no")
    assert load(tmp_path / "a.yaml", "name: 'no'").name == "no"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("cors = " + "[" * 2000 + "]" * 2000, "nested too deeply"),
        ("snapshot-count = 0x" + "f" * 5000, "digits"),
        ("snapshot-count = nan", "must be a whole number"),
        ("snapshot-count = 100.000", "must be a whole number"),
        ('# a\xa0b\nname\xa0= "a"', "at line 2, column 5"),
    ],
    ids=lambda text: text[:30],
)
def test_odd_toml_gets_a_message(tmp_path: Path, text: str, message: str) -> None:
    with pytest.raises(UsageError, match=message):
        load(tmp_path / "a.toml", text)


def test_json_may_have_escaped_characters(tmp_path: Path) -> None:
    assert load(tmp_path / "a.json", json.dumps({"name": "ä😀"})).name == "ä😀"


def test_wrong_json_is_not_taken_for_toml(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match=r"a\.json: not YAML: .* line 2"):
        load(tmp_path / "a.json", '// a comment\n{"name": "a"}')


K3S = {
    "advertise-client-urls": "https://10.0.0.1:2379",
    "client-transport-security": {
        "cert-file": "c",
        "client-cert-auth": True,
        "key-file": "k",
        "trusted-ca-file": "a",
    },
    "data-dir": "/var/lib/rancher/k3s/server/db/etcd",
    "election-timeout": 5000,
    "experimental-corrupt-check-time": 3600 * 10**9,
    "experimental-initial-corrupt-check": True,
    "experimental-watch-progress-notify-interval": 5 * 10**9,
    "heartbeat-interval": 500,
    "initial-advertise-peer-urls": "https://10.0.0.1:2380",
    "initial-cluster": "node-1a2b=https://10.0.0.1:2380",
    "initial-cluster-state": "new",
    "listen-client-http-urls": "https://127.0.0.1:2382",
    "listen-client-urls": "https://127.0.0.1:2379,https://10.0.0.1:2379",
    "listen-metrics-urls": "http://127.0.0.1:2381",
    "listen-peer-urls": "https://127.0.0.1:2380,https://10.0.0.1:2380",
    "log-outputs": ["stderr"],
    "logger": "zap",
    "name": "node-1a2b",
    "peer-transport-security": {
        "cert-file": "c",
        "client-cert-auth": True,
        "key-file": "k",
        "trusted-ca-file": "a",
    },
    "snapshot-count": 10000,
    "socket-options": {"reuse-address": True, "reuse-port": True},
}


@pytest.mark.parametrize(
    "text",
    [yaml.dump(K3S), json.dumps(K3S, indent="\t", separators=(",", ":\t"))],
    ids=["YAML", "JSON with tabs"],
)
def test_the_file_that_k3s_writes_is_obeyed(tmp_path: Path, text: str) -> None:
    settings = load(tmp_path / "config", text)
    assert (settings.watch_progress_notify_interval, settings.corrupt_check_time) == (5, 3600)


def test_broken_json_is_not_taken_for_toml(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match=r"not YAML: .*line 3"):
        load(tmp_path / "config", '{\n\t"name": "a"\n\t"data-dir": "b"}')
