"""Mutual TLS from a secret that all members share: ``Replica(…, secret=…)``.

This module checks a secret, and creates TLS contexts that report a failed handshake in terms of the secret.
`secret_authority` derives the certificates.
"""

import os
import secrets
import ssl
import unicodedata
from collections.abc import Iterator, Sequence
from typing import Any

import msgspec

from oarlock.errors import UsageError
from oarlock.host.addresses import MandatoryTls
from oarlock.host.text_files import decode_text
from oarlock.tls import pem
from oarlock.tls.sealed import SealedContext

SECRET_LENGTHS = range(16, 1025)
"""Whoever can connect to a member can test guesses offline, so a secret must be long."""
SECRETS_MAX = 4
"""A rotation needs two secrets, and each one delays the start by a key derivation."""
HOW_TO_CREATE = "create one with `openssl rand -hex 32`"

_WAY_OUT = "give all members the same secret"
NO_SECRET = f"only one of the two members has a secret: {_WAY_OUT}"
"""Both ends of the connection report this text, so it must be true for either."""
ANOTHER_SECRET = f"it has another secret, or none: {_WAY_OUT}"
DISTRUSTS_US = f"it does not accept this member's secret: {_WAY_OUT}"
_MISMATCHES = {
    "CERTIFICATE_VERIFY_FAILED": ANOTHER_SECRET,
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": NO_SECRET,
    "RECORD_LAYER_FAILURE": NO_SECRET,
    "TLSV1_ALERT_PROTOCOL_VERSION": NO_SECRET,
    "TLSV1_ALERT_UNKNOWN_CA": DISTRUSTS_US,
    "UNSUPPORTED_PROTOCOL": NO_SECRET,
    "WRONG_VERSION_NUMBER": NO_SECRET,
}
"""What OpenSSL's reasons mean on a connection that a secret protects."""

SecretArgument = str | bytes | Sequence[str | bytes]


class Secrets(msgspec.Struct, frozen=True):
    """The secrets of a member. It proves that it has the first one, and accepts peers that have any."""

    values: tuple[bytes, ...]

    @classmethod
    def of(cls, secret: SecretArgument) -> Secrets:
        """Check the argument `secret` of a `Replica`. Raises `UsageError`, which never quotes a secret."""
        if not isinstance(secret, list | tuple):
            return cls((_normalized(secret, "secret"),))
        if not 0 < len(secret) <= SECRETS_MAX:
            raise UsageError(f"secret: a list must have 1 to {SECRETS_MAX} secrets, not {len(secret)}")
        return cls(tuple(_normalized(each, f"secret[{index}]") for index, each in enumerate(secret)))

    def __repr__(self) -> str:
        return "<secret>"

    def __rich_repr__(self) -> Iterator[Any]:  # type: ignore[override]
        """Hide the fields from the tracebacks of `rich`, too."""
        return iter(())

    def public(self) -> Secrets:
        """Return a stand-in for comparisons, which reveals no more than a handshake does."""
        from oarlock.tls.secret_authority import public_key

        return Secrets(tuple(map(public_key, self.values)))

    def contexts(self) -> tuple[SecretContext, SecretContext]:
        """Return the contexts for inbound and for outbound connections. Blocks for the key derivation."""
        from oarlock.tls.secret_authority import authority_certificate, issue  # `cryptography` loads slowly

        trusted = "".join(map(authority_certificate, self.values))
        # `ssl` loads keys only from paths. Where that takes a temporary file, it is useless without this.
        password = secrets.token_hex().encode()
        server, client = SecretContext(ssl.PROTOCOL_TLS_SERVER), SecretContext(ssl.PROTOCOL_TLS_CLIENT)
        server.num_tickets = 0  # members do not resume sessions
        with pem.as_file(issue(self.values[0], password)) as path:
            for context in (server, client):
                context.minimum_version = ssl.TLSVersion.TLSv1_3
                context.check_hostname = False  # only members have a certificate of this authority
                context.load_cert_chain(path, password=password)
                context.trust_only(cadata=trusted)
        return server, client


class SecretMismatch(ssl.SSLError):
    """The other end of a connection has another secret, or none."""

    reason = ""

    def __str__(self) -> str:
        return str(self.args[0])


class _SecretConnection(ssl.SSLObject):
    """Raises `SecretMismatch` instead of errors about certificates, which the user has never seen."""

    def do_handshake(self) -> None:
        try:
            super().do_handshake()
        except ssl.SSLError as error:
            _raise_if_mismatch(error)
            raise

    def read(self, len: int = 1024, buffer: Any = None) -> bytes:
        # In TLS 1.3, a client completes its handshake before the server has verified it.
        try:
            return super().read(len, buffer)
        except ssl.SSLError as error:
            _raise_if_mismatch(error)
            raise


class SecretContext(SealedContext, MandatoryTls):
    """A TLS context that accepts only peers with the secret."""

    sslobject_class = _SecretConnection


def _raise_if_mismatch(error: ssl.SSLError) -> None:
    if why := _MISMATCHES.get(getattr(error, "reason", "")):
        raise SecretMismatch(why) from error


def _how_to_pass(secret: object) -> str:
    """Return what to pass instead of an object that is no string."""
    if hasattr(type(secret), "get_secret_value"):  # Pydantic's `SecretStr` and `SecretBytes`
        return "pass its .get_secret_value()"
    if isinstance(secret, os.PathLike):
        return "to use a file, pass Path(…).read_bytes()"
    return "pass the text of the secret"


def _normalized(secret: object, name: str) -> bytes:
    """Return the same bytes for a secret, however an editor or a shell has saved it."""
    if isinstance(secret, bytes):
        try:
            secret = decode_text(secret, name)
        except UsageError:
            secret = "\0"  # refused below, because the cause of this error would carry the secret
    if not isinstance(secret, str):
        raise UsageError(
            f"{name} must be a string or a list of strings, not {type(secret).__name__}: "
            f"{_how_to_pass(secret)}"
        )
    text = unicodedata.normalize("NFC", secret.removeprefix("\ufeff").strip())
    if "\n" in text:
        raise UsageError(f"{name} has several lines: give one line, or a list of secrets to rotate them")
    if not text.isprintable():
        raise UsageError(f"{name} is not text, or has an invisible character: {HOW_TO_CREATE}")
    if len(text) not in SECRET_LENGTHS:
        raise UsageError(
            f"{name} must have {SECRET_LENGTHS[0]} to {SECRET_LENGTHS[-1]} characters, because whoever can "
            f"connect to a member can test guesses offline: {HOW_TO_CREATE}"
        )
    if os.path.isfile(os.path.expanduser(text)):
        raise UsageError(f"{name} is the path of a file, which is easy to guess: pass Path(…).read_bytes()")
    return text.encode()
