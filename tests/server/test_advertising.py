"""The addresses that a member advertises when it listens on all addresses of its machine."""

import socket

import pytest

from oarlock.server import advertise_urls
from oarlock.server.settings import Settings, load_settings


@pytest.fixture(autouse=True)
def routes(monkeypatch: pytest.MonkeyPatch) -> dict[bool, str]:
    """The machine's address, by whether it is an IPv6 address."""
    known = {False: "10.0.0.7", True: "fd00::7"}
    monkeypatch.setattr(advertise_urls, "own_address", known.get)
    return known


def load(*arguments: str) -> Settings:
    return load_settings(arguments, {})


def test_unspecified_addresses_are_advertised_as_the_machines_own() -> None:
    settings = load(
        "--listen-client-urls=http://0.0.0.0:2379,http://[::]:2379,http://a:1",
        "--listen-peer-urls=http://0.0.0.0:2380",
    )
    assert settings.advertise_client_urls == ("http://10.0.0.7:2379", "http://[fd00::7]:2379", "http://a:1")
    assert settings.advertise_peer_urls == ("http://10.0.0.7:2380",)
    assert settings.initial_cluster == (("default", ("http://10.0.0.7:2380",)),)
    assert [address.host for address in settings.listen_client] == ["0.0.0.0", "::", "a"]
    assert settings.warnings == ()


def test_without_a_route_the_host_name_is_advertised_with_a_warning(routes: dict[bool, str]) -> None:
    routes[False] = ""
    settings = load("--listen-client-urls=http://0.0.0.0:2379", "--listen-peer-urls=http://0.0.0.0:2380")
    assert settings.advertise_client_urls == (f"http://{socket.gethostname()}:2379",)
    assert [warning.rpartition("--")[2] for warning in settings.warnings] == [
        "advertise-client-urls",
        "initial-advertise-peer-urls",
    ]


def test_advertising_an_unspecified_address_gives_a_warning() -> None:
    settings = load("--advertise-client-urls=http://0.0.0.0:2379")
    assert settings.advertise_client_urls == ("http://10.0.0.7:2379",)
    assert "advertising http://10.0.0.7:2379 instead" in settings.warnings[0]
    cluster = load("--initial-cluster=default=http://0.0.0.0:2380")
    assert cluster.advertise_peer_urls == ("http://0.0.0.0:2380",), "all member IDs are derived from it"
    assert cluster.warnings == (
        "other machines cannot connect to http://0.0.0.0:2380: set its address in --initial-cluster",
    )
