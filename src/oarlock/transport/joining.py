"""Let a new server find out its identity, given only the address of one member.

The operator first adds the server to the membership, with the URLs at which the members will reach it
(`oarlock member add`). The server then asks any member for the cluster's ID, its own ID and the list of
members.

Only learners get their identity, and every new member starts as a learner. A voter that asks has lost its
data. It must not return with its old ID, because it could vote twice in one term. So each server also chooses
a new ID, with which it then returns: see `oarlock.node.replacement`.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Awaitable, Callable, Sequence

from oarlock.errors import UsageError, WireError
from oarlock.raft.types import Configuration, Member, NodeId
from oarlock.transport.addresses import Address, parse_peer_url
from oarlock.transport.dialing import explained
from oarlock.wire.framing import FRAME_HEADER_BYTES, PROTOCOL_VERSION, PROTOCOL_VERSION_OLDEST, FrameReader
from oarlock.wire.handshake import (
    HANDSHAKE_BYTES_MAX,
    INVITATION_BYTES_MAX,
    REASON_CHARACTERS_MAX,
    HelloRejected,
    History,
    Join,
    JoinResponse,
    RejectionCode,
    decode_handshake,
    encode_handshake,
)

TIMEOUT_SECONDS = 5.0
STARTING = HelloRejected(
    "this member is starting and does not know the cluster yet: ask another one", RejectionCode.LATER
)
_PIECE_BYTES = 1 << 16


Ask = Callable[[Address, Join], Awaitable[JoinResponse | HelloRejected]]
"""Asks the member at an address, and returns its answer. Raises `OSError` or `WireError`."""


class RetryLater(ConnectionError):
    """A member cannot answer this server yet, for example because it is replacing the lost predecessor."""


class AddressTaken(UsageError):
    """The member with this server's peer URL is running, unless it has ended a moment ago."""


async def ask_to_join(
    addresses: Sequence[str],
    peer_urls: Sequence[str],
    name: str,
    ssl_client: ssl.SSLContext | None = None,
    timeout: float = TIMEOUT_SECONDS,
    successor: NodeId = 0,
    lost: bool = False,
    ask: Ask | None = None,
    history: History | None = None,
) -> JoinResponse:
    """Ask members for an invitation, one after the other, until one gives it.

    Args:
        addresses: peer URLs of members.
        peer_urls: where the members will reach this server, as the operator told them.
        name: the name of this server. It is used only if there are no `peer_urls`.
        ssl_client: for https addresses.
        timeout: seconds for each address.
        successor: the ID under which this server returns if the member with its URLs has lost its data.
        lost: whether this server knows that it has lost its data.
        ask: asks one member. By default, this function connects to it.
        history: the only history that this server may return to; None for any.

    Raises:
        AskLater: a member cannot answer yet, or is replacing this server's lost predecessor.
        AddressTaken: the member with these peer URLs is running.
        UsageError: a member refused, or an argument is invalid. If the server is lost, all members refused.
            The message has the answer of each address.
        ConnectionError: no member could be asked; try again later. The message has the reason for each
            address.
    """
    urls = tuple(_normal(url) for url in peer_urls)
    join = Join(PROTOCOL_VERSION_OLDEST, PROTOCOL_VERSION, urls, name, successor, lost, history)
    if len(encode_handshake(join)) - FRAME_HEADER_BYTES > HANDSHAKE_BYTES_MAX:
        raise UsageError("the name and the peer URLs together are too long")
    if not addresses:
        raise UsageError("no member's address to ask: give at least one peer URL of the cluster")
    refusals, codes = 0, set()
    answers = []
    for address in [parse_peer_url(url) for url in addresses]:
        if address.tls and ssl_client is None:
            raise UsageError(f"peer URL {address}: https needs peer certificates, and none are configured")
        try:
            async with asyncio.timeout(timeout):
                answer = await (ask_member(address, join, ssl_client) if ask is None else ask(address, join))
        except TimeoutError as error:
            answers.append(f"{address}: {str(error) or f'no answer within {timeout:g} s'}")
        except (OSError, WireError) as error:
            answers.append(f"{address}: {explained(error, address)}")
        else:
            if isinstance(answer, JoinResponse):
                if answer.member_id == successor or not lost:
                    return answer
                # An older release would let a learner return with its old ID.
                answer = HelloRejected(
                    f"it cannot replace member {answer.member_id:x}: upgrade it, or ask another"
                )
            refusals += 1
            codes.add(answer.code)
            answers.append(f"{address}: {answer.reason[:REASON_CHARACTERS_MAX]}")
    line = f"cannot join the cluster: {'; '.join(answers)}"
    if not codes.isdisjoint((RejectionCode.LATER, RejectionCode.BUSY)):
        raise RetryLater(line)
    if RejectionCode.RUNNING in codes:
        raise AddressTaken(line)
    # Members of older releases refuse every member that is lost: another one may be able to replace it.
    final = refusals == len(addresses) if lost else refusals > 0
    raise UsageError(line) if final else ConnectionError(line)


def invitation_for(configuration: Configuration, cluster_id: int, join: Join) -> JoinResponse | HelloRejected:
    """Answer a server that wants to join, from this member's committed configuration."""
    member = member_for(configuration, join)
    if isinstance(member, HelloRejected):
        return member
    if configuration.is_voter(member.id):
        return HelloRejected(
            f"member {member.id:x} is a voter already; a voter that lost its data cannot come back: "
            "remove it with `oarlock member remove`, then add it again"
        )
    return JoinResponse(cluster_id, member.id, configuration.members)


def member_for(configuration: Configuration, join: Join) -> Member | HelloRejected:
    """Return the member that a server wants to be, or a refusal if there is none.

    The server is identified by any of its peer URLs. Its name is used only if it gives no URL, because names
    need not be unique.
    """
    try:
        urls = {_normal(url) for url in join.peer_urls}
    except UsageError as error:
        return HelloRejected(str(error)[:REASON_CHARACTERS_MAX])
    if not urls and not join.name:
        return HelloRejected("it gives neither a peer URL nor a name")
    if urls:
        identity = f"the peer URL {min(urls)}"
        found = [member for member in configuration.members if not urls.isdisjoint(_urls_of(member))]
    else:
        identity = f"the name {join.name!r}"
        found = [member for member in configuration.members if member.name == join.name]
    if not found:
        return HelloRejected(
            f"no member with {identity[:200]}: add it first with `oarlock member add` or `Replica.add_member`"
        )
    if len(found) > 1:
        ids = ", ".join(f"{member.id:x}" for member in found)
        return HelloRejected(f"several members with {identity[:200]}: {ids}")
    return found[0]


async def ask_member(
    address: Address, join: Join, ssl_client: ssl.SSLContext | None
) -> JoinResponse | HelloRejected:
    """Ask the member at an address, and return its answer. Raises `OSError` or `WireError`."""
    stream, writer = await asyncio.open_connection(
        address.host, address.port, **address.tls_options(ssl_client)
    )
    try:
        writer.write(encode_handshake(join))
        reader = FrameReader(INVITATION_BYTES_MAX)
        while data := await stream.read(_PIECE_BYTES):
            for frame in reader.feed(data):
                answer = decode_handshake(frame.payload)
                if isinstance(answer, JoinResponse | HelloRejected):
                    return answer
                raise WireError(f"it answered with a {type(answer).__name__}")
        raise ConnectionError("it closed the connection without an answer")
    finally:
        writer.transport.abort()


def _urls_of(member: Member) -> set[str]:
    return {_normal(url) for url in member.peer_urls}


def _normal(url: str) -> str:
    """Return the same spelling for all equivalent URLs."""
    return str(parse_peer_url(url))
