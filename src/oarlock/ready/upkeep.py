"""`Upkeep`: watches a ready member's file and limits in the background, and reports on them."""

import asyncio
import logging
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from oarlock.errors import UsageError
from oarlock.library.serving.frontend import Frontend
from oarlock.monitoring.findings import Severity
from oarlock.monitoring.health import catch_up
from oarlock.monitoring.ready_findings import member_findings, usage_findings
from oarlock.raft import Member
from oarlock.ready.files import origin_of
from oarlock.ready.own_file import OwnFile
from oarlock.ready.peers import is_stranded, peer_changes, update_peers
from oarlock.ready.tokens import Tokens
from oarlock.ready.usage import UsageMeter
from oarlock.runtime.runtime import Runtime
from oarlock.runtime.status import ReadyStatus, Status

_log = logging.getLogger("oarlock.library")

_POLL_SECONDS = 1.0
_REPEAT_SECONDS = 3600.0
"""A finding is logged at most this often, even if it comes and goes."""


class Upkeep:
    """Keeps a member's file current, logs its findings, and adds to its status. It outlasts restarts.

    Attributes:
        origin: The arguments of `Replica` that have changed with the peers, even if the file is read-only.
    """

    def __init__(self, own: OwnFile | None) -> None:
        self.origin: dict[str, Any] = {}
        self._own = own
        self._outdated = ""
        self._meter: UsageMeter | None = None
        self._tasks: list[asyncio.Task[None]] = []
        self._logged: dict[tuple[str, Severity], float] = {}

    def start(self, frontend: Frontend) -> None:
        self._meter = UsageMeter(frontend)
        jobs = [self._meter.run(), self._log_findings(frontend.runtime)]
        if self._own is not None:
            jobs.append(self._follow_peers(frontend.runtime))
        self._tasks = [asyncio.create_task(job) for job in jobs]

    def stop(self) -> None:
        for task in self._tasks:
            task.cancel()
        self._meter, self._tasks = None, []

    def describe(self, status: Status) -> Status:
        ready = ReadyStatus(usage=None if self._meter is None else self._meter.latest)
        if (own := self._own) is not None:
            file = own.current()
            ready = replace(
                ready,
                tokens=Tokens(file.client_tokens, file.admin_tokens).checksum(),
                rejected_file=own.rejected,
                certificate_problem=own.certificate_problem(),
                outdated_file=self._outdated,
                needs_restart=own.needs_restart(),
            )
            status = replace(status, certificate_days=own.certificate_days())
        return replace(status, ready=ready)

    async def _log_findings(self, runtime: Runtime) -> None:
        clock = asyncio.get_running_loop().time
        while True:
            status = runtime.status()
            findings = list(member_findings(status, status.name or "this member"))
            if status.caught_up and status.ready is not None and status.ready.usage is not None:
                findings += usage_findings(status.ready.usage)
            self._logged = {key: at for key, at in self._logged.items() if clock() < at + _REPEAT_SECONDS}
            for subject, finding in findings:
                if (subject, finding.severity) not in self._logged:
                    self._logged[subject, finding.severity] = clock()
                    level = logging.ERROR if finding.severity is Severity.CRITICAL else logging.WARNING
                    _log.log(level, "%s: %s", finding.text, finding.advice)
            await asyncio.sleep(_POLL_SECONDS)

    async def _follow_peers(self, runtime: Runtime) -> None:
        while True:
            # A member that replays its log, or has no quorum, may know less than the file's author.
            await catch_up(runtime, _POLL_SECONDS)
            await self.update_peers(runtime.committed_configuration.members)
            await asyncio.sleep(_POLL_SECONDS)

    async def update_peers(self, members: Sequence[Member]) -> None:
        """Write the current members into the file, or remember why that is impossible."""
        if (own := self._own) is None:
            return
        file = own.current()
        self.origin |= peer_changes(replace(own.first, **self.origin), members)
        # An operator who lists all members in a new initial_cluster is about to move them.
        lists_all = {each.name for each in origin_of(file).members} == {each.name for each in members}
        is_edited = lists_all and file.initial_cluster != own.first.initial_cluster
        if own.rejected or is_edited or not peer_changes(file, members):
            self._outdated = ""
            return
        try:
            if await asyncio.to_thread(_update_if_writable, own.path, members):
                _log.info("updated the peers in %s", own.path)
            self._outdated = ""
        except (OSError, UsageError) as error:
            why = error.strerror if isinstance(error, OSError) else None
            self._outdated = (why or str(error)) if is_stranded(file, members) else ""


def _update_if_writable(path: Path, members: Sequence[Member]) -> bool:
    """Respect the file's own permissions, although replacing it only needs those of its directory."""
    if not (path.stat().st_mode & 0o222 and os.access(path, os.W_OK)):  # Root passes `access`.
        raise UsageError("it is read-only")
    return update_peers(path, members)
