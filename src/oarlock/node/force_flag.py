"""Applies `--force-new-cluster` when a member starts: see `oarlock.node.force_new_cluster`."""

import asyncio
import logging
from contextlib import suppress
from functools import partial
from pathlib import Path

from oarlock.errors import StorageError, UsageError, WireError
from oarlock.host.addresses import parse_peer_url
from oarlock.node import rules
from oarlock.node.background_files import to_completion
from oarlock.node.force_new_cluster import FORCED, RecoveredMember, begin_new_cluster, examine, locked
from oarlock.node.ports import Environment
from oarlock.raft import Member
from oarlock.storage import DataDir
from oarlock.transport.handshake import HandshakePolicy
from oarlock.transport.joining import ask_member
from oarlock.wire.framing import PROTOCOL_VERSION, PROTOCOL_VERSION_OLDEST
from oarlock.wire.handshake import Hello, HelloAccepted, HelloRejected, Join, RejectionCode

_log = logging.getLogger("oarlock.node")

PROBE_SECONDS = 3.0
"""How long to probe for peers, which may be starting at the same time."""
_PAUSE_SECONDS = 0.1


async def apply_force_flag(path: Path, environment: Environment) -> None:
    """Force a new cluster if `rules.obeys_force_flag` allows it. Otherwise, the member starts as usual."""
    files, in_thread = environment.files, environment.host().in_thread
    if not DataDir.in_use_before(path, files):
        return
    obeys = partial(rules.obeys_force_flag, disarmed=FORCED in files.list_dir(path))
    if not obeys(others_answer=False):
        _log.warning(
            "--force-new-cluster has no effect, because it was also set at the previous start, or the data "
            "was restored. To force a new cluster anyway, stop this member and use `oarlock member "
            "recover`, which loses the writes that only the others have; otherwise, remove the flag"
        )
        return
    try:
        with locked(files, path) as directory:
            recovered = await to_completion(in_thread(examine, files, path))
            if not (recovered.others or recovered.given_up):
                return
            answering = await _probe(recovered, environment)
            if not obeys(others_answer=bool(answering)):
                raise UsageError(f"{answering} is still reachable")
            cluster_id = await to_completion(
                in_thread(begin_new_cluster, files, directory, environment.random, environment.date())
            )
    except (StorageError, UsageError) as error:
        _log.error("--force-new-cluster has no effect: %s", error)
        return
    if recovered.given_up:
        _log.warning(
            "this member's data was marked as unusable, and may be incomplete: %s", recovered.given_up
        )
    _log.warning(
        "--force-new-cluster: this member now forms the new single-member cluster %x, with data up to "
        "term %d, index %d. Later writes are lost. Add the other members again with `oarlock member add`",
        *(cluster_id, recovered.term, recovered.index),
    )


async def _probe(recovered: RecoveredMember, environment: Environment) -> str:
    """Return a description of a peer that responds within `PROBE_SECONDS`, or "" if no peer responds.

    This member also listens while it probes, so that members that start simultaneously with
    `--force-new-cluster` detect each other.
    """
    ask = environment.ask or partial(ask_member, ssl_client=environment.ssl_client)
    request = Join(PROTOCOL_VERSION_OLDEST, PROTOCOL_VERSION, (), "")
    found = ""

    async def probe_url(member: Member, url: str) -> None:
        nonlocal found
        while not found:
            with suppress(OSError, WireError):
                await ask(parse_peer_url(url), request)
                found = f"{member.label} at {url}"
            await asyncio.sleep(_PAUSE_SECONDS)

    transport = await environment.make_transport(recovered.cluster_id, recovered.member.id, lambda *_: None)
    transport.handshaker.set_guard(_RejectAllPeers())
    try:
        await transport.start()
        with suppress(TimeoutError):
            async with asyncio.timeout(PROBE_SECONDS), asyncio.TaskGroup() as probes:
                for member in recovered.others:
                    for url in member.peer_urls:
                        probes.create_task(probe_url(member, url))
    finally:
        await transport.close()
    return found


class _RejectAllPeers(HandshakePolicy):
    """Rejects all peers, because this member has not opened its data."""

    def answer(self, hello: Hello, usual: HelloAccepted | HelloRejected) -> HelloAccepted | HelloRejected:
        return HelloRejected("this member is starting", RejectionCode.BUSY)
