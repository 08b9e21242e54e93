"""Members over TLS: the same contract, and clear errors on both sides for peers that are refused."""

from pathlib import Path

import msgspec
import pytest

from oarlock.host.concurrency.runner import fastest_runner
from oarlock.raft.types import Member
from oarlock.testing.transport_suite import GROUP, Inbox, TransportSuite, probe
from oarlock.tls import Certificates, client_context, server_context
from oarlock.tls.authority import Authority
from oarlock.transport import TcpTransport
from tests.polling import until
from tests.transport.test_tcp import SUITE, closing, member_of, started, status_with


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("ca"))


@pytest.mark.slow
@pytest.mark.parametrize("name", SUITE)
def test_contract_holds_over_tls(name: str, authority: Authority) -> None:
    """This runs on uvloop, like servers."""
    made: list[TcpTransport] = []
    certificates = authority.issue("member")
    server, client = server_context(certificates), client_context(certificates)

    class Contract(TransportSuite):
        async def make(self, cluster_id: int, node_id: int) -> TcpTransport:
            made.append(await started(cluster_id, node_id, ssl_server=server, ssl_client=client))
            return made[-1]

        def member(self, transport: TcpTransport, node_id: int) -> Member:
            return member_of(transport, "https")

    async def main() -> None:
        try:
            await getattr(Contract(), name)()
        finally:
            for transport in made:
                await transport.close()

    with fastest_runner() as runner:
        runner.run(main())


def _stranger(authority: Authority, directory: Path) -> Certificates:
    """Create certificates that trust ours, but are signed by another authority."""
    return msgspec.structs.replace(Authority(directory).issue("member"), trusted_ca_file=str(authority.file))


@pytest.mark.parametrize(
    ("who", "hears", "listener_logs"),
    [
        ("nobody", "the peer rejected the handshake: certificate required", "it has no certificate"),
        (
            "stranger",
            "the peer rejected the handshake: unknown ca",
            "its certificate is not accepted: unable to get local issuer",
        ),
        (
            "expired",
            "the peer rejected the handshake: certificate expired",
            "not accepted: certificate has expired",
        ),
        ("other", "the common name 'other', but only 'member' is allowed", "only 'member' is allowed"),
        (
            "doubter",
            "its certificate is not accepted: ",
            "if this repeats, it does not trust our certificate",
        ),
        ("plain", "it does not speak TLS, which is required", "it does not speak TLS, which is required"),
    ],
)
async def test_peer_that_is_not_trusted_is_refused_and_both_sides_log_why(
    authority: Authority,
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
    who: str,
    hears: str,
    listener_logs: str,
) -> None:
    trust = str(authority.file)
    certificates = {
        "nobody": Certificates(trusted_ca_file=trust),
        "stranger": _stranger(authority, tmp_path),
        "expired": authority.issue("late", days=-1),
        "other": authority.issue("other"),
        "doubter": msgspec.structs.replace(
            authority.issue("member"), trusted_ca_file=str(Authority(tmp_path).file)
        ),
        "plain": Certificates(),
    }[who]
    member = authority.issue("member")
    listener = await started(
        1, 1, ssl_server=server_context(msgspec.structs.replace(member, allowed_cn="member"))
    )
    dialer = await started(1, 2, ssl_client=client_context(certificates))
    async with closing(listener, dialer):
        received = Inbox()
        listener.register(GROUP, received)
        dialer.set_members(GROUP, [member_of(listener, "http" if who == "plain" else "https")])
        await until(lambda: hears in dialer.peer_status()[1].last_error)
        await until(lambda: listener_logs in caplog.text)
        assert not dialer.peer_status()[1].connected
        dialer.send(GROUP, [probe(2, 1, 1)])
        assert received.messages == []
    warnings = [record for record in caplog.records if record.name == "oarlock.tls.acceptor"]
    assert len(warnings) == 1, "the peer keeps retrying, but is logged only once"


async def test_tls_on_a_plain_port_is_refused_and_logged(
    authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    listener = await started(1, 1)
    dialer = await started(1, 2, ssl_client=client_context(authority.issue("member")))
    async with closing(listener, dialer):
        dialer.set_members(GROUP, [member_of(listener, "https")])
        await until(lambda: "it does not speak TLS" in dialer.peer_status()[1].last_error)
        assert "it speaks TLS, but this port does not" in caplog.text


async def test_a_member_may_listen_both_with_and_without_tls(authority: Authority) -> None:
    """This is needed while a cluster migrates to TLS."""
    certificates = authority.issue("member")
    listener = await started(1, 1, listen_plain=[("127.0.0.1", 0)], ssl_server=server_context(certificates))
    old, new = await started(1, 2), await started(1, 3, ssl_client=client_context(certificates))
    async with closing(listener, old, new):
        (_, secure), (_, plain) = listener.listening
        old.set_members(GROUP, [Member(1, "one", (f"http://127.0.0.1:{plain}",))])
        new.set_members(GROUP, [Member(1, "one", (f"https://127.0.0.1:{secure}",))])
        await status_with(old, 1, connected=True)
        await status_with(new, 1, connected=True)
