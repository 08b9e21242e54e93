"""Tries certificates in a handshake in memory, before connections depend on them."""

import ssl
from collections.abc import Iterable
from contextlib import suppress

from oarlock.errors import UsageError
from oarlock.tls.contexts import Certificates, client_context, server_context
from oarlock.tls.error_messages import reason

_ROUNDS = 4
"""A handshake takes two round trips at most, and the server verifies its client last."""


def trial_handshake(certificates: Certificates, hosts: Iterable[str]) -> str:
    """Return why two ends with these certificates could not connect now, or "".

    Args:
        hosts: The names and addresses under which the listening end is dialed.
    """
    try:
        listening, dialing = server_context(certificates), client_context(certificates)
        for host in hosts:
            there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
            client = dialing.wrap_bio(back, there, server_hostname=host)
            server = listening.wrap_bio(there, back, server_side=True)
            for end in (client, server) * _ROUNDS:
                with suppress(ssl.SSLWantReadError):
                    end.do_handshake()
    except ssl.SSLError as error:
        return reason(error)
    except (UsageError, OSError) as error:
        return str(error)
    return ""
