"""A new server asks a member for its identity."""

import asyncio
import errno
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from oarlock.errors import UsageError
from oarlock.raft.types import Configuration, Member
from oarlock.transport import TcpTransport
from oarlock.transport.joining import RetryLater, ask_to_join, member_for
from oarlock.wire.framing import FrameKind, encode_frame
from oarlock.wire.handshake import Hello, HelloAccepted, HelloRejected, Join, JoinResponse, encode_handshake
from tests.transport.test_tcp import closing, member_of, started

NEW = "http://127.0.0.1:23999"
ONE = Member(1, "a", ("http://127.0.0.1:2380",))
MEMBERS = (
    ONE,
    Member(2, "b", ("http://Host-B:2380", "http://10.0.0.2:2380")),
    Member(5, "", ("http://127.0.0.1:23999/",)),
    Member(6, "twin", ("http://host-6:2380",)),
    Member(7, "twin", ("http://host-7:2380",)),
)
CONFIGURATION = Configuration((1,), learners=(2, 5, 6, 7), members=MEMBERS)


def join(*urls: str, name: str = "") -> Join:
    return Join(1, 1, urls, name)


@pytest.mark.parametrize(
    ("question", "member_id"),
    [
        (join(NEW), 5),
        (join("http://127.0.0.1:23999/"), 5),
        (join("http://host-b:2380"), 2),
        (join("http://elsewhere:1", "http://10.0.0.2:2380"), 2),
        (join(NEW, name="twin"), 5),
        (join(name="b"), 2),
    ],
)
def test_server_is_identified_by_any_of_its_urls_or_without_urls_by_its_name(
    question: Join, member_id: int
) -> None:
    assert member_for(CONFIGURATION, question).id == member_id


@pytest.mark.parametrize(
    ("question", "reason"),
    [
        (join("http://10.9.9.9:2380"), "no member with the peer URL http://10.9.9.9:2380: add it first"),
        (join("http://10.9.9.9:2380", name="b"), "no member with the peer URL"),
        (join(name="nobody"), "no member with the name 'nobody'"),
        (join(name="twin"), "several members with the name 'twin': 6, 7"),
        (join("http://host-6:2380", "http://host-7:2380"), "several members"),
        (join("http://" + "x" * 50 + "/path"), "there is no port"),
        (join("not a url"), "not a url"),
        (join(), "neither a peer URL nor a name"),
        (join(name="x" * 3000), "no member with the name"),
    ],
)
def test_server_that_cannot_be_invited_is_told_why(question: Join, reason: str) -> None:
    answer = member_for(CONFIGURATION, question)
    assert isinstance(answer, HelloRejected)
    assert reason in answer.reason
    assert len(answer.reason) <= 500


@asynccontextmanager
async def cluster(configuration: Configuration = CONFIGURATION) -> AsyncIterator[TcpTransport]:
    """Start member 1 of cluster 77, which answers joins."""

    def answer(question: Join) -> JoinResponse | HelloRejected:
        found = member_for(configuration, question)
        return (
            found if isinstance(found, HelloRejected) else JoinResponse(77, found.id, configuration.members)
        )

    transport = await started(77, 1)
    async with closing(transport):
        transport.answer_joins(answer)
        yield transport


def url_of(transport: TcpTransport) -> str:
    return member_of(transport).peer_urls[0]


@pytest.fixture
def gone(refusing_port: int) -> str:
    return f"http://127.0.0.1:{refusing_port}"


async def test_server_learns_its_identity_from_one_address() -> None:
    async with cluster() as one:
        assert await ask_to_join([url_of(one)], [NEW], "") == JoinResponse(77, 5, MEMBERS)


async def test_invitation_to_a_large_cluster_fits() -> None:
    many = tuple(Member(n, f"member-{n}", (f"http://host-{n}:2380",)) for n in range(2, 1000))
    members = (ONE, *many)
    configuration = Configuration((1,), learners=tuple(range(2, 1000)), members=members)
    async with cluster(configuration) as one:
        assert await ask_to_join([url_of(one)], ["http://host-500:2380"], "") == JoinResponse(
            77, 500, members
        )


async def test_next_address_is_asked_if_one_does_not_answer_or_refuses(gone: str) -> None:
    async with cluster() as one, cluster(Configuration((1,), members=(ONE,))) as behind:
        addresses = [gone, url_of(behind), url_of(one)]
        assert (await ask_to_join(addresses, [NEW], "")).member_id == 5


async def test_refusal_has_the_answer_of_every_address(gone: str) -> None:
    async with cluster() as one:
        here = url_of(one)
        with pytest.raises(UsageError) as caught:
            await ask_to_join([gone, here], ["http://10.9.9.9:2380"], "d")
    text = str(caught.value)
    assert "\n" not in text
    assert f"{gone}: [Errno {errno.ECONNREFUSED}]" in text
    assert f"{here}: no member with the peer URL http://10.9.9.9:2380: add it first" in text


async def test_a_refusal_is_not_final_for_a_lost_member_while_others_may_replace_it(gone: str) -> None:
    async with cluster() as one:
        unknown = ["http://10.9.9.9:2380"]
        with pytest.raises(ConnectionError, match="no member with the peer URL"):
            await ask_to_join([url_of(one), gone], unknown, "", lost=True)
        with pytest.raises(UsageError, match="no member with the peer URL"):
            await ask_to_join([url_of(one)], unknown, "", lost=True)


async def test_unreachable_members_are_a_connection_error_and_no_usage_error(gone: str) -> None:
    with pytest.raises(ConnectionError, match=gone):
        await ask_to_join([gone], [NEW], "")


async def test_member_that_is_not_ready_to_invite_reports_that() -> None:
    one = await started(77, 1)
    async with closing(one):
        with pytest.raises(RetryLater, match="is starting"):
            await ask_to_join([url_of(one)], [NEW], "")


@pytest.mark.parametrize(
    ("addresses", "peer_urls", "name", "reason"),
    [
        ([], [NEW], "", "no member's address"),
        (["nonsense"], [NEW], "", "nonsense"),
        (["https://127.0.0.1:1"], [NEW], "", "certificates"),
        (["http://127.0.0.1:1"], ["nonsense"], "", "nonsense"),
        (["http://127.0.0.1:1"], [NEW], "x" * 5000, "too long"),
    ],
)
async def test_invalid_arguments_are_usage_errors(
    addresses: list[str], peer_urls: list[str], name: str, reason: str
) -> None:
    with pytest.raises(UsageError, match=reason):
        await ask_to_join(addresses, peer_urls, name)


@pytest.mark.parametrize(
    "answer",
    [
        b"",
        b"HTTP/1.1 400 Bad Request\r\n\r\n" + bytes(50),
        encode_handshake(HelloAccepted(1)),
        encode_handshake(Hello(1, 1, 1, 1, 2)),
        encode_handshake(JoinResponse(77, 9, MEMBERS)),
        encode_frame(FrameKind.HANDSHAKE, 0, b"\x91" * 1000),
        (2 << 20).to_bytes(4, "little") + bytes(16),
    ],
    ids=["nothing", "http", "welcome", "hello", "without-us", "nesting", "oversized"],
)
async def test_error_names_a_listener_that_is_not_a_member(answer: bytes) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(1000)
        writer.write(answer)
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    with pytest.raises(ConnectionError, match=url):
        await ask_to_join([url], [NEW], "", timeout=5)
    server.close()
    await server.wait_closed()


async def test_silent_listener_times_out() -> None:
    held: list[asyncio.StreamWriter] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        held.append(writer)

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    with pytest.raises(ConnectionError, match=r"no answer within 0\.05 s"):
        await ask_to_join([url], [NEW], "", timeout=0.05)
    server.close()
    for writer in held:
        writer.transport.abort()
    await server.wait_closed()


async def test_join_of_another_version_is_refused() -> None:
    async with cluster() as one:
        reader, writer = await asyncio.open_connection(*one.listening[0])
        writer.write(encode_handshake(Join(7, 9, (NEW,), "")))
        assert b"versions 7 to 9" in await reader.read()
        writer.close()
        await writer.wait_closed()
