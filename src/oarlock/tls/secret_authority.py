"""Derives a certificate authority from a secret, with which each member signs its own certificate.

The authority's Ed25519 key is the output of scrypt (RFC 7914). Members of different releases must derive the
same authority, so its name and the parameters of scrypt can never change.
"""

from datetime import UTC, datetime
from functools import lru_cache

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.kdf.scrypt import Scrypt
from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, Encoding, PrivateFormat
from cryptography.x509.oid import NameOID

_SALT = b"oarlock peer authority 1"
"""A constant, because a member that joins knows nothing about its cluster but the secret."""
_VALID_FROM, _VALID_UNTIL = datetime(1950, 1, 1, tzinfo=UTC), datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)
"""The whole range of RFC 5280, 4.1.2.5, so that no clock is wrong enough to matter."""


def public_key(secret: bytes) -> bytes:
    """Return the public key of a secret's authority."""
    return _authority_key(secret).public_key().public_bytes_raw()


def authority_certificate(secret: bytes) -> str:
    """Return the certificate of a secret's authority, as PEM."""
    authority = _authority_key(secret)
    return _certificate(authority, authority).decode()


def issue(secret: bytes, password: bytes) -> bytes:
    """Return a member's certificate and its new random key, as PEM. The password encrypts the key."""
    key = Ed25519PrivateKey.generate()
    encrypted = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(password))
    return _certificate(key, _authority_key(secret)) + encrypted


@lru_cache(maxsize=8)
def _authority_key(secret: bytes) -> Ed25519PrivateKey:
    """Derive the key, which takes 32 MiB of memory and about a tenth of a second."""
    return Ed25519PrivateKey.from_private_bytes(Scrypt(_SALT, length=32, n=1 << 15, r=8, p=1).derive(secret))


def _name(key: Ed25519PrivateKey) -> x509.Name:
    """Name a certificate after its key, so that the authorities of two secrets have different names."""
    digest = x509.SubjectKeyIdentifier.from_public_key(key.public_key()).digest
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"Oarlock {digest.hex()}")])


def _certificate(key: Ed25519PrivateKey, authority: Ed25519PrivateKey) -> bytes:
    is_authority = key is authority
    builder = x509.CertificateBuilder(
        _name(authority), _name(key), key.public_key(), x509.random_serial_number(), _VALID_FROM, _VALID_UNTIL
    )
    constraints = x509.BasicConstraints(ca=is_authority, path_length=0 if is_authority else None)
    return builder.add_extension(constraints, critical=True).sign(authority, None).public_bytes(Encoding.PEM)
