"""A member takes the address that DNS has for it, not that of its default route."""

import pytest

from oarlock.library.member import listed_address

DEFAULT = "172.19.0.2"
ROUTES = {"10.9.": "10.9.0.2", "fdaa:": "fdaa::2", "": DEFAULT}


@pytest.mark.parametrize(
    ("listed", "own"),
    [
        (["10.9.0.3", "10.9.0.2", "192.0.2.1"], "10.9.0.2"),
        (["10.9.0.3"], "10.9.0.2"),
        (["[fdaa::3]"], "fdaa::2"),
        (["10.9.0.2", DEFAULT], DEFAULT),
        (["127.0.1.1"], DEFAULT),
        ([], DEFAULT),
    ],
)
async def test_the_address_is_in_the_network_of_the_listed_ones(monkeypatch, listed, own):
    def address_towards(peer):
        return next(source for prefix, source in ROUTES.items() if str(peer).startswith(prefix))

    monkeypatch.setattr(listed_address, "address_towards", address_towards)
    monkeypatch.setattr(listed_address, "LOOKUP_SECONDS", 0.0)
    assert await listed_address.listed_host([f"http://{each}:1" for each in listed], DEFAULT) == own
