"""The checks of a secret, and the certificates that are derived from it."""

import hashlib
import os
import traceback
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from pydantic import SecretBytes, SecretStr
from rich.pretty import pretty_repr

from oarlock.errors import UsageError
from oarlock.tls import pem
from oarlock.tls.secret import Secrets
from oarlock.tls.secret_authority import authority_certificate, issue
from oarlock.transport.dialing import HandshakeRejected, is_secret_mismatch
from oarlock.wire.handshake import HelloRejected, RejectionCode

SECRET = "3f9c1e7ab2d84c60-\u00e9"


@pytest.mark.parametrize(
    "saved",
    [
        f"{SECRET}\n",
        f"\ufeff {SECRET}\r\n\r\n",
        SECRET.replace("\u00e9", "e\u0301"),
        f"{SECRET}\n".encode(),
        f"{SECRET}\r\n".encode("utf-8-sig"),
        f"{SECRET}\r\n".encode("utf-16"),
        [SECRET],
        (SECRET.encode(),),
    ],
)
def test_a_secret_is_the_same_however_it_was_saved(saved: Any) -> None:
    assert Secrets.of(saved).values == (SECRET.encode(),)


@pytest.mark.parametrize(
    ("given", "complaint"),
    [
        ("", "openssl rand -hex 32"),
        ("3f9c1e7a" + " " * 20, "must have 16 to 1024 characters"),
        ([SECRET, "3f9c1e7a"], r"secret\[1\] must have 16"),
        (SECRET * 100, "must have 16 to 1024 characters"),
        (f"# The secret of the cluster\n{SECRET}", "several lines"),
        (SECRET.encode() + b"\xff", "not text"),
        (bytes(64), "not text"),
        (f"{SECRET}\u200b", "invisible character"),
        (f"{SECRET}\udcff", "not text"),
        ([], "1 to 4 secrets"),
        ({SECRET}, "not set"),
        ([None], "not NoneType"),
        (Path(SECRET), "read_bytes"),
        (SecretStr(SECRET), r"not SecretStr: pass its \.get_secret_value\(\)$"),
        ([SecretBytes(SECRET.encode())], r"secret\[0\] .* not SecretBytes: pass its \.get_secret_value"),
        (1234, "not int: pass the text of the secret$"),
        (os.path.abspath(__file__), "path of a file"),
        (os.path.relpath(__file__), "path of a file"),
    ],
    ids=lambda value: ascii(value)[:20],
)
def test_an_unusable_secret_is_refused_without_being_quoted(given: Any, complaint: str) -> None:
    with pytest.raises(UsageError, match=complaint) as raised:
        Secrets.of(given)
    assert "3f9c1e7a" not in "".join(traceback.format_exception(raised.value))
    assert raised.value.__context__ is None


def test_a_missing_secret_is_recognized_by_its_code() -> None:
    def recognizes(*fields: Any) -> bool:
        return is_secret_mismatch(HandshakeRejected(HelloRejected(*fields)))

    assert recognizes("any words", RejectionCode.SECRET)
    assert not recognizes("no member with the name 'give all members the same secret'")


def test_no_representation_shows_a_secret() -> None:
    secrets = Secrets.of(SECRET)
    assert "3f9c1e7a" not in f"{secrets} {secrets!r} {pretty_repr([secrets])}"


@pytest.mark.slow
def test_the_authority_of_a_secret_never_changes() -> None:
    """Otherwise, members of two releases could not connect to each other."""
    salt, secret = b"oarlock peer authority 1", SECRET.encode()
    seed = hashlib.scrypt(secret, salt=salt, n=32768, r=8, p=1, dklen=32, maxmem=1 << 26)
    key = Ed25519PrivateKey.from_private_bytes(seed).public_key()
    authority = x509.load_pem_x509_certificate(authority_certificate(secret).encode())
    assert authority.public_key() == key
    digest = hashlib.sha1(key.public_bytes_raw()).hexdigest()
    assert authority.subject.rfc4514_string() == f"CN=Oarlock {digest}"


def test_the_certificates_are_valid_at_any_time() -> None:
    secret = SECRET.encode()
    both = x509.load_pem_x509_certificates(
        authority_certificate(secret).encode() + issue(secret, b"password")
    )
    assert [(each.not_valid_before_utc.year, each.not_valid_after_utc.year) for each in both] == [
        (1950, 9999)
    ] * 2


def test_without_files_in_memory_the_temporary_file_has_no_usable_key(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    written: dict[Path, bytes] = {}
    write = Path.write_bytes
    monkeypatch.delattr(pem.os, "memfd_create", raising=False)
    monkeypatch.setattr(Path, "write_bytes", lambda path, data: write(path, written.setdefault(path, data)))
    Secrets.of(SECRET).contexts()
    ((path, data),) = written.items()
    assert not path.exists()
    with pytest.raises(TypeError, match="encrypted"):
        load_pem_private_key(data, None)
