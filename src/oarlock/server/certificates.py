"""Creates the TLS contexts of a member's connections from its settings."""

import ssl
from typing import NamedTuple

from msgspec.structs import replace

from oarlock.errors import UsageError
from oarlock.host.unix_sockets import server_name
from oarlock.server.settings import Settings
from oarlock.tls import Certificates, client_context, server_context

CLIENT_PROTOCOLS = ("h2", "http/1.1")
DAYS_OF_A_YEAR = 365


class TlsContexts(NamedTuple):
    """The TLS contexts of a member, one for each kind of connection.

    Where a context is None, those connections do not use TLS.
    """

    clients: ssl.SSLContext | None
    from_peers: ssl.SSLContext | None
    to_peers: ssl.SSLContext


def contexts(settings: Settings) -> TlsContexts:
    """Load the certificates, or create self-signed ones for `--auto-tls` and `--peer-auto-tls`.

    Raises:
        UsageError: A file cannot be used.
    """
    clients = _or_self_signed(settings, "client", settings.client_tls, settings.auto_tls)
    peers = ours = _or_self_signed(settings, "peer", settings.peer_tls, settings.peer_auto_tls)
    if settings.peer_client_cert_file:
        ours = replace(
            peers, cert_file=settings.peer_client_cert_file, key_file=settings.peer_client_key_file
        )
    return TlsContexts(
        server_context(clients, CLIENT_PROTOCOLS) if clients.cert_file else None,
        server_context(peers) if peers.cert_file else None,
        client_context(ours),
    )


def _or_self_signed(settings: Settings, whose: str, given: Certificates, auto: bool) -> Certificates:
    if given.cert_file or not auto:
        return given
    from oarlock.tls.authority import THIS_MACHINE, self_signed

    directory = settings.data_dir / "certificates" / whose
    try:
        settings.data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
        named = (
            server_name(address.path) or address.host
            for address in settings.listening[f"listen-{whose}-urls"]
        )
        hosts = dict.fromkeys((*THIS_MACHINE, *filter(str.isascii, named)))
        return self_signed(directory, tuple(hosts), settings.self_signed_cert_validity * DAYS_OF_A_YEAR)
    except OSError as error:
        raise UsageError(f"{directory}: cannot create a certificate there: {error.strerror}") from None
