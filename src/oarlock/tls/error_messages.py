"""Explains in plain words why a TLS handshake failed.

In the returned messages, "it" refers to the remote client or server, as in "it does not speak TLS".
"""

import ssl

_KNOWN = {
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": "it has no certificate",
    "WRONG_VERSION_NUMBER": "it does not speak TLS",
    "RECORD_LAYER_FAILURE": "it does not speak TLS",
    "NO_SHARED_CIPHER": "it supports none of our ciphers",
    "UNSUPPORTED_PROTOCOL": "it does not support TLS 1.2 or later",
}


def reason(error: BaseException) -> str:
    """Return the reason for a TLS error in plain words. For any other error, return its own message."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate is not accepted: {error.verify_message}"
    if isinstance(error, ssl.SSLError) and "PEM lib" in str(error):
        return "part of it is damaged"
    if not isinstance(error, ssl.SSLError) or not error.reason:
        return str(error)
    if error.reason in _KNOWN:
        return _KNOWN[error.reason]
    words = error.reason.lower().replace("_", " ")
    _, alert, what = words.partition(" alert ")  # as in TLSV13_ALERT_CERTIFICATE_REQUIRED
    return f"the peer rejected the handshake: {what}" if alert else words
