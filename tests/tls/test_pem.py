"""Certificates, keys and revocation lists in files as people save them."""

import codecs
import os
import re
import ssl
import textwrap
from pathlib import Path

import pytest
from msgspec.structs import replace

from oarlock.errors import UsageError
from oarlock.host.text_files import FILE_BYTES_MAX
from oarlock.tls import Certificates, client_context, server_context
from oarlock.tls.authority import Authority
from tests.tls.test_contexts import shake_hands

WAYS = {
    "mark": lambda data: codecs.BOM_UTF8 + data,
    "windows": lambda data: data.replace(b"\n", b"\r\n"),
    "windows with a mark": lambda data: codecs.BOM_UTF8 + data.replace(b"\n", b"\r\n"),
    "trailing spaces": lambda data: data.replace(b"\n", b"  \n"),
    "comments": lambda data: "# Türkisch\n\n".encode("latin-1") + data + b"the end",
    "no last line end": lambda data: data.rstrip(b"\n"),
}


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("ca"))


@pytest.mark.parametrize("way", WAYS)
def test_connections_work_however_the_files_were_saved(authority: Authority, tmp_path, way) -> None:
    """The file has two authorities, and the first one is needed."""
    good, revoked = authority.issue("good"), authority.issue("bad")
    other = Authority(tmp_path).file.read_bytes()

    def saved(name: str, data: bytes) -> str:
        (tmp_path / name).write_bytes(WAYS[way](data))
        return str(tmp_path / name)

    certificates = Certificates(
        cert_file=saved("cert", Path(good.cert_file).read_bytes()),
        key_file=saved("key", Path(good.key_file).read_bytes()),
        trusted_ca_file=saved("ca", authority.file.read_bytes() + other),
        crl_file=saved("crl", authority.revoke(revoked).read_bytes()),
    )
    server = server_context(certificates)
    assert not server.objection(shake_hands(server, client_context(certificates)))
    assert server.objection(shake_hands(server, client_context(revoked)))


@pytest.mark.parametrize(
    ("save", "problem"),
    [
        (lambda text: (text + textwrap.indent(text, "  ")).encode(), "is indented"),
        (lambda text: f"\t{text}{text}".encode("utf-8-sig"), "is indented"),
        (lambda text: (text + text.replace("\n", "\r")).encode(), "end with CR alone"),
        (lambda text: f"{text}# the second authority\r{text}".encode(), "end with CR alone"),
        (lambda text: text.encode("utf-16"), "is not saved as UTF-8"),
        (lambda text: text.encode().ljust(FILE_BYTES_MAX + 1), "larger than 16 MiB"),
    ],
)
def test_a_file_that_openssl_cannot_read_whole_is_refused(
    authority: Authority, tmp_path, save, problem
) -> None:
    (tmp_path / "ca.pem").write_bytes(save(authority.file.read_text()))
    with pytest.raises(UsageError, match=rf"ca\.pem.* {problem}"):
        client_context(Certificates(trusted_ca_file=str(tmp_path / "ca.pem")))


@pytest.mark.skipif(os.name == "nt", reason="pipes have no such path on Windows")
@pytest.mark.parametrize("has_memfd", [True, False])
def test_a_file_may_be_a_pipe(authority: Authority, monkeypatch, has_memfd) -> None:
    if not has_memfd:
        monkeypatch.delattr("os.memfd_create", raising=False)
    reading, writing = os.pipe()
    with open(reading, "rb"):
        with open(writing, "wb") as pipe:
            pipe.write(authority.file.read_bytes())
        client = client_context(replace(authority.issue("client"), trusted_ca_file=f"/dev/fd/{reading}"))
    server = server_context(authority.issue("server"))
    assert not server.objection(shake_hands(server, client))


def test_the_error_for_another_kind_of_file_names_it_and_the_cause(
    authority: Authority, tmp_path: Path
) -> None:
    one = authority.issue("one")
    binary = tmp_path / "binary"
    binary.write_bytes(ssl.PEM_cert_to_DER_cert(Path(one.cert_file).read_text()))
    for certificates, problem in (
        (
            replace(one, cert_file=str(binary)),
            f"{binary} does not hold a certificate in PEM format: it is binary (DER",
        ),
        (replace(one, trusted_ca_file=str(binary)), f"{binary} does not hold certificates of authorities"),
        (replace(one, trusted_ca_file=one.key_file), "in PEM format: it holds PRIVATE KEY"),
        (
            replace(one, key_file=one.cert_file),
            "does not hold a private key in PEM format: it holds CERTIFICATE",
        ),
        (replace(one, crl_file=one.cert_file), "does not hold lists of revoked certificates in PEM format"),
    ):
        with pytest.raises(UsageError, match=re.escape(problem)):
            server_context(certificates)
