"""The credentials of remote clients, and the security rules that client and member enforce.

On any address other than loopback, traffic is always encrypted, and a client needs a certificate or a token.
Token files are read for each connection, so tokens can be rotated without a restart.
"""

import hmac
import os
import re
from pathlib import Path

import msgspec

from oarlock.errors import UsageError
from oarlock.host.addresses import Address, advertised_urls, is_loopback, parse_peer_url
from oarlock.host.advice import wording
from oarlock.host.text_files import read_text
from oarlock.library.config_files import ClientFile, Credentials
from oarlock.tls import Certificates

TOKEN_LENGTHS = range(16, 1025)
"""Limits on token length: the minimum makes guessing infeasible, and the maximum bounds the handshake."""
_COMMENT = re.compile(r"\ufeff?\s*(#|(;+|//+|--)(\s|$))")
"""The start of a comment line. Concatenated files may have a byte-order mark on any line."""


def read_tokens(path: str, key: str = "") -> list[str]:
    """Return the lines of a token file, without blank lines and comment lines. Raises `UsageError`.

    Args:
        key: For the `Credentials` of a member: the list of tokens in its file.
    """
    if isinstance(path, Credentials):
        file = path.read()
        listed: list[str] = [file.token] if isinstance(file, ClientFile) else getattr(file, key)
        if any(len(token) not in TOKEN_LENGTHS for token in listed):
            raise UsageError(
                f"{path}: a token must have {TOKEN_LENGTHS[0]} to {TOKEN_LENGTHS[-1]} characters"
            )
        return listed
    lines = [line.strip() for line in read_text(path).splitlines()]
    tokens = [line for line in lines if line and not _COMMENT.match(line)]
    if not tokens:
        raise UsageError(
            f"{path}: there is no token, and a line that starts with # is a comment: create a token with "
            "`openssl rand -hex 32`"
        )
    if any(len(token) not in TOKEN_LENGTHS for token in tokens):
        raise UsageError(
            f"{path}: each line must be a token of {TOKEN_LENGTHS[0]} to {TOKEN_LENGTHS[-1]} characters: "
            "create one with `openssl rand -hex 32`"
        )
    return tokens


def absolute(path: Path | str | None) -> str:
    """Return the absolute form of a path, which stays valid after `os.chdir`, or "" for None."""
    if isinstance(path, Credentials):
        return path
    return "" if path is None else os.path.abspath(path)


class ServeSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Where a member accepts remote clients, and from whom."""

    serve: Address
    advertised: tuple[str, ...]
    serve_tls: Certificates
    token_file: str
    admin_token_file: str

    @classmethod
    def of(
        cls,
        serve: str | None,
        peer_url: str,
        tls: Certificates | None,
        serve_tls: Certificates | None,
        token_file: Path | str | None,
        admin_token_file: Path | str | None,
    ) -> ServeSettings | None:
        """Check the arguments of a `Replica`. Raises `UsageError`."""
        if serve is None:
            if (serve_tls, token_file, admin_token_file) != (None, None, None):
                raise UsageError("serve_tls, token_file and admin_token_file need serve, the URL for clients")
            return None
        address, certificates = parse_peer_url(serve, "serve"), serve_tls or tls or Certificates()
        if serve_tls is None and token_file is not None and not certificates.client_cert_auth:
            # The token replaces the certificate that peers need.
            certificates = msgspec.structs.replace(
                certificates, trusted_ca_file="", crl_file="", allowed_cn="", allowed_hostname=""
            )
        if address.tls and not certificates.cert_file:
            raise UsageError(f"serve={serve!r} needs tls=oarlock.Certificates(cert_file=…, key_file=…)")
        # A certificate from the peers' authority would also let a client pose as a member.
        authenticated = token_file is not None or (serve_tls is not None and serve_tls.trusted_ca_file)
        if not is_loopback(address.host) and not (address.tls and authenticated):
            raise UsageError(f"serve={serve!r} would be open to the network: {wording().how_to_secure_port}")
        settings = cls(
            serve=address,
            advertised=advertised_urls(address, peer_url),
            serve_tls=certificates.absolute(),
            token_file=absolute(token_file),
            admin_token_file=absolute(admin_token_file),
        )
        paths = {"client_tokens": settings.token_file, "admin_tokens": settings.admin_token_file}
        tokens = [set(map(secret_of, read_tokens(path, key))) for key, path in paths.items() if path]
        if len(tokens) == 2 and tokens[0] & tokens[1]:
            raise UsageError(
                f"{wording().token_settings} share a token, so ordinary clients could administer the "
                "cluster: use different tokens"
            )
        return settings

    def is_admin(self, token: str) -> bool:
        """Authenticate a client, and return whether it has admin rights. Raises `PermissionError`.

        Raises:
            UsageError: A token file has become unusable.
        """
        if self.token_file and _matches(token, read_tokens(self.token_file, "client_tokens")):
            return False
        if (
            self.admin_token_file
            and token
            and _matches(token, read_tokens(self.admin_token_file, "admin_tokens"))
        ):
            return True
        if self.token_file:
            raise PermissionError(
                "the token is wrong" if token else f"it needs a token: {wording().how_to_log_in}"
            )
        return False


def secret_of(line: str) -> bytes:
    """Remove a comment after a token. Clients send the whole line."""
    token = re.split(r"\s#", line.removeprefix("\ufeff"), maxsplit=1)[0].rstrip()
    return (token if len(token) in TOKEN_LENGTHS else line).encode()


def _matches(token: str, accepted: list[str]) -> bool:
    return any([hmac.compare_digest(secret_of(token), secret_of(each)) for each in accepted])  # noqa: C419


def check_endpoint(address: Address, certificates: Certificates) -> str:
    """Return why a client must not connect to an address, or ""."""
    if is_loopback(address.host):
        return ""
    if not address.tls:
        return "off loopback, members only accept https"
    return "" if certificates.verify else "off loopback, verify=False would expose requests and the token"
