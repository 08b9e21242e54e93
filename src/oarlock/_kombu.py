"""Tells kombu which transport `oarlock://` means.

Every program that uses kombu loads this module, as an entry point for serializers. So it imports nothing
else, and never raises. See docs/internals/decisions/0013-kombu-learns-the-url-from-a-serializer.md.
"""

try:
    from kombu.transport import TRANSPORT_ALIASES

    TRANSPORT_ALIASES.setdefault("oarlock", "oarlock.celery:Transport")
except Exception:  # With a kombu that has changed, only the URLs of Oarlock should fail.
    pass

NO_SERIALIZER = None, None, "application/x-oarlock-no-serializer"
"""The arguments of kombu's `register`: no encoder, no decoder, and a content type that no message has."""
