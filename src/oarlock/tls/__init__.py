"""Creates TLS contexts and certificates, and accepts TLS connections.

`contexts` creates contexts that reload renewed certificate files without a restart. `acceptor` performs the
handshake for accepted connections, and `authority` creates certificates. `secret` creates contexts from a
shared secret instead of files. `sealed` keeps patches of `ssl` from changing whom a context trusts.
"""

from typing import TYPE_CHECKING

from oarlock._exports import export_lazily

if TYPE_CHECKING:
    from oarlock.tls.acceptor import Acceptor, stop_listening
    from oarlock.tls.contexts import Certificates, RenewedContext, client_context, server_context
    from oarlock.tls.error_messages import reason
    from oarlock.tls.names import common_name
else:
    export_lazily(
        __name__,
        {
            ".acceptor": "Acceptor stop_listening",
            ".contexts": "Certificates RenewedContext client_context server_context",
            ".error_messages": "reason",
            ".names": "common_name",
        },
    )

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
