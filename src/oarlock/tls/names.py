"""Reads the names in a certificate, in the format of `SSLObject.getpeercert`."""

from collections.abc import Mapping
from ipaddress import ip_address
from typing import Any


def common_name(certificate: Mapping[str, Any] | None) -> str:
    """Return the common name of a certificate's subject, or "" if there is no verified name."""
    for part in (certificate or {}).get("subject", ()):
        for kind, value in part:
            if kind == "commonName":
                return str(value)
    return ""


def matches_host(certificate: Mapping[str, Any], host: str) -> bool:
    """Return whether a certificate is valid for a host name or an IP address (RFC 6125).

    Only the subject alternative names count. ``*`` matches only the first label of a name.
    """
    names = certificate.get("subjectAltName", ())
    try:
        address = ip_address(host)
    except ValueError:
        wanted = host.lower().rstrip(".")
        allowed = {wanted, f"*.{wanted.partition('.')[2]}"}
        return any(kind == "DNS" and name.lower().rstrip(".") in allowed for kind, name in names)
    return any(kind == "IP Address" and ip_address(name) == address for kind, name in names)
