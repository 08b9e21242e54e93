"""Members find each other in DNS, and only when they need it."""

import asyncio
from pathlib import Path

import pytest

from oarlock.errors import UsageError
from oarlock.node.suspect_data import remembered_peers
from oarlock.server.discovery import with_members
from oarlock.server.settings import load_settings
from tests.name_server import name_server, with_records
from tests.polling import comes_true
from tests.server.place import Place, client_of

DOMAIN = "cluster.test"


def test_discovery_excludes_other_ways_to_name_the_members() -> None:
    for flag, value in (("--initial-cluster", "a=http://a:1"), ("--join", "http://a:1")):
        with pytest.raises(UsageError, match=f"--discovery-srv and {flag} are mutually exclusive"):
            load_settings(["--name=a", "--discovery-srv", DOMAIN, flag, value], {})


def test_certificates_have_to_be_for_the_domain_unless_the_authority_is_known() -> None:
    def name_of(*flags: str) -> str:
        return load_settings(["--discovery-srv", DOMAIN, *flags], {}).peer_tls.server_name

    assert (name_of(), name_of("--peer-trusted-ca-file=ca.pem")) == (DOMAIN, "")


@pytest.mark.slow
async def test_members_found_and_join_a_cluster_with_discovery_and_restart_without(place: Place) -> None:
    flags = ("--discovery-srv", DOMAIN, "--discovery-srv-name", "x")
    founders = [place.settings(name, *flags) for name in "ab"]
    joiner = place.settings("c", *flags, "--initial-cluster-state", "existing")
    everybody = [*founders, joiner]
    # The records name localhost, the members 127.0.0.1: the addresses are compared.
    ports = [each.listen_peer[0].port for each in everybody]
    records = [f"0 {port} {port} localhost." for port in ports]
    with name_server(with_records({f"_etcd-server-x._tcp.{DOMAIN}": records[:2]})):
        server, _ = await asyncio.gather(*map(place.start, founders))
    async with client_of(server) as client:
        await client.member_add([f"http://localhost:{ports[2]}"])
        with name_server(with_records({f"_etcd-server-x._tcp.{DOMAIN}": records})):
            await place.start(joiner)

        async def all_known() -> None:
            members = (await client.members()).members
            expected = {(name, f"http://localhost:{port}") for name, port in zip("abc", ports, strict=True)}
            assert {(member.name, *member.peer_urls) for member in members} == expected
            assert all(remembered_peers(each.data_dir) for each in everybody)

        await comes_true(all_known)
    await place.stop()
    queries: list[object] = []
    with name_server(lambda query: queries.append(query) or b""):
        await asyncio.gather(*map(place.start, everybody))
    assert not queries


async def test_a_member_with_tls_follows_no_records_for_members_without(tmp_path: Path) -> None:
    own = "https://localhost:2380"
    flags = (f"--data-dir={tmp_path}", f"--initial-advertise-peer-urls={own}", "--discovery-srv", DOMAIN)
    records = {"etcd-server-ssl": ["0 0 2380 localhost."], "etcd-server": ["0 0 2380 forged.test."]}
    with name_server(with_records({f"_{name}._tcp.{DOMAIN}": each for name, each in records.items()})):
        settings = await with_members(load_settings(flags, {}))
    assert settings.initial_cluster == (("localhost:2380", (own,)),)


async def test_a_member_that_dns_does_not_name_says_what_to_do(place: Place) -> None:
    settings = place.settings("a", "--discovery-srv", DOMAIN)
    port = settings.listen_peer[0].port
    for records, why in {
        (): "there are no SRV records for etcd-server, the service of members with URLs ",
        (f"0 0 {port + 1} localhost.",): "set --initial-advertise-peer-urls",
        (f"0 0 {port} localhost.", f"0 0 {port} 127.1."): "^--discovery-srv cluster.test: 2 of the members",
    }.items():
        with (
            name_server(with_records({f"_etcd-server._tcp.{DOMAIN}": records})),
            pytest.raises(UsageError, match=why),
        ):
            await place.start(settings)
