"""Clients reach a member through Unix sockets, with and without TLS."""

import asyncio
import os
import subprocess
from pathlib import Path

import pytest

from oarlock.cli.tools.doctor import gather
from oarlock.client import Client
from oarlock.errors import UsageError
from oarlock.server.settings import load_settings
from oarlock.tls import Certificates, client_context
from oarlock.tls.authority import Authority
from tests.polling import PATIENCE
from tests.server.place import Place


def test_a_socket_is_only_advertised_if_there_is_no_other_address() -> None:
    def advertised(*flags: str) -> tuple[str, ...]:
        return load_settings(flags, {}).advertise_client_urls

    assert advertised("--listen-client-urls=unix:///a,http://b:1") == ("http://b:1",)
    assert advertised("--listen-client-urls=unix:///a") == ("unix:///a",)
    assert advertised("--advertise-client-urls=unix://localhost:1") == ("unix://localhost:1",)
    with pytest.raises(UsageError, match="--listen-peer-urls: cannot parse URL 'unix:///a'"):
        advertised("--listen-peer-urls=unix:///a")
    with pytest.raises(UsageError, match="unixs:///a needs --cert-file"):
        advertised("--listen-client-urls=unixs:///a")


async def test_a_member_serves_on_sockets_and_removes_them_at_the_end(place: Place, tmp_path: Path) -> None:
    certificates = Authority(tmp_path).issue("member", ("secure.sock",))
    plain, secure = f"unix://{tmp_path}/plain.sock", f"unixs://{tmp_path}/secure.sock"
    flags = ("--cert-file", certificates.cert_file, "--key-file", certificates.key_file)
    settings = place.settings("a", "--listen-client-urls", f"{plain},{secure}", *flags)
    trusting = client_context(Certificates(trusted_ca_file=certificates.trusted_ca_file), ("h2",))
    for _ in range(2):
        server = await place.start(settings)
        async with Client([plain], timeout=PATIENCE) as client:
            await client.put("a", "1")
        async with Client([secure], timeout=PATIENCE, ssl=trusting) as client:
            assert (await client.get("a")).kvs[0].value == b"1"
        statuses = await gather((plain, secure), PATIENCE, client_context(Certificates(verify=False)))
        assert [status if isinstance(status, str) else status.name for status in statuses.values()] == [
            "a",
            "a",
        ]
        with pytest.raises(
            UsageError, match=f"cannot listen on {tmp_path}/plain.sock: Address already in use"
        ):
            await place.start(place.settings("b", "--listen-client-urls", plain))
        await place.stop(server)
        assert not {"plain.sock", "secure.sock"} & set(os.listdir(tmp_path))


@pytest.mark.promise
async def test_etcdctl_uses_the_same_addresses(place: Place, tmp_path: Path, etcdctl_binary: str) -> None:
    certificates = Authority(tmp_path).issue("member", ("secure.sock",))
    plain, secure = f"unix://{tmp_path}/plain.sock", f"unixs://{tmp_path}/secure.sock"
    flags = ("--cert-file", certificates.cert_file, "--key-file", certificates.key_file)
    await place.start(place.settings("a", "--listen-client-urls", f"{plain},{secure}", *flags))
    for endpoint, *options in ((plain,), (secure, "--cacert", certificates.trusted_ca_file)):
        command = (etcdctl_binary, "--endpoints", endpoint, *options, f"--command-timeout={PATIENCE:g}s")
        process = await asyncio.create_subprocess_exec(*command, "put", "a", "1", stdout=subprocess.PIPE)
        assert (await process.communicate())[0] == b"OK\n"
