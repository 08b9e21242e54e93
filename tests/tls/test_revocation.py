"""Revocation lists are used as in etcd: by serial number, whoever has signed them."""

import asyncio
import contextlib
import socket
import ssl
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec.structs import replace

from oarlock.errors import UsageError
from oarlock.tls import client_context, server_context
from oarlock.tls.authority import Authority
from tests.polling import PATIENCE
from tests.tls.test_accepting import listening
from tests.tls.test_contexts import shake_hands

REVOKED = "its certificate was revoked"


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path / "ca")


def test_a_new_list_counts_from_the_next_connection_on_in_both_formats(authority: Authority) -> None:
    first, second = authority.issue("first"), authority.issue("second")
    file = authority.revoke(first)
    server = server_context(replace(authority.issue("server"), crl_file=str(file)))

    def objections() -> list[str]:
        return [server.objection(shake_hands(server, client_context(each))) for each in (first, second)]

    assert objections() == [REVOKED, ""]
    authority.revoke(second)
    file.write_bytes(x509.load_pem_x509_crl(file.read_bytes()).public_bytes(Encoding.DER))
    assert objections() == ["", REVOKED]
    file.write_text("damaged")
    assert objections() == ["", REVOKED]


def test_a_new_list_counts_even_if_renewed_certificates_cannot_be_used(authority: Authority) -> None:
    first, second, own = authority.issue("first"), authority.issue("second"), authority.issue("server")
    server = server_context(replace(own, crl_file=str(authority.revoke(first))))
    Path(own.key_file).write_text("damaged")
    authority.revoke(first, second)
    assert server.objection(shake_hands(server, client_context(second))) == REVOKED


def test_an_expired_list_of_another_authority_locks_nobody_out(
    authority: Authority, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    bad, good = authority.issue("bad"), authority.issue("good")
    expired = Authority(tmp_path / "other").revoke(bad, days=-1)
    server = server_context(replace(authority.issue("server"), crl_file=str(expired)))
    assert server.objection(shake_hands(server, client_context(bad))) == REVOKED
    assert server.objection(shake_hands(server, client_context(good))) == ""
    assert "a revocation list expired on " in caplog.text


def test_everybody_below_a_revoked_authority_is_refused(authority: Authority) -> None:
    alice = authority.issue("alice")
    revoked = authority.revoke(replace(alice, cert_file=str(authority.file)))
    server = server_context(replace(authority.issue("server"), crl_file=str(revoked)))
    assert server.objection(shake_hands(server, client_context(alice))) == REVOKED


@pytest.mark.parametrize("version", ["TLS1.2", "TLS1.3"])
def test_a_revoked_client_cannot_resume_its_session(authority: Authority, version: str) -> None:
    bad = authority.issue("bad")
    settings = replace(authority.issue("server"), crl_file=str(authority.revoke(bad)), max_version=version)
    server, client = server_context(settings), ssl.create_default_context(cafile=str(authority.file))
    client.load_cert_chain(bad.cert_file, bad.key_file)
    session = None
    for _ in range(2):
        up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
        near = client.wrap_bio(down, up, False, "localhost", session)
        far = server.wrap_bio(up, down, True)
        for end in (near, far, near, far, near):
            try:
                end.do_handshake()
            except ssl.SSLWantReadError:
                pass
        with pytest.raises(ssl.SSLWantReadError):
            near.read(1)  # a ticket may have arrived
        session = near.session
        assert server.objection(far) == REVOKED


@pytest.mark.parametrize("objection", [REVOKED, ""])
def test_a_session_from_the_cache_is_judged_by_its_whole_chain(authority: Authority, objection: str) -> None:
    own = authority.issue("client")
    revoked = replace(own, cert_file=str(authority.file)) if objection else authority.issue("other")
    settings = replace(
        authority.issue("server"), crl_file=str(authority.revoke(revoked)), max_version="TLS1.2"
    )
    server, client = server_context(settings), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.check_hostname, client.verify_mode = False, ssl.CERT_NONE  # so it does not send the authority
    client.load_cert_chain(own.cert_file, own.key_file)
    session = None
    for is_resumed in (False, True):
        up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
        near, far = client.wrap_bio(down, up, False, None, session), server.wrap_bio(up, down, True)
        for end in (near, far, near, far, near):
            with contextlib.suppress(ssl.SSLWantReadError):
                end.do_handshake()
        session = near.session
        assert (far.session_reused, server.objection(far)) == (is_resumed, objection)


async def test_a_client_below_a_revoked_authority_cannot_resume_its_session(authority: Authority) -> None:
    bad = authority.issue("bad")
    revoked = authority.revoke(replace(bad, cert_file=str(authority.file)))
    settings = replace(authority.issue("server"), crl_file=str(revoked), max_version="TLS1.2")
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.check_hostname, client.verify_mode = False, ssl.CERT_NONE  # so it does not send the authority
    client.load_cert_chain(bad.cert_file, bad.key_file)

    def connect(port: int) -> None:
        session = None
        with contextlib.ExitStack() as opened:
            for _ in range(2):
                plain = socket.create_connection(("127.0.0.1", port), PATIENCE)
                connection = opened.enter_context(client.wrap_socket(plain, session=session))
                connection.sendall(b"bye")
                assert connection.recv(100).decode() == REVOKED
                session = connection.session

    async with listening(server_context(settings)) as port:
        await asyncio.to_thread(connect, port.port)


def test_a_damaged_list_is_reported_at_the_start(authority: Authority, tmp_path: Path) -> None:
    file = tmp_path / "crl"
    file.write_text("-----BEGIN X509 CRL-----\nAAAA\n-----END X509 CRL-----\n")
    with pytest.raises(UsageError, match=f"{file} does not hold lists of revoked certificates: "):
        server_context(replace(authority.issue("server"), crl_file=str(file)))
