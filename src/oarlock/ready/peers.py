"""Keeps the peers in a member's file current, so that the file is all that a wiped member needs."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from oarlock.host.text_files import read_text
from oarlock.library.config_files import MemberFile, parse_file
from oarlock.raft import Member
from oarlock.ready.files import change_keys, origin_of


def peer_changes(file: MemberFile, members: Sequence[Member]) -> dict[str, Any]:
    """Return the keys that have to change in the file of one of these members; None deletes a key.

    `join` always lists the other members. `initial_cluster` stays, because a restore takes its members from
    there, until `join` has to replace it:

    - It names a member that was removed, which a restore would bring back.
    - It names no other member. With an empty disk, the member would wait for hosts that are gone, or, as the
      only initial member, bootstrap a second cluster.
    """
    origin, others = origin_of(file), _others(file, members)
    if not others:
        return {}
    if file.join is not None:
        return {} if set(file.join) == set(others) else {"join": others}
    initial_ids = {each.id for each in origin.members if each.name != file.name}
    is_moving = any(each.id in initial_ids and each.peer_urls for each in members)
    names, urls = {each.name for each in members}, {origin.peer_url, *others}
    names_removed = any(each.name not in names and urls.isdisjoint(each.peer_urls) for each in origin.members)
    if not names_removed and (is_moving or not is_stranded(file, members)):
        return {}
    return {"initial_cluster": None, "join": others, "peer_url": origin.peer_url}


def is_stranded(file: MemberFile, members: Sequence[Member]) -> bool:
    """Return whether a member has peers, and its file names none of them."""
    origin, others = origin_of(file), _others(file, members)
    named = {*origin.join, *(url for each in origin.members for url in each.peer_urls)}
    return bool(others) and named.isdisjoint(others)


def _others(file: MemberFile, members: Sequence[Member]) -> list[str]:
    """Return the peer URLs of the other members; none if the cluster has nobody at the file's address."""
    own, urls = origin_of(file).peer_url, {url for each in members for url in each.peer_urls}
    return sorted(urls - {own}) if own in urls else []


def update_peers(path: Path, members: Sequence[Member]) -> bool:
    """Apply `peer_changes` to a file, and return whether there were any. Raises `OSError`, `UsageError`."""
    text = read_text(path)
    if changes := peer_changes(parse_file(text, path, MemberFile), members):
        change_keys(path, text, changes)
    return bool(changes)
