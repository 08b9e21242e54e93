"""The join protocol: a new server obtains its identity, given only the address of one member.

The operator first adds the server to the membership, along with its peer URLs (`oarlock member add`). The
server then requests the cluster ID, its own ID and the member list from any member. A server may also ask
that member to add it: see `oarlock.node.self_adding`.

A join request only returns an existing member ID if that member is a learner, as every new member is at
first. If a voter sends a join request, it must have lost its data. That voter must not rejoin with its old
ID, because it could then vote twice in one term. Each join request therefore also proposes a new ID, in case
the server has lost its data: see `oarlock.node.replacement`.
"""

import asyncio
import ssl
from collections.abc import Awaitable, Callable, Coroutine, Sequence

from msgspec.structs import replace

from oarlock.errors import UsageError, WireError
from oarlock.host.addresses import Address, parse_peer_url
from oarlock.host.advice import wording
from oarlock.host.connecting import connect_to_first
from oarlock.host.lookups import look_up
from oarlock.raft.types import Configuration, Member, NodeId
from oarlock.tls.secret import SecretMismatch
from oarlock.transport.dialing import explained
from oarlock.wire.framing import FRAME_HEADER_BYTES, PROTOCOL_VERSION, PROTOCOL_VERSION_OLDEST, FrameReader
from oarlock.wire.handshake import (
    HANDSHAKE_BYTES_MAX,
    JOIN_RESPONSE_BYTES_MAX,
    REASON_CHARACTERS_MAX,
    Handshake,
    HelloRejected,
    History,
    Join,
    JoinResponse,
    RejectionCode,
    decode_handshake,
    encode_handshake,
)

TIMEOUT_SECONDS = 5.0
_HEAD_START_SECONDS = 1.0
"""How long one address is asked alone. A host that drops packets must not hide the ones after it."""
STARTING = HelloRejected(
    "this member is starting and does not know the cluster yet: ask another one", RejectionCode.LATER
)
_PIECE_BYTES = 1 << 16


Ask = Callable[[Address, Join], Awaitable[JoinResponse | HelloRejected]]
"""Sends a join request to an address, and returns the reply. Raises `OSError` or `WireError`."""
_Outcome = JoinResponse | HelloRejected | Exception


class RetryLater(ConnectionError):
    """A member cannot admit this server yet, for example because a replacement is in progress."""


class IdRemoved(RetryLater):
    """The cluster has removed the ID that this server proposes, so it has to propose another."""


class SecretsDiffer(ConnectionError):
    """Some addresses were unreachable, and at another one runs a member that has a different secret."""


class AddressTaken(UsageError):
    """The member with this server's peer URL is running, or exited only a moment ago."""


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
    newcomer: NodeId = 0,
    token: str = "",
    by_name: bool = False,
    former: NodeId = 0,
) -> JoinResponse:
    """Send a join request to each address in turn, until a member accepts it.

    Args:
        addresses: peer URLs of members.
        peer_urls: this server's peer URLs, as registered by the operator.
        name: the name of this server. The name is used only if `peer_urls` is empty.
        ssl_client: for https addresses.
        timeout: seconds for each address.
        successor: the new ID to use if the member with these URLs has lost its data.
        lost: whether this server knows that it has lost its data.
        ask: sends the request to one member. The default connects over TCP.
        history: identifies the cluster that this server must rejoin; None accepts any cluster.
        newcomer: the ID under which this server asks to be added, if it is no member and has lost nothing.
        token, by_name, former: see `Join`.

    Raises:
        RetryLater: a member is not ready, or is still replacing this server's previous ID.
        IdRemoved: the proposed ID can never be added.
        AddressTaken: the member with these peer URLs is running.
        UsageError: an argument is invalid, or a member rejected the request. If `lost` is set, this error is
            raised only after all members have rejected the request. The error message includes each member's
            reply.
        ConnectionError: no member was reachable; retry later. The error message gives the reason for each
            address.
    """
    urls = tuple(_canonical_url(url) for url in peer_urls)
    join = Join(PROTOCOL_VERSION_OLDEST, PROTOCOL_VERSION, urls, name, successor, lost, history, newcomer)
    join = replace(join, token=token, by_name=by_name, former=former)
    if len(encode_handshake(join)) - FRAME_HEADER_BYTES > HANDSHAKE_BYTES_MAX:
        raise UsageError("the name and the peer URLs together are too long")
    if not addresses:
        raise UsageError("no member's address to ask: give at least one peer URL of the cluster")
    members = [parse_peer_url(url) for url in addresses]
    if ssl_client is None and (secure := [address for address in members if address.tls]):
        raise UsageError(f"peer URL {secure[0]}: https needs peer certificates, and none are configured")

    async def ask_one(address: Address) -> _Outcome:
        try:
            async with asyncio.timeout(timeout):
                return await (ask_member(address, join, ssl_client) if ask is None else ask(address, join))
        except TimeoutError as error:
            return TimeoutError(str(error) or f"no answer within {timeout:g} s")
        except (OSError, WireError) as error:
            return error

    codes: list[int] = []
    answers = []
    mismatches = 0
    for address, answer in await _ask_in_turn(members, ask_one):
        if isinstance(answer, JoinResponse):
            return answer
        if isinstance(answer, Exception):
            mismatches += isinstance(answer, SecretMismatch)
            answers.append(f"{address}: {explained(answer, address)}")
            continue
        answers.append(f"{address}: {answer.reason[:REASON_CHARACTERS_MAX]}")
        if answer.presence is None:  # Otherwise, it is in no cluster, and so speaks for none.
            codes.append(answer.code)
    line = f"cannot join the cluster: {'; '.join(answers)}"
    if RejectionCode.REMOVED in codes:
        raise IdRemoved(line)
    if RejectionCode.LATER in codes or RejectionCode.BUSY in codes:
        raise RetryLater(line)
    if RejectionCode.RUNNING in codes:
        raise AddressTaken(line)
    # An unreachable member may be the only one that can replace a lost one. Whoever lacks the secret is no
    # member, and so does not speak for the other addresses.
    all_refuse = len(codes) + mismatches == len(addresses)
    final = all_refuse or (bool(codes) and not lost)
    if final:
        raise UsageError(line)
    raise SecretsDiffer(line) if mismatches else ConnectionError(line)


async def _ask_in_turn(
    addresses: list[Address], ask: Callable[[Address], Coroutine[None, None, _Outcome]]
) -> list[tuple[Address, _Outcome]]:
    """Return the outcomes at all addresses, or those that are known when one settles the request."""
    tasks: list[asyncio.Task[_Outcome]] = []
    try:
        while not any(task.done() and _is_final(task.result()) for task in tasks):
            if len(tasks) < len(addresses):
                tasks.append(asyncio.create_task(ask(addresses[len(tasks)])))
            if not (pending := [task for task in tasks if not task.done()]):
                break
            await asyncio.wait(pending, timeout=_HEAD_START_SECONDS, return_when=asyncio.FIRST_COMPLETED)
        return [
            (address, task.result()) for address, task in zip(addresses, tasks, strict=False) if task.done()
        ]
    finally:
        for task in tasks:
            task.cancel()


def _is_final(outcome: _Outcome) -> bool:
    if isinstance(outcome, HelloRejected):
        return (
            outcome.code == RejectionCode.TOKEN
        )  # The next member may not know the token, and admit anyone.
    return isinstance(outcome, JoinResponse)


def member_for(configuration: Configuration, join: Join) -> Member | HelloRejected:
    """Return the member that a join request refers to, or a rejection if there is none.

    The server is identified by any of its peer URLs. The server's name is used only if the request has no
    URL, because names need not be unique.
    """
    try:
        urls = {_canonical_url(url) for url in join.peer_urls}
    except UsageError as error:
        return HelloRejected(str(error)[:REASON_CHARACTERS_MAX])
    if not urls and not join.name:
        return HelloRejected("the request has neither a peer URL nor a name")
    if urls:
        identity = f"the peer URL {min(urls)}"
        found = [each for each in configuration.members if urls & set(map(_canonical_url, each.peer_urls))]
    else:
        identity = f"the name {join.name!r}"
        found = [member for member in configuration.members if member.name == join.name]
    if not found:
        reason = f"no member with {identity[:200]}: add it first with {wording().add_member}"
        return HelloRejected(reason, RejectionCode.NO_MEMBER)
    if len(found) > 1:
        ids = ", ".join(f"{member.id:x}" for member in found)
        return HelloRejected(f"several members with {identity[:200]}: {ids}")
    return found[0]


async def ask_member(
    address: Address, join: Join, ssl_client: ssl.SSLContext | None
) -> JoinResponse | HelloRejected:
    """Send a join request to an address, and return the reply. Raises `OSError` or `WireError`."""
    answer = await exchange_handshake(address, join, ssl_client)
    if not isinstance(answer, JoinResponse | HelloRejected):
        raise WireError(f"it answered with a {type(answer).__name__}")
    return answer


async def exchange_handshake(
    address: Address, request: Handshake, ssl_client: ssl.SSLContext | None
) -> Handshake:
    """Send one handshake message, return the reply, and disconnect. Raises `OSError` or `WireError`."""
    raw = await connect_to_first(await look_up(address.host, address.port))
    stream, writer = await asyncio.open_connection(sock=raw, **address.tls_options(ssl_client))
    try:
        writer.write(encode_handshake(request))
        reader = FrameReader(JOIN_RESPONSE_BYTES_MAX)
        while data := await stream.read(_PIECE_BYTES):
            for frame in reader.feed(data):
                return decode_handshake(frame.payload)
        raise ConnectionError("it closed the connection without an answer")
    finally:
        writer.transport.abort()


def _canonical_url(url: str) -> str:
    """Return the canonical form of a peer URL."""
    return str(parse_peer_url(url))
