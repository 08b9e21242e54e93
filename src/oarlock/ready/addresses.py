"""How the ports of a ready member follow from each other."""

from oarlock.host.addresses import Address, parse_peer_url

PORT_STEP = 100
"""The peer port is this much below the client port, and the monitoring port this much above."""


def peer_url_of(serve: Address) -> str:
    return str(serve._replace(port=serve.port - PORT_STEP))


def serve_url_of(peer_url: str) -> str:
    """Return where a member accepts clients, unless its file was edited."""
    peer = parse_peer_url(peer_url)
    return str(peer._replace(port=peer.port + PORT_STEP))
