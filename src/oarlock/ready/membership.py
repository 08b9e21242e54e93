"""Adds and removes ready members, in the cluster and in its files. An interrupted change can be repeated."""

import logging
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from oarlock.decoders import json_decoder
from oarlock.errors import OutcomeUnknown, UsageError
from oarlock.library.access import Access
from oarlock.library.config_files import ClientFile, MemberFile, read_file
from oarlock.library.membership import id_of, new_member
from oarlock.library.remote.client import RemoteAccess
from oarlock.library.remote.messages import GetStatus
from oarlock.raft import Configuration, Member
from oarlock.raft.types import Change
from oarlock.ready import files
from oarlock.ready.addresses import peer_url_of, serve_url_of
from oarlock.ready.peers import update_peers
from oarlock.ready.tokens import Tokens
from oarlock.runtime.status import Status

_log = logging.getLogger("oarlock.library")

_SECONDS = 30.0
_SHARED_KEYS = (
    "machine",
    "cluster_token",
    "election_timeout",
    "heartbeat_interval",
    "auto_upgrade",
    "auto_replace",
)
"""The settings that a new member takes from an existing member's file."""


async def add_host(
    access: RemoteAccess, config: Path, word: str, days: float
) -> tuple[Path, str, list[Path]]:
    """Add the member ``NAME=HOST[:PORT]``. Return its file, its host, and the other files that changed."""
    directory, name = config.parent, word.partition("=")[0]
    before = await _current(access)
    members = {each.name: each.peer_urls[0] for each in before.members if each.peer_urls}
    others = [url for each, url in members.items() if each != name]
    address = files.parse_hosts([word], map(serve_url_of, others))[name]
    path, url = directory / f"{name}.toml", peer_url_of(address)
    if members.get(name, url) != url or not others:
        raise UsageError(f"{name} is already a member, at {members[name]}: remove it, or choose another name")
    existing = files.member_files(directory)
    if path not in existing:
        shared = {key: getattr(each, key) for each in existing.values() for key in _SHARED_KEYS}
        tokens = await _tokens_in_use(access, directory, existing.values())
        text = files.member_text(directory, name, address, days, tokens, join=others, peer_url=url, **shared)
        files.write_new(path, text)
    elif name not in members:
        await _check_earlier_file(access, path, existing[path], url)
    if name not in members:
        await access.change_membership(Change(add=(new_member(name, url),)), _SECONDS)
    files.change_endpoints(directory, read_file(config, ClientFile).tls, add=str(address))
    return path, address.host, _update_members(config, [*before.members, new_member(name, url)])


async def _check_earlier_file(access: RemoteAccess, path: Path, file: MemberFile, url: str) -> None:
    if file.peer_url != url:
        raise UsageError(f"{path} is the file of an earlier member: delete it, or choose another name")
    ready = (await _status(access)).ready
    if ready is None or not ready.tokens:  # A member without a file reports none.
        return
    if ready.tokens != Tokens(file.client_tokens, file.admin_tokens).checksum():
        raise UsageError(
            f"{path} has other tokens than the running members, so it could let a revoked one in again: "
            "delete it to get a new file"
        )


async def _status(access: RemoteAccess) -> Status:
    return json_decoder(Status).decode(await access.ask(GetStatus, _SECONDS, repeat=True))


async def _tokens_in_use(access: RemoteAccess, directory: Path, members: Iterable[MemberFile]) -> Tokens:
    """Return the tokens that the running members accept. Others could let a revoked token in again."""
    status = await _status(access)
    if status.ready is None or not status.ready.tokens:
        return files.clients_tokens(directory)
    known = (
        files.clients_tokens(directory),
        *(Tokens(each.client_tokens, each.admin_tokens) for each in members),
    )
    for each in known:
        if each.checksum() == status.ready.tokens:
            return each
    raise UsageError(
        f"no file in {directory} has the tokens that {status.name} accepts: copy client_tokens and "
        "admin_tokens from its file into the members' files there"
    )


async def remove_host(access: Access, config: Path | None, name: str) -> list[Path]:
    """Remove a member, also from the files beside `config`. Return the members' files that changed."""
    before = await _current(access)
    member = next(each for each in before.members if each.id == id_of(before, name))
    try:
        await access.change_membership(Change(remove=(member.id,)), _SECONDS)
    except OutcomeUnknown:  # the client may have been connected to that member
        if member.id in (await _current(access)).ids:
            raise
    if member.id in before.voters and 1 < len(before.voters) <= 3:
        left = len(before.voters) - 1
        _log.warning("voters that are left: %d, so the cluster tolerates no failure until you add one", left)
    if config is None:
        return []
    with suppress(OSError):  # the files may be read-only, and clients skip an endpoint that is down
        for url in member.peer_urls:
            files.change_endpoints(config.parent, read_file(config, ClientFile).tls, remove=serve_url_of(url))
    return _update_members(config, [each for each in before.members if each is not member])


def _update_members(config: Path, members: list[Member]) -> list[Path]:
    """Update the peers in the members' files beside `config`. Each member does the same with its own copy."""
    authority, changed = "".join(read_file(config, ClientFile).tls.split()), []
    for path in sorted(config.parent.glob("*.toml")):
        try:
            file = read_file(path, MemberFile)
        except UsageError:
            continue  # This is a file of a client, or of another program.
        try:
            if authority in "".join(file.tls.split()) and update_peers(path, members):
                changed.append(path)
        except (OSError, UsageError) as error:
            _log.warning("cannot update the peers in %s: %s", path, error)
    return changed


async def _current(access: Access) -> Configuration:
    await access.wait_for_leader(_SECONDS)
    return await access.configuration()
