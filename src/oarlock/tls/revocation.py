"""Certificate revocation lists (CRLs), with etcd's semantics.

Only serial numbers are checked. The signature and expiry date of a revocation list are not enforced, because
an expired list must not lock out all clients.
"""

from __future__ import annotations

import logging
import re
import ssl
from datetime import UTC, datetime
from typing import Any

from oarlock.errors import UsageError
from oarlock.tls import pem

_log = logging.getLogger(__name__)
_LIST = re.compile(rb"-----BEGIN X509 CRL-----.*?-----END X509 CRL-----", re.DOTALL)


class RevocationList:
    """The revocation lists in one file, in PEM or DER.

    Raises:
        UsageError: the file cannot be used.
    """

    def __init__(self, file: str) -> None:
        from cryptography import x509  # imported late: slow, and rarely needed

        try:
            self._lists = [
                x509.load_pem_x509_crl(text) for text in _LIST.findall(pem.read(file, pem.REVOKED))
            ]
            ends = [end for found in self._lists if (end := found.next_update_utc) is not None]
        except ValueError as error:
            raise UsageError(f"{file} does not hold {pem.REVOKED.what}: {error}") from None
        if ends and min(ends) < datetime.now(UTC):
            _log.warning(
                "%s: a revocation list expired on %s. Certificates that were revoked later are accepted",
                *(file, f"{min(ends):%F}"),
            )

    def has(self, connection: ssl.SSLObject) -> bool:
        """Return whether any certificate in the peer's chain was revoked."""
        # Python 3.13 has public methods, which return the certificates undecoded.
        inner = connection._sslobj  # type: ignore[attr-defined]
        chain = [*(inner.get_verified_chain() or ()), *(inner.get_unverified_chain() or ())]
        certificates = [certificate.get_info() for certificate in chain]
        if connection.session_reused:  # A session has only the certificates that the peer has sent.
            certificates = _with_issuers(certificates, connection.context.get_ca_certs())
        serials = {int(certificate["serialNumber"], 16) for certificate in certificates}
        return any(
            found.get_revoked_certificate_by_serial_number(serial) is not None
            for found in self._lists
            for serial in serials
        )


def _with_issuers(chain: list[dict[str, Any]], trusted: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return a chain of decoded certificates, with the trusted authorities above it."""
    issuers = {certificate["issuer"] for certificate in chain}
    missing = [each for each in trusted if each["subject"] in issuers and each not in chain]
    return _with_issuers(chain + missing, trusted) if missing else chain
