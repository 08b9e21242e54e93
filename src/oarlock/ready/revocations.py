"""Keeps an outdated file from bringing back a token that was revoked, or a member that was removed."""

import asyncio
from collections.abc import Mapping
from itertools import pairwise, product
from pathlib import Path

from oarlock.errors import DECODE_ERRORS, OarlockError, UsageError
from oarlock.host.addresses import advertised_urls, parse_peer_url
from oarlock.library.config_files import ClientFile, Credentials, MemberFile
from oarlock.library.identity import removed_member
from oarlock.library.remote.endpoints import Endpoints
from oarlock.raft import Configuration
from oarlock.ready.files import origin_of, unaccepted_clients
from oarlock.ready.statuses import request_status
from oarlock.tls import Certificates

_WAYS_OUT = (
    "Nothing was renewed. Copy client_tokens and admin_tokens from the hosts into the files here, and delete "
    "the files of removed members. If the tokens here are the newer ones, run "
    "`oarlock replica renew DIRECTORY --force`"
)


async def check_tokens(directory: Path, files: Mapping[Path, MemberFile], timeout: float) -> bool:
    """Raise `UsageError` if copying these files to their hosts could undo the rotation of a token.

    A file is compared with its own member, or with the others if that one does not answer. If none does, as
    when the certificates have expired, the files only have to agree with each other.

    Returns:
        Whether a member has answered.
    """
    questions = list(product(files, sorted({token for file in files.values() for token in _tokens(file)})))
    answers = await asyncio.gather(*(_accepts(files[path], token, timeout) for path, token in questions))
    rejected: dict[Path, set[str]] = {}
    for (path, token), answer in zip(questions, answers, strict=True):
        if answer is not None:
            rejected.setdefault(path, set()).update(() if answer else (token,))
    for path, file in files.items():
        for running in [path] if path in rejected else rejected:
            if rejected[running] & _tokens(file):
                raise UsageError(
                    f"{path} has a token that the running member {files[running].name} rejects, so that file "
                    f"could undo a rotation. {_WAYS_OUT}"
                )
    if not rejected and (difference := _difference(directory, files)):
        raise UsageError(f"{difference}, and no member answers, so a file could undo a rotation. {_WAYS_OUT}")
    return bool(rejected)


def _tokens(file: MemberFile) -> set[str]:
    return {token.strip() for token in (*file.client_tokens, *file.admin_tokens)}


def _difference(directory: Path, files: Mapping[Path, MemberFile]) -> str:
    for one, other in pairwise(files):
        if _tokens(files[one]) != _tokens(files[other]):
            return f"{one} and {other} have different tokens"
    return next((f"{path} lacks the token of {client}" for client, path in unaccepted_clients(directory)), "")


async def _accepts(member: MemberFile, token: str, timeout: float) -> bool | None:
    """Return whether a member lets a client with this token in; None if it does not answer."""
    urls = advertised_urls(parse_peer_url(member.serve, "serve"), origin_of(member).peer_url)
    credentials = Credentials.fixed(member.name, ClientFile(list(urls), token, member.tls))
    try:
        endpoints = Endpoints(urls, Certificates(trusted_ca_file=credentials), credentials)
    except UsageError:  # The member only serves its own host, for example.
        return None
    try:
        await request_status(endpoints, endpoints.given[0], timeout)
    except UsageError:
        return False
    except (OSError, OarlockError, *DECODE_ERRORS):
        return None
    return True  # It may still have refused the request, because only an admin gets the status.


def check_hosts(path: Path, file: MemberFile, saved: Configuration) -> None:
    """Raise `UsageError` unless a restore may take the members of its cluster from a member's file.

    Args:
        saved: The configuration in the backup.
    """
    origin = origin_of(file)
    if not origin.members:
        problem = f"{path} has join, because the hosts have changed since `init`"
    elif (gone := removed_member(origin.members, saved)) is not None:
        problem = (
            f"{path} names {gone.name} at {gone.peer_urls[0]}, which is no member in the backup: if it was "
            "removed, the restore would let it in again"
        )
    else:
        return
    members = sorted((each for each in saved.members if each.name and each.peer_urls), key=lambda m: m.name)
    hosts = ",".join(f"{each.name}={each.peer_urls[0]}" for each in members)
    raise UsageError(
        f"{problem}. Give every restore the same current hosts. To use the backup's hosts, run "
        f"`oarlock replica restore FILE --config {path} --initial-cluster {hosts}`"
    )
