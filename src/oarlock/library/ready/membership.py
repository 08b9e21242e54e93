"""Adds and removes ready members, in the cluster and in its files. An interrupted change can be repeated."""

from __future__ import annotations

import logging
from contextlib import suppress
from pathlib import Path

from oarlock.errors import OutcomeUnknown, UsageError
from oarlock.library.access import Access
from oarlock.library.config_files import ClientFile, MemberFile, read_file
from oarlock.library.members import id_of, new_member
from oarlock.library.ready import files
from oarlock.library.ready.peers import update_peers
from oarlock.raft import Configuration, Member
from oarlock.raft.types import Change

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


async def add_host(access: Access, config: Path, word: str, days: float) -> tuple[Path, str, list[Path]]:
    """Add the member ``NAME=HOST[:PORT]``. Return its file, its host, and the other files that changed."""
    directory, name = config.parent, word.partition("=")[0]
    before = await _current(access)
    members = {each.name: each.peer_urls[0] for each in before.members if each.peer_urls}
    others = [url for each, url in members.items() if each != name]
    address = files.parse_hosts([word], map(files.serve_url_of, others))[name]
    path, url = directory / f"{name}.toml", files.peer_url_of(address)
    if members.get(name, url) != url or not others:
        raise UsageError(f"{name} is already a member, at {members[name]}: remove it, or choose another name")
    existing = files.member_files(directory)
    if path not in existing:
        shared = {key: getattr(each, key) for each in existing.values() for key in _SHARED_KEYS}
        text = files.member_text(directory, name, address, days, join=others, peer_url=url, **shared)
        files.write_new(path, text)
    elif existing[path].peer_url != url and name not in members:
        raise UsageError(f"{path} is the file of an earlier member: delete it, or choose another name")
    if name not in members:
        await access.change_membership(Change(add=(new_member(name, url),)), _SECONDS)
    files.change_endpoints(directory, read_file(config, ClientFile).tls, add=str(address))
    return path, address.host, _update_members(config, [*before.members, new_member(name, url)])


async def remove_host(access: Access, config: Path | None, name: str) -> list[Path]:
    """Remove a member, also from the files beside `config`. Return the members' files that changed."""
    before = await _current(access)
    member = next(each for each in before.members if each.id == id_of(before, name))
    try:
        await access.change_membership(Change(remove=(member.id,)), _SECONDS)
    except OutcomeUnknown:  # the client may have been connected to that member
        if member.id in (await _current(access)).ids:
            raise
    if config is None:
        return []
    with suppress(OSError):  # the files may be read-only, and clients skip an endpoint that is down
        for url in member.peer_urls:
            files.change_endpoints(
                config.parent, read_file(config, ClientFile).tls, remove=files.serve_url_of(url)
            )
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
