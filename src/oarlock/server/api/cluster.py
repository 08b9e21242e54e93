"""The Cluster service: lists and changes the membership.

A client can send a membership change to any member, but the change is validated by the leader. Unlike in
etcd, a new voter first joins as a learner, and the leader promotes it automatically once it has caught up
(Raft dissertation, 4.2.1). A new member thus does not count towards the quorum until it has the data.

The method `/oarlock.Cluster/Change` does not exist in etcd. `/oarlock.Cluster/Change` can make several
membership changes atomically (by joint consensus), demote a voter to a learner, and set leadership
priorities. See `ChangeRequest` for its parameters.
"""

import asyncio
import re
import time
from collections.abc import Callable, Sequence
from typing import Any
from urllib.parse import urlsplit

import msgspec
from google.protobuf.message import Message
from msgspec.structs import replace

from oarlock.errors import DECODE_ERRORS, ChangeReason, ChangeRefused
from oarlock.raft.membership import PRIORITY_MAX
from oarlock.raft.types import Change, Configuration, Member
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Call, RpcError, Server, StatusCode
from oarlock.server.api.errors import BAD_MEMBER_URLS, MEMBER_NOT_FOUND, TOO_MANY_LEARNERS
from oarlock.server.api.handlers import awaited, parsed
from oarlock.server.api.ids import member_id
from oarlock.server.api.service_base import Service, ServiceContext

_POLL_SECONDS = 0.02


class ChangeRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of `/oarlock.Cluster/Change`, as JSON. The response is etcd's `MemberListResponse`.

    Members are identified by hexadecimal IDs. The request is applied atomically.
    """

    promote: tuple[str, ...] = ()
    """Learners that become voters."""
    demote: tuple[str, ...] = ()
    """Voters that become learners."""
    remove: tuple[str, ...] = ()
    priorities: dict[str, int] = {}
    """Maps member IDs to their new priorities, from 0 to a million."""


_decode_change = msgspec.json.Decoder(ChangeRequest).decode


class ClusterService(Service):
    """Serves `etcdserverpb.Cluster` for one member: the membership API."""

    def __init__(self, parts: ServiceContext) -> None:
        super().__init__(parts)
        self._addresses_expected_until = 0.0
        """The time at which `MemberList` stops waiting for members to publish their client URLs.

        The value is 0 before the first wait.
        """

    def register(self, server: Server) -> None:
        server.add_unary("/etcdserverpb.Cluster/MemberList", awaited(self.member_list))
        server.add_unary("/etcdserverpb.Cluster/MemberAdd", awaited(self.member_add))
        server.add_unary("/etcdserverpb.Cluster/MemberRemove", awaited(self.member_remove))
        server.add_unary("/etcdserverpb.Cluster/MemberUpdate", awaited(self.member_update))
        server.add_unary("/etcdserverpb.Cluster/MemberPromote", awaited(self.member_promote))
        server.add_unary("/oarlock.Cluster/Change", awaited(self.change))

    # ---- Listing the members

    async def member_list(self, call: Call, message: bytes) -> Message:
        if parsed(rpc_pb2.MemberListRequest, message).linearizable:
            await self._replica.barrier(self._limits.timeout)
        while self._addresses_are_missing():  # noqa: ASYNC110  # nothing tells when they are complete
            await asyncio.sleep(_POLL_SECONDS)
        return self._respond(rpc_pb2.MemberListResponse, self._replica.configuration)

    def _addresses_are_missing(self) -> bool:
        """Whether to wait briefly for the initial members to publish their client URLs.

        Without this wait, a client that lists the members right after bootstrap would never learn some of the
        endpoints. A member that is down publishes nothing, so the wait is short and happens only once.
        """
        replica = self._replica
        if not replica.leader_id or all(
            member.client_urls or not member.name for member in replica.configuration.members
        ):
            return False
        now = time.monotonic()
        self._addresses_expected_until = self._addresses_expected_until or now + self._limits.leaderless
        return now < self._addresses_expected_until

    def _respond(self, kind: Callable[..., Message], configuration: Configuration, **fields: Any) -> Message:
        """Build a response with the member list. As in etcd, its header has no revision."""
        return kind(header=self._headers.message(0), members=_members(configuration), **fields)

    # ---- Changes

    async def member_add(self, call: Call, message: bytes) -> Message:
        request = parsed(rpc_pb2.MemberAddRequest, message)
        urls = _checked(request.peerURLs)
        before = self._replica.configuration
        if len(before.learners) >= self._limits.learners_max:
            raise RpcError(*TOO_MANY_LEARNERS)
        member = Member(_new_id(urls, before), "", urls)
        after = await self._make(Change(add=(member,), learners=request.isLearner))
        # As in etcd, `member` echoes the request, while `members` shows the current state.
        added = rpc_pb2.Member(ID=member.id, peerURLs=member.peer_urls, isLearner=request.isLearner)
        return self._respond(rpc_pb2.MemberAddResponse, after, member=added)

    async def member_remove(self, call: Call, message: bytes) -> Message:
        request = parsed(rpc_pb2.MemberRemoveRequest, message)
        return self._respond(rpc_pb2.MemberRemoveResponse, await self._make(Change(remove=(request.ID,))))

    async def member_promote(self, call: Call, message: bytes) -> Message:
        request = parsed(rpc_pb2.MemberPromoteRequest, message)
        return self._respond(rpc_pb2.MemberPromoteResponse, await self._make(Change(promote=(request.ID,))))

    async def member_update(self, call: Call, message: bytes) -> Message:
        request = parsed(rpc_pb2.MemberUpdateRequest, message)
        urls = _checked(request.peerURLs)
        after = await self._update(Change(), {request.ID: {"peer_urls": urls}})
        return self._respond(rpc_pb2.MemberUpdateResponse, after)

    async def change(self, call: Call, message: bytes) -> Message:
        """Apply several membership changes atomically: see `ChangeRequest`."""
        try:
            request = _decode_change(message)
            change = Change(
                promote=_ids(request.promote), demote=_ids(request.demote), remove=_ids(request.remove)
            )
            priorities = {_id(text): value for text, value in request.priorities.items()}
        except DECODE_ERRORS as error:
            raise RpcError(StatusCode.INVALID_ARGUMENT, f"not a change of the membership: {error}") from None
        for priority in priorities.values():
            if not 0 <= priority <= PRIORITY_MAX:
                text = f"priority {priority} is not in 0 … {PRIORITY_MAX}"
                raise RpcError(StatusCode.INVALID_ARGUMENT, text)
        updates: dict[int, dict[str, object]] = {key: {"priority": n} for key, n in priorities.items()}
        after = await (self._update(change, updates) if updates else self._make(change))
        return self._respond(rpc_pb2.MemberListResponse, after)

    async def _update(self, change: Change, updates: dict[int, dict[str, object]]) -> Configuration:
        """Apply a membership change that sets the fields in `updates`, and preserves all other fields."""
        deadline = asyncio.get_running_loop().time() + self._limits.timeout
        while True:
            await self._replica.barrier(self._limits.timeout)
            index, configuration = self._replica.configuration_index, self._replica.configuration
            updated = []
            for node_id, fields in updates.items():
                member = configuration.member(node_id)
                if member is None:
                    raise RpcError(*MEMBER_NOT_FOUND)
                updated.append(replace(member, **fields))
            try:
                return await self._make(replace(change, update=tuple(updated), expected_index=index))
            except ChangeRefused as refused:
                # Lost a race with another update, such as a member publishing its URLs: retry.
                late = asyncio.get_running_loop().time() > deadline
                if refused.reason is not ChangeReason.OUTDATED or late:
                    raise

    async def _make(self, change: Change) -> Configuration:
        return await self._replica.change_membership(change, self._limits.timeout)


def _members(configuration: Configuration) -> list[rpc_pb2.Member]:
    return [
        rpc_pb2.Member(
            ID=member.id,
            name=member.name,
            peerURLs=member.peer_urls,
            clientURLs=member.client_urls,
            isLearner=member.id in configuration.learners,
        )
        for member in sorted(configuration.members, key=lambda member: member.id)
    ]


def _checked(urls: Sequence[str]) -> tuple[str, ...]:
    """Validate a request's peer URLs, so that an unusable one never enters the log."""
    if not urls:
        raise RpcError(*BAD_MEMBER_URLS)
    for url in urls:
        try:
            parts = urlsplit(url)
            host, port = parts.hostname, parts.port
            (host or "").encode("idna")  # fails for an invalid host name
        except ValueError:
            raise RpcError(*BAD_MEMBER_URLS) from None
        plain = parts.scheme in ("http", "https") and url.isprintable()
        if not (plain and host and port) or url != f"{parts.scheme}://{parts.netloc}" or "@" in url:
            raise RpcError(*BAD_MEMBER_URLS)
    return tuple(sorted(set(urls)))


def _new_id(urls: tuple[str, ...], configuration: Configuration) -> int:
    """A new member ID, derived from the peer URLs and the time as in etcd."""
    added_at = int(time.time())
    taken = {*configuration.ids, *configuration.removed}
    while (node_id := member_id(urls, "", added_at)) in taken or not node_id:
        added_at += 1
    return node_id


def _ids(texts: tuple[str, ...]) -> tuple[int, ...]:
    return tuple(sorted({_id(text) for text in texts}))


def _id(text: str) -> int:
    if not re.fullmatch("[0-9a-fA-F]{1,16}", text):
        raise ValueError(f"{text[:40]!r} is not a member ID in hexadecimal")
    return int(text, 16)
