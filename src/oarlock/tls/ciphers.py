"""Maps IANA cipher suite names, which etcd's flags use, to OpenSSL's names."""

from collections.abc import Sequence

from oarlock.errors import UsageError

CIPHERS = {
    f"TLS_ECDHE_{key}_WITH_{standard}": f"ECDHE-{key}-{openssl}"
    for key in ("ECDSA", "RSA")
    for standard, openssl in (
        ("AES_256_GCM_SHA384", "AES256-GCM-SHA384"),
        ("AES_128_GCM_SHA256", "AES128-GCM-SHA256"),
        ("CHACHA20_POLY1305_SHA256", "CHACHA20-POLY1305"),
        ("CHACHA20_POLY1305", "CHACHA20-POLY1305"),
        ("AES_256_CBC_SHA", "AES256-SHA"),
        ("AES_128_CBC_SHA", "AES128-SHA"),
    )
}
"""TLS 1.2 cipher suites with forward secrecy: IANA name to OpenSSL name."""
ALWAYS = ("TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256")
"""TLS 1.3 cipher suites, which are not configurable."""


def for_openssl(names: Sequence[str]) -> str:
    """Return OpenSSL's list of the TLS 1.2 ciphers with these standard names, or "" if there are none.

    Raises:
        UsageError: a name is unknown, or the cipher is too weak.
    """
    for name in names:
        if name not in CIPHERS and name not in ALWAYS:
            raise UsageError(f"{name!r} is not supported; the ciphers are {', '.join(CIPHERS)}")
    return ":".join(CIPHERS[name] for name in names if name in CIPHERS)
