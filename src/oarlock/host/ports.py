"""Reserves TCP ports on the loopback interface, for members whose URLs must be known before they listen.

The ports are below the kernel's ephemeral range, so no outgoing connection takes one before its member starts
or while it restarts. A `PortReservation` reserves a TCP port by binding the UDP port of the same number. Two
reservations therefore never pick the same port, even in different processes.
"""

import os
import random
import socket

from oarlock.errors import OarlockError

HOST = "127.0.0.1"
_PORTS = range(20_000, 32_000)


class PortReservation:
    """Free TCP ports on 127.0.0.1.

    Until `close` is called, no other `PortReservation` takes the same ports.
    """

    def __init__(self) -> None:
        self._held: list[socket.socket] = []

    def take(self) -> int:
        """Reserve and return a free port."""
        rng = random.SystemRandom()
        for _ in range(500):
            port = rng.choice(_PORTS)
            lock = socket.socket(type=socket.SOCK_DGRAM)
            try:
                lock.bind((HOST, port))
                with socket.socket() as probe:
                    if os.name != "nt":  # there, the option allows a port that is in use
                        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                    probe.bind((HOST, port))
            except OSError:
                lock.close()
                continue
            self._held.append(lock)
            return port
        raise OarlockError("no free port found in 500 attempts")

    def close(self) -> None:
        for lock in self._held:
            lock.close()
        self._held.clear()
