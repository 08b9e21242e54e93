"""Creates TLS contexts and certificates, and accepts TLS connections.

`contexts` creates contexts that reload renewed certificate files without a restart. `accepting` performs the
handshake for accepted connections, and `authority` creates certificates.
"""

from __future__ import annotations

from oarlock.tls.accepting import Acceptor, stop_listening
from oarlock.tls.contexts import Certificates, RenewedContext, client_context, server_context
from oarlock.tls.names import common_name
from oarlock.tls.reasons import reason

__all__ = [
    "Acceptor",
    "Certificates",
    "RenewedContext",
    "client_context",
    "common_name",
    "reason",
    "server_context",
    "stop_listening",
]
