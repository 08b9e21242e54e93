"""A reserved port goes neither to another reservation nor to an outgoing connection."""

import socket
from contextlib import closing

import pytest

from oarlock.errors import OarlockError
from oarlock.host import ports
from oarlock.host.ports import HOST, PortReservation


def test_a_reserved_port_is_not_taken_again(monkeypatch):
    with closing(PortReservation()) as first, closing(PortReservation()) as second:
        monkeypatch.setattr(ports, "_PORTS", [first.take()])
        with pytest.raises(OarlockError, match="no free port"):
            second.take()


def test_a_port_that_is_in_use_is_not_taken(monkeypatch):
    with socket.create_server((HOST, 0)) as server, closing(PortReservation()) as reservation:
        monkeypatch.setattr(ports, "_PORTS", [server.getsockname()[1]])
        with pytest.raises(OarlockError, match="no free port"):
            reservation.take()


def test_the_member_of_the_fixture_has_a_port_outside_the_ephemeral_range(oarlock_member):
    assert int(oarlock_member.url.rpartition(":")[2]) in ports._PORTS
