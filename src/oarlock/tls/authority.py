"""Creates TLS certificates, for `oarlock replica init`, `--auto-tls`, demos and tests."""

import os
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from oarlock.host.files import open_descriptor, remove, replace
from oarlock.tls.contexts import Certificates
from oarlock.tls.pem import CERTIFICATE, read

THIS_MACHINE = ("localhost", "127.0.0.1", "::1")
_AUTHORITY_DAYS = 3650
_CLUSTER_DAYS = 36500
"""The lifetime of a cluster's own authority. Replacing it would change the file of every client."""
_CLOCK_SKEW = timedelta(minutes=5)
"""Certificates are backdated by this much, to tolerate clock skew."""


class Authority:
    """Issues certificates for servers, members and clients, as files in one directory.

    ::

        authority = Authority(Path("certificates"))
        server = authority.issue("server")
        client = authority.issue("alice", hosts=())

    Args:
        directory: the directory for all files. The directory is created if it is missing.
        name: the common name in the authority's own certificate.
        above: the parent authority, which signs this authority's certificate; None for a root authority.
    """

    def __init__(
        self, directory: Path, name: str = "Oarlock trial authority", above: Authority | None = None
    ) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self._directory = directory
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = _name(name)
        itself = _Subject(self._name, self._key, _AUTHORITY_DAYS)
        issuer = above or self
        certificate = _certificate(itself, issuer._name, issuer._key)
        self.file = directory / "ca.pem"
        """This authority's certificate, for use as a trusted CA file."""
        self.file.write_bytes(certificate.public_bytes(serialization.Encoding.PEM))

    def issue(
        self, name: str, hosts: Sequence[str] = THIS_MACHINE, days: float = 365, file: str = ""
    ) -> Certificates:
        """Create a certificate and its key, for a server, a client or both.

        Args:
            name: the common name.
            hosts: host names and addresses for which the certificate is valid.
            days: how long the certificate is valid; a negative number creates an expired certificate.
            file: the files are ``FILE.pem`` and ``FILE.key``; by default, ``name`` is used.
        """
        key = ec.generate_private_key(ec.SECP256R1())
        certificate = _certificate(_Subject(_name(name), key, days, hosts), self._name, self._key)
        files = self._directory / f"{file or name}.pem", self._directory / f"{file or name}.key"
        _write(*files, certificate, key)
        return Certificates(cert_file=str(files[0]), key_file=str(files[1]), trusted_ca_file=str(self.file))

    def revoke(self, *revoked: Certificates, days: float = 30) -> Path:
        """Create a revocation list with these certificates."""
        now = datetime.now(UTC)
        until = now + timedelta(days=days)
        builder = x509.CertificateRevocationListBuilder(self._name, min(now, until) - _CLOCK_SKEW, until)
        for certificates in revoked:
            certificate = x509.load_pem_x509_certificate(Path(certificates.cert_file).read_bytes())
            entry = x509.RevokedCertificateBuilder(certificate.serial_number, now)
            builder = builder.add_revoked_certificate(entry.build())
        file = self._directory / "revoked.pem"
        file.write_bytes(builder.sign(self._key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM))
        return file


def self_signed(directory: Path, hosts: Sequence[str], days: float) -> Certificates:
    """Return a self-signed certificate. An existing certificate in the directory is reused."""
    files = directory / "cert.pem", directory / "key.pem"
    if not all(file.exists() for file in files):
        directory.mkdir(parents=True, exist_ok=True)
        key = ec.generate_private_key(ec.SECP256R1())
        name = _name("Oarlock, self-signed")
        _write(*files, _certificate(_Subject(name, key, days, hosts), name, key), key)
    return Certificates(cert_file=str(files[0]), key_file=str(files[1]), verify=False)


def new_authority(name: str) -> tuple[str, str]:
    """Return the certificate and the key of a new authority, as PEM."""
    key = ec.generate_private_key(ec.SECP256R1())
    return _pem(_certificate(_Subject(_name(name), key, _CLUSTER_DAYS), _name(name), key)), _pem(key)


def issue_bundle(authority: str, trusted: str, name: str, hosts: Sequence[str], days: float) -> str:
    """Return a new certificate, its authority's certificate, and its key, as PEM. Raises `ValueError`.

    Args:
        authority: The authority's certificate and key.
        trusted: Certificates that must include the authority's.
    """
    issuer = x509.load_pem_x509_certificate(authority.encode())
    signer = serialization.load_pem_private_key(authority.encode(), None)
    is_trusted = issuer in x509.load_pem_x509_certificates(trusted.encode())
    if not (is_trusted and isinstance(signer, ec.EllipticCurvePrivateKey)):
        raise ValueError("this is the authority of another cluster")
    key = ec.generate_private_key(ec.SECP256R1())
    certificate = _certificate(_Subject(_name(name), key, days, hosts), issuer.subject, signer)
    return _pem(certificate) + _pem(issuer) + _pem(key)


def expiry(file: str) -> float:
    """Return the Unix time at which a file's first certificate expires. Raises `UsageError`, `ValueError`."""
    return x509.load_pem_x509_certificate(read(file, CERTIFICATE)).not_valid_after_utc.timestamp()


def _pem(item: x509.Certificate | ec.EllipticCurvePrivateKey) -> str:
    pem = serialization.Encoding.PEM
    if isinstance(item, x509.Certificate):
        return item.public_bytes(pem).decode()
    return item.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()).decode()


def _name(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


class _Subject(NamedTuple):
    """The subject of a certificate: name, key and host names."""

    name: x509.Name
    key: ec.EllipticCurvePrivateKey
    days: float
    hosts: Sequence[str] | None = None
    """None for an authority."""


def _certificate(
    subject: _Subject, issuer: x509.Name, issuer_key: ec.EllipticCurvePrivateKey
) -> x509.Certificate:
    """Create a certificate for an authority, or one that is valid for both TLS servers and TLS clients.

    Python rejects certificates that lack any extension required by RFC 5280.
    """
    now = datetime.now(UTC)
    until = now + timedelta(days=subject.days)
    public = subject.key.public_key()
    authority = subject.hosts is None
    extensions: list[tuple[x509.ExtensionType, bool]] = [
        (x509.SubjectKeyIdentifier.from_public_key(public), False),
        (x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer_key.public_key()), False),
        (x509.BasicConstraints(ca=authority, path_length=0 if authority else None), True),
        (_usage(authority), True),
    ]
    if not authority:
        usages = ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH
        extensions.append((x509.ExtendedKeyUsage(usages), False))
    if subject.hosts:
        extensions.append((x509.SubjectAlternativeName([_host(host) for host in subject.hosts]), False))
    builder = (
        x509.CertificateBuilder(issuer, subject.name, public, x509.random_serial_number())
        .not_valid_before(min(now, until) - _CLOCK_SKEW)
        .not_valid_after(until)
    )
    for extension, critical in extensions:
        builder = builder.add_extension(extension, critical)
    return builder.sign(issuer_key, hashes.SHA256())


def _usage(authority: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not authority,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=authority,
        crl_sign=authority,
        encipher_only=False,
        decipher_only=False,
    )


def _host(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _write(
    certificate_file: Path, key_file: Path, certificate: x509.Certificate, key: ec.EllipticCurvePrivateKey
) -> None:
    """Write a certificate and its key atomically. Only its owner can read the key file."""
    for file, text, mode in ((key_file, _pem(key), 0o600), (certificate_file, _pem(certificate), 0o644)):
        temporary = file.with_suffix(f"{file.suffix}.new")
        remove(temporary, missing_ok=True)
        with os.fdopen(open_descriptor(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as out:
            out.write(text.encode())
        replace(temporary, file)
