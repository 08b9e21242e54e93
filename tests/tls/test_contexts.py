"""TLS contexts: which certificates are accepted, errors for unusable files, and renewal."""

import logging
import ssl
import subprocess
from pathlib import Path

import msgspec
import pytest

from oarlock.errors import UsageError
from oarlock.tls import Certificates, client_context, common_name, server_context
from oarlock.tls.authority import Authority
from oarlock.tls.names import matches_host


def shake_hands(server: ssl.SSLContext, client: ssl.SSLContext, host: str = "localhost") -> ssl.SSLObject:
    """Complete a handshake in memory, and return the server's end."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = [client.wrap_bio(down, up, False, host), server.wrap_bio(up, down, True)]
    for _ in range(3):
        for end in ends:
            try:
                end.do_handshake()
            except ssl.SSLWantReadError:
                pass
    ends[1].getpeercert()  # raises if the handshake is not complete
    return ends[1]


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("ca"))


def test_both_ends_see_each_others_certificate(authority: Authority) -> None:
    server = server_context(authority.issue("server"), ("h2", "http/1.1"))
    done = shake_hands(server, client_context(authority.issue("alice", hosts=()), ("http/1.1", "h2")))
    assert common_name(done.getpeercert()) == "alice"
    assert done.selected_alpn_protocol() == "h2"
    assert done.version() == "TLSv1.3"


@pytest.mark.parametrize(
    ("who", "problem"),
    [("nobody", "did not return"), ("stranger", "certificate verify failed"), ("late", "has expired")],
)
def test_a_client_without_a_valid_certificate_is_refused(
    authority: Authority, tmp_path: Path, who: str, problem: str
) -> None:
    trust = str(authority.file)
    certificates = {
        "nobody": Certificates(trusted_ca_file=trust),
        "stranger": msgspec.structs.replace(Authority(tmp_path).issue("alice"), trusted_ca_file=trust),
        "late": authority.issue("late", days=-1),
    }[who]
    with pytest.raises(ssl.SSLError, match=problem):
        shake_hands(server_context(authority.issue("server")), client_context(certificates))


def test_a_server_for_another_host_is_refused_unless_verification_is_off(authority: Authority) -> None:
    server = server_context(
        Certificates(
            cert_file=(made := authority.issue("far", ("far.example",))).cert_file, key_file=made.key_file
        )
    )
    with pytest.raises(ssl.SSLCertVerificationError, match="Hostname mismatch"):
        shake_hands(server, client_context(Certificates(trusted_ca_file=str(authority.file))))
    shake_hands(server, client_context(Certificates(verify=False)))
    trusting = Certificates(trusted_ca_file=str(authority.file), server_name="far.example")
    shake_hands(server, client_context(trusting))
    with pytest.raises(ssl.SSLCertVerificationError, match="Hostname mismatch"):
        shake_hands(server_context(authority.issue("server")), client_context(trusting))


def test_a_renewed_certificate_is_used_from_the_next_connection_on(
    authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    mine = authority.issue("old", file="renewed")
    server, client = server_context(authority.issue("server")), client_context(mine)
    assert common_name(shake_hands(server, client).getpeercert()) == "old"
    authority.issue("new, and longer", file="renewed")
    assert common_name(shake_hands(server, client).getpeercert()) == "new, and longer"
    assert "certificates were renewed" in caplog.text


def test_renewal_works_after_the_process_has_changed_directory(
    authority: Authority, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    mine = authority.issue("old", file="moved")
    monkeypatch.chdir(Path(mine.cert_file).parent)
    near = Certificates(
        cert_file=Path(mine.cert_file).name,
        key_file=Path(mine.key_file).name,
        trusted_ca_file=Path(mine.trusted_ca_file).name,
    )
    server, client = server_context(authority.issue("server")), client_context(near)
    monkeypatch.chdir(tmp_path)
    authority.issue("new", file="moved")
    assert common_name(shake_hands(server, client).getpeercert()) == "new"


def test_an_unusable_renewal_keeps_the_old_certificate_and_is_logged_once(
    authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    mine = authority.issue("old", file="broken")
    server, client = server_context(authority.issue("server")), client_context(mine)
    Path(mine.cert_file).write_text("half a certific")
    for _ in range(2):
        assert common_name(shake_hands(server, client).getpeercert()) == "old"
    (record,) = caplog.records
    assert record.levelno == logging.ERROR
    assert (
        f"still using the previous ones: {mine.cert_file} does not hold a certificate in PEM format"
        in caplog.text
    )
    Path(mine.cert_file).unlink()
    assert common_name(shake_hands(server, client).getpeercert()) == "old"
    authority.issue("new", file="broken")
    assert common_name(shake_hands(server, client).getpeercert()) == "new"


def test_an_intermediate_authority_is_sufficient_for_both_ends(authority: Authority, tmp_path: Path) -> None:
    """Vault and cert-manager provide certificates without the root."""
    between = Authority(tmp_path, "between", above=authority)
    shake_hands(server_context(between.issue("server")), client_context(between.issue("alice")))
    with pytest.raises(ssl.SSLCertVerificationError):
        shake_hands(server_context(between.issue("server")), client_context(authority.issue("alice")))


@pytest.mark.parametrize(
    ("allowed", "fits"),
    [("alice", True), ("bob, alice", True), ("bob,carol", False), (",", False), ("Doe, Jane", False)],
)
def test_several_common_names_can_be_allowed(authority: Authority, allowed: str, fits: bool) -> None:
    server = server_context(msgspec.structs.replace(authority.issue("server"), allowed_cn=allowed))
    assert (server.objection(shake_hands(server, client_context(authority.issue("alice")))) == "") is fits


def test_a_single_common_name_with_a_comma_can_be_allowed(authority: Authority) -> None:
    server = server_context(msgspec.structs.replace(authority.issue("server"), allowed_cn="Doe, Jane"))
    jane = client_context(authority.issue("Doe, Jane", file="jane"))
    assert server.objection(shake_hands(server, jane)) == ""


@pytest.mark.parametrize(
    ("allowed", "fits"),
    [("far.example,localhost", True), ("127.0.0.1", True), ("a.example,b.example", False)],
)
def test_several_hosts_can_be_allowed(authority: Authority, allowed: str, fits: bool) -> None:
    server = server_context(msgspec.structs.replace(authority.issue("server"), allowed_hostname=allowed))
    assert (server.objection(shake_hands(server, client_context(authority.issue("alice")))) == "") is fits


def test_the_versions_of_tls_can_be_chosen(authority: Authority) -> None:
    server, client = authority.issue("server"), authority.issue("alice")
    old = client_context(msgspec.structs.replace(client, max_version="TLS1.2"))
    assert shake_hands(server_context(server), old).version() == "TLSv1.2"
    with pytest.raises(ssl.SSLError, match="unsupported protocol"):
        shake_hands(server_context(msgspec.structs.replace(server, min_version="TLS1.3")), old)
    with pytest.raises(UsageError, match=r"'1\.3' is not a version of TLS: write TLS1\.2 or TLS1\.3"):
        server_context(msgspec.structs.replace(server, min_version="1.3"))


def test_the_ciphers_can_be_chosen(authority: Authority) -> None:
    server, client = authority.issue("server"), authority.issue("alice")
    old = client_context(msgspec.structs.replace(client, max_version="TLS1.2"))
    names = ("TLS_AES_128_GCM_SHA256", "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256")
    both = (*names, "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256")
    chosen = shake_hands(server_context(msgspec.structs.replace(server, ciphers=both)), old).cipher()
    assert chosen is not None
    assert chosen[0].endswith("AES128-GCM-SHA256")
    with pytest.raises(UsageError, match="'TLS_RSA_WITH_RC4_128_SHA' is not supported; the ciphers are"):
        server_context(msgspec.structs.replace(server, ciphers=("TLS_RSA_WITH_RC4_128_SHA",)))


@pytest.mark.peers
def test_errors_name_unusable_files(authority: Authority, tmp_path: Path) -> None:
    one, two = authority.issue("one"), authority.issue("two")
    encrypted = tmp_path / "encrypted.key"
    command = ("openssl", "pkcs8", "-topk8", "-passout", "pass:x", "-in", one.key_file, "-out", encrypted)
    subprocess.run(command, check=True)
    empty, damaged = tmp_path / "empty.pem", tmp_path / "damaged.pem"
    empty.touch()
    damaged.write_text(Path(one.cert_file).read_text()[:200])
    for certificates, problem in (
        (Certificates(cert_file=one.cert_file), "one of them is missing"),
        (Certificates(cert_file="/no/such", key_file=one.key_file), "/no/such: No such file"),
        (Certificates(cert_file=one.cert_file, key_file=two.key_file), "key values mismatch"),
        (
            Certificates(cert_file=one.cert_file, key_file=str(encrypted)),
            "encrypted.key is encrypted: save it without a password",
        ),
        (msgspec.structs.replace(one, trusted_ca_file=str(empty)), "empty.pem does not hold certificates of"),
        (
            msgspec.structs.replace(one, trusted_ca_file=str(damaged)),
            "damaged.pem .* part of it is damaged",
        ),
        (msgspec.structs.replace(one, cert_file=str(damaged)), "damaged.pem .* part of it is damaged"),
    ):
        for make in (server_context, client_context):
            with pytest.raises(UsageError, match=problem) as caught:
                make(certificates)
            assert "\n" not in str(caught.value)


def test_only_its_owner_can_read_a_private_key(authority: Authority) -> None:
    assert Path(authority.issue("secret").key_file).stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize(
    ("host", "fits"),
    [("a.example", True), ("A.example.", True), ("x.b.example", True), ("b.example", False),
     ("y.x.b.example", False), ("10.0.0.1", True), ("10.0.0.2", False), ("0:0::1", True)],
)  # fmt: skip
def test_a_certificate_is_valid_for_the_hosts_in_it(host: str, fits: bool) -> None:
    names = (
        ("DNS", "a.example"),
        ("DNS", "*.b.example"),
        ("IP Address", "10.0.0.1"),
        ("IP Address", "0:0:0:0:0:0:0:1"),
    )
    assert matches_host({"subjectAltName": names}, host) is fits


@pytest.mark.peers
def test_openssl_accepts_our_certificates(authority: Authority) -> None:
    made = authority.issue("checked")
    command = ["openssl", "verify", "-x509_strict", "-CAfile", str(authority.file), made.cert_file]
    assert subprocess.run(command, capture_output=True, text=True).stdout.endswith("OK\n")
