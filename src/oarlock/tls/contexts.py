"""Creates TLS contexts that use renewed certificate files without a restart.

Certificates are rotated while a member runs, often every few weeks. A context therefore checks its files'
timestamps for every new connection, and reloads the files if they have changed. If the new files are
unusable, for example because the key is still missing, the old certificates stay in use and the error is
logged. A reload does not affect existing connections.
"""

import logging
import os
import ssl
from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from oarlock.errors import UsageError
from oarlock.tls import pem
from oarlock.tls.ciphers import for_openssl
from oarlock.tls.error_messages import reason
from oarlock.tls.names import common_name, matches_host
from oarlock.tls.revocation import Chains, RevocationList
from oarlock.tls.sealed import SealedContext

_log = logging.getLogger(__name__)

VERSIONS = {"TLS1.2": ssl.TLSVersion.TLSv1_2, "TLS1.3": ssl.TLSVersion.TLSv1_3}
"""The TLS versions by their names in etcd's flags, oldest first."""


class Certificates(msgspec.Struct, frozen=True, kw_only=True):
    """The certificates that one end of a TLS connection presents and trusts.

    The certificate files may be rotated. One object can serve both inbound and outbound connections.
    """

    cert_file: str = ""
    """This side's certificate, followed by any intermediate certificates."""
    key_file: str = ""
    """The unencrypted private key for `cert_file`."""
    trusted_ca_file: str = ""
    """Trusted CA certificates; "" means the system's trust store.

    If this file is set, a listener requires client certificates, as etcd does.
    """
    client_cert_auth: bool = False
    """Makes a listener require client certificates even without `trusted_ca_file`."""
    crl_file: str = ""
    """Certificate revocation lists, in PEM or DER. A listener rejects clients with a revoked certificate."""
    allowed_cn: str = ""
    """The only common name that a peer's certificate may have, even if the CA signs other names.

    To allow several common names, separate them with commas.
    """
    allowed_hostname: str = ""
    """The host names or IP addresses for which client certificates are accepted, separated by commas."""
    verify: bool = True
    """Whether to verify the server.

    Without verification, connections are encrypted but open to a man in the middle.
    """
    server_name: str = ""
    """The name for which servers' certificates must be valid; "" means the host that we connect to."""
    min_version: str = "TLS1.2"
    """The oldest version of TLS to accept: TLS1.2 or TLS1.3."""
    max_version: str = ""
    """The newest version of TLS to accept; "" means the newest one available."""
    ciphers: tuple[str, ...] = ()
    """The ciphers to accept with TLS 1.2, by their standard names and in order of preference.

    If the tuple is empty, Python's default ciphers apply.
    """

    @property
    def demanded(self) -> bool:
        """Whether clients must have a certificate."""
        return bool(self.trusted_ca_file or self.client_cert_auth)

    @property
    def files(self) -> tuple[str, ...]:
        """The paths of all configured certificate files."""
        return tuple(filter(None, (self.cert_file, self.key_file, self.trusted_ca_file, self.crl_file)))

    def absolute(self) -> Certificates:
        """Return the same files with absolute paths, which remain valid after a change of directory."""
        paths = {
            field: os.path.abspath(path)
            for field in ("cert_file", "key_file", "trusted_ca_file", "crl_file")
            if (path := getattr(self, field)) and not isinstance(path, pem.Source)
        }
        return msgspec.structs.replace(self, **paths) if paths else self


class RenewedContext(ssl.SSLContext):
    """A TLS context that uses the current content of its certificate files for each connection.

    `wrap_bio` and `wrap_socket` pass each call on to an inner context, which is replaced when the files have
    changed.
    """

    certificates: Certificates
    _make: Callable[[], ssl.SSLContext]
    _seen: tuple[object, ...]
    _chains: Chains
    _current: ssl.SSLContext | None = None
    _revoked: RevocationList | None = None

    @classmethod
    def of(cls, certificates: Certificates, make: Callable[[], ssl.SSLContext]) -> RenewedContext:
        """Create a context. Raises `UsageError` if the files cannot be used now."""
        context = cls(ssl.PROTOCOL_TLS_CLIENT)
        context.certificates = certificates
        context._make = make
        context._chains = Chains()
        context._seen = _versions_of(certificates.files)
        if certificates.files:
            context._load()
        return context

    def _load(self) -> None:
        """Reload all files. A new revocation list takes effect even if the other files are unusable."""
        if self.certificates.crl_file:
            self._revoked = RevocationList(self.certificates.crl_file)
        self._current = self._make()

    def objection(self, connection: ssl.SSLObject) -> str:
        """Return why a client with a verified certificate is not allowed; "" if it is allowed."""
        if self._revoked is not None:
            if (serials := self._chains.serials_of(connection)) is None:
                return "its session is too old to be resumed"
            if self._revoked.has(serials):
                return "its certificate was revoked"
        names, hosts = self.certificates.allowed_cn, self.certificates.allowed_hostname
        if not (names or hosts):
            return ""
        shown = connection.getpeercert()
        if names and common_name(shown) not in (names, *_listed(names)):  # a single name may contain a comma
            return (
                f"its certificate has the common name {common_name(shown)!r}, but only {names!r} is allowed"
            )
        if hosts and not any(matches_host(shown or {}, host) for host in _listed(hosts)):
            return f"its certificate is not for {hosts}"
        return ""

    def wrap_bio(
        self,
        incoming: ssl.MemoryBIO,
        outgoing: ssl.MemoryBIO,
        server_side: bool = False,
        server_hostname: str | bytes | None = None,
        session: ssl.SSLSession | None = None,
    ) -> ssl.SSLObject:
        if not server_side:
            server_hostname = self.certificates.server_name or server_hostname
        return self._newest().wrap_bio(incoming, outgoing, server_side, server_hostname, session)

    def wrap_socket(self, *args: Any, **kwargs: Any) -> ssl.SSLSocket:
        if self.certificates.server_name and not kwargs.get("server_side"):
            kwargs["server_hostname"] = self.certificates.server_name
        return self._newest().wrap_socket(*args, **kwargs)

    def _newest(self) -> ssl.SSLContext:
        # Loading the system trust store is slow and cannot fail, so it is deferred until first use.
        if self._current is None:
            self._current = self._make()
        seen = _versions_of(self.certificates.files)
        if seen != self._seen:
            self._seen = seen
            try:
                self._load()
            except (UsageError, OSError) as error:
                _log.error("cannot load the renewed certificates; still using the previous ones: %s", error)
            else:
                _log.info("certificates were renewed: %s", ", ".join(dict.fromkeys(self.certificates.files)))
        return self._current


def server_context(certificates: Certificates, protocols: Sequence[str] = ()) -> RenewedContext:
    """Create a context for inbound connections.

    Args:
        protocols: the protocols to negotiate by ALPN, in order of preference.

    Raises:
        UsageError: a file cannot be read or has the wrong content.
    """
    if not (certificates.cert_file and certificates.key_file):
        raise UsageError("listening with TLS needs a certificate and its key, but one of them is missing")
    certificates = certificates.absolute()

    def make() -> ssl.SSLContext:
        context = _create(ssl.PROTOCOL_TLS_SERVER, certificates, protocols, verifies=certificates.demanded)
        context.options |= ssl.OP_NO_RENEGOTIATION  # it costs the server more than the client
        if certificates.crl_file:
            # A ticket lacks the certificate chain, and could outlive the entry in `Chains`.
            context.options |= ssl.OP_NO_TICKET
            context.num_tickets = 0
        if certificates.demanded:
            _require_certificate(context, certificates, ssl.Purpose.CLIENT_AUTH)
        return context

    return RenewedContext.of(certificates, make)


def client_context(certificates: Certificates, protocols: Sequence[str] = ()) -> RenewedContext:
    """Create a context for outbound connections. Arguments and errors are those of `server_context`."""
    if bool(certificates.cert_file) != bool(certificates.key_file):
        raise UsageError("a certificate and its key must be given together, but one of them is missing")
    # As in etcd, revocation is checked only for inbound connections.
    certificates = msgspec.structs.replace(certificates, crl_file="").absolute()

    def make() -> ssl.SSLContext:
        context = _create(ssl.PROTOCOL_TLS_CLIENT, certificates, protocols, verifies=certificates.verify)
        context.check_hostname = certificates.verify
        if certificates.verify:
            _require_certificate(context, certificates, ssl.Purpose.SERVER_AUTH)
        else:
            context.verify_mode = ssl.CERT_NONE
        return context

    return RenewedContext.of(certificates, make)


def _create(
    side: int, certificates: Certificates, protocols: Sequence[str], *, verifies: bool
) -> ssl.SSLContext:
    # Where the system's authorities are wanted, a library such as truststore may say which those are.
    trusts_system = verifies and not certificates.trusted_ca_file
    context = ssl.SSLContext(side) if trusts_system else SealedContext(side)
    # By default, Python chooses the ciphers: forward secret, authenticated, no SHA-1.
    if chosen := for_openssl(certificates.ciphers):
        context.set_ciphers(chosen)
    context.minimum_version = _version(certificates.min_version)
    if certificates.max_version:
        context.maximum_version = _version(certificates.max_version)
    if protocols:
        context.set_alpn_protocols(list(protocols))
    if certificates.cert_file:
        _load_cert_chain(context, certificates.cert_file, certificates.key_file)
    return context


def _require_certificate(context: ssl.SSLContext, certificates: Certificates, purpose: ssl.Purpose) -> None:
    # Trust intermediate certificates without their root, because Vault and cert-manager provide such files.
    context.verify_flags |= ssl.VerifyFlags.VERIFY_X509_PARTIAL_CHAIN
    if isinstance(context, SealedContext):
        _trust(context, certificates.trusted_ca_file)
    else:
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_default_certs(purpose)


def _load_cert_chain(context: ssl.SSLContext, certificate_file: str, key_file: str) -> None:
    with (
        pem.checked_path(certificate_file, pem.CERTIFICATE) as certificate,
        pem.checked_path(key_file, pem.KEY) as key,
    ):
        try:
            # Without a password argument, OpenSSL would ask for one on the terminal.
            context.load_cert_chain(certificate, key, password="")
        except (OSError, ValueError) as error:
            raise UsageError(
                f"{certificate_file} and {key_file} are not a certificate and its key: {reason(error)}"
            ) from None


def _trust(context: SealedContext, file: str) -> None:
    try:
        if isinstance(file, pem.Source):  # Its user may have no directory to write to.
            context.trust_only(cadata=pem.read(file, pem.AUTHORITIES).decode("ascii", "ignore"))
            return
        with pem.checked_path(file, pem.AUTHORITIES) as path:
            context.trust_only(cafile=path)
    except OSError as error:
        raise UsageError(f"{file} does not hold {pem.AUTHORITIES.what}: {reason(error)}") from None


def _version(name: str) -> ssl.TLSVersion:
    if name not in VERSIONS:
        raise UsageError(f"{name!r} is not a version of TLS: write {' or '.join(VERSIONS)}")
    return VERSIONS[name]


def _listed(names: str) -> list[str]:
    return [name for part in names.split(",") if (name := part.strip())]


def _versions_of(files: Sequence[str]) -> tuple[object, ...]:
    """Return a value that changes whenever a file changes."""
    return tuple(map(_version_of, dict.fromkeys(files)))


def _version_of(file: str) -> object:
    try:
        if isinstance(file, pem.Source):
            return file.pem()
        found = os.stat(file)
    except OSError, UsageError:
        return None
    return found.st_ino, found.st_size, found.st_mtime_ns
