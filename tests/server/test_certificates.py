"""Members with certificates: self-signed ones, and addresses with and without TLS on the same member."""

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest

from oarlock.client import Client
from oarlock.errors import UsageError
from oarlock.server.processes import HOST, PortReservation
from oarlock.server.settings import Settings
from oarlock.tls import Certificates, client_context
from oarlock.tls.authority import Authority
from tests.polling import PATIENCE
from tests.server.place import Place, client_of, until_voter


@pytest.fixture
def ports() -> Iterator[PortReservation]:
    reservation = PortReservation()
    yield reservation
    reservation.close()


@pytest.mark.slow
async def test_self_signed_certificates_are_created_once_and_kept(
    place: Place, ports: PortReservation
) -> None:
    def settings(name: str, *flags: str) -> Settings:
        peer = ("--listen-peer-urls", f"https://{HOST}:{ports.take()}", "--peer-auto-tls")
        both = f"https://{HOST}:{ports.take()},http://{HOST}:{ports.take()}"
        return place.settings(name, *peer, "--listen-client-urls", both, "--auto-tls", *flags)

    anybody = client_context(Certificates(verify=False), ["h2"])
    first = await place.start(mine := settings("a"))
    secure, plain = mine.advertise_client_urls
    async with Client(secure, ssl=anybody, timeout=PATIENCE) as client:
        await client.get("k")  # waits for the election, because a read is retried
        await client.put("k", "v")
        joiner = settings("b", "--join", mine.advertise_peer_urls[0])
        await client.member_add(joiner.advertise_peer_urls)
        await place.start(joiner)
        await until_voter(client, "b")
    async with Client(plain, timeout=PATIENCE) as client:
        assert (await client.get("k")).kvs[0].value == b"v"
    made = mine.data_dir / "certificates" / "client" / "cert.pem"
    before = made.read_bytes()
    await place.stop(first)
    await place.start(mine)
    assert made.read_bytes() == before


async def test_an_unusable_certificate_prevents_the_start(place: Place, tmp_path: Path) -> None:
    (tmp_path / "empty").touch()
    flags = ("--listen-client-urls", f"https://{HOST}:1", "--key-file", str(tmp_path / "empty"))
    with pytest.raises(UsageError, match="/no/such: No such file"):
        await place.start(place.settings("a", *flags, "--cert-file", "/no/such"))
    with pytest.raises(UsageError, match="empty does not hold a certificate in PEM format"):
        await place.start(place.settings("a", *flags, "--cert-file", str(tmp_path / "empty")))


@pytest.mark.slow
async def test_a_member_can_open_connections_with_another_certificate(
    place: Place, ports: PortReservation, tmp_path: Path
) -> None:
    authority = Authority(tmp_path / "ca")
    accepting, opening = authority.issue("accepting"), authority.issue("opening")
    tls = (
        *("--peer-cert-file", accepting.cert_file, "--peer-key-file", accepting.key_file),
        *("--peer-client-cert-file", opening.cert_file, "--peer-client-key-file", opening.key_file),
        *("--peer-trusted-ca-file", accepting.trusted_ca_file, "--peer-cert-allowed-cn", "opening"),
    )
    urls = {name: f"https://{HOST}:{ports.take()}" for name in "ab"}
    cluster = ("--initial-cluster", ",".join(f"{name}={url}" for name, url in urls.items()))
    settings = [place.settings(name, "--listen-peer-urls", url, *cluster, *tls) for name, url in urls.items()]
    server, _ = await asyncio.gather(*map(place.start, settings))
    async with client_of(server) as client:
        await client.put("needs", "both")
