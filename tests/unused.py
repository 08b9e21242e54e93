"""Addresses at which nothing listens. No other test and no other program of this machine is contacted."""

from oarlock.server.processes import HOST, PortReservation

_ports = PortReservation()


def unused_address() -> str:
    """Return HOST:PORT. Until this process ends, no other test gets the same address."""
    return f"{HOST}:{_ports.take()}"


def unused_url() -> str:
    """Return the same as a peer URL."""
    return f"http://{unused_address()}"
