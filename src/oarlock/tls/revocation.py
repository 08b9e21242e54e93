"""Certificate revocation lists (CRLs), with etcd's semantics.

Only serial numbers are checked. The signature and expiry date of a revocation list are not enforced, because
an expired list must not lock out all clients.
"""

import hashlib
import logging
import re
import ssl
from collections import OrderedDict
from collections.abc import Collection
from datetime import UTC, datetime

from oarlock.errors import UsageError
from oarlock.tls import pem

_log = logging.getLogger(__name__)
_LIST = re.compile(rb"-----BEGIN X509 CRL-----.*?-----END X509 CRL-----", re.DOTALL)
_CHAINS_MAX = 20 * 1024
"""As many as OpenSSL's cache has sessions."""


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

    def has(self, serials: Collection[int]) -> bool:
        """Return whether any of these serial numbers was revoked."""
        return any(
            found.get_revoked_certificate_by_serial_number(serial) is not None
            for found in self._lists
            for serial in serials
        )


class Chains:
    """The certificate chains of recent clients, which a resumed session lacks.

    TLS 1.2 resumes sessions from the server's cache even without tickets, and `ssl` cannot turn that off.
    """

    def __init__(self) -> None:
        self._serials: OrderedDict[bytes, tuple[int, ...]] = OrderedDict()

    def serials_of(self, connection: ssl.SSLObject) -> tuple[int, ...] | None:
        """Return the serial numbers in the peer's chain, or None if it is no longer known."""
        client = hashlib.sha256(connection.getpeercert(binary_form=True) or b"").digest()
        if connection.session_reused:
            return self._serials.get(client)
        # The public methods return the certificates undecoded.
        inner = connection._sslobj  # type: ignore[attr-defined]
        chain = [*(inner.get_verified_chain() or ()), *(inner.get_unverified_chain() or ())]
        serials = tuple(int(certificate.get_info()["serialNumber"], 16) for certificate in chain)
        self._serials[client] = serials
        self._serials.move_to_end(client)
        if len(self._serials) > _CHAINS_MAX:
            self._serials.popitem(last=False)
        return serials
