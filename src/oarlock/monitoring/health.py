"""Checks whether a member can serve requests, and returns the result as an HTTP body and status code."""

import asyncio
from typing import NamedTuple, Protocol

from oarlock.errors import RequestError
from oarlock.runtime.startup import connected
from oarlock.runtime.status import MachineStatus, Status


class Health(NamedTuple):
    """The result of a member's health check, as an HTTP response body and status code.

    The object is truthy if the member can serve requests.
    """

    page: dict[str, str]
    """The body of ``/health``: ``health`` is "true" or "false", and ``reason`` explains a failure.

    While there are any `refuses`, the key of that name lists them.
    """
    status: int
    """200 or 503."""

    @property
    def reason(self) -> str:
        """Why the member cannot serve requests; "" if it can."""
        return self.page["reason"]

    @property
    def refuses(self) -> tuple[str, ...]:
        """The methods that the member has to refuse while it stands by. They do not make it unhealthy."""
        return tuple(filter(None, self.page.get("refuses", "").split(", ")))

    def __bool__(self) -> bool:
        return self.status == 200


def health_because(problem: str) -> Health:
    """Return an unhealthy result with `problem` as its reason, or a healthy one if `problem` is empty."""
    return Health({"health": "false" if problem else "true", "reason": problem}, 503 if problem else 200)


def stopped(status: Status) -> str:
    """Return why a member has stopped while its process keeps running, or "" if the member is running."""
    return f"this member has stopped: {status.failed}" if status.failed else ""


def disk_problem(status: Status) -> str:
    """Return a sentence about a member's disk if it hangs, or ""."""
    seconds = status.disk.hangs_for
    return f"this member's disk hangs: no write has finished for {seconds:.1f} s" if seconds else ""


def problem_of(status: Status) -> str:
    """Return why a member cannot serve linearizable requests, apart from its disk, or ""."""
    if status.failed:
        return stopped(status)
    if status.removed:
        return "this member was removed from the cluster"
    if status.machine is not None and status.machine.halted:
        return f"this member applies nothing: {status.machine.halted}"
    if status.machine is not None and status.machine.long_command:
        return long_command_problem(status.machine)
    if status.waiting:
        return status.waiting
    if not status.leader and status.conflicts:
        return f"this member knows no leader, and {status.conflicts[0].text}"
    if not status.leader:
        return f"this member knows no leader{_awaited_voters(status)}"
    if status.difference is not None and status.difference.wrong:
        return f"this member's data differs from the majority's: {status.difference.text}"
    build = None if status.machine is None else status.machine.build
    if not (status.caught_up or (build is not None and (build.stands_by or build.was_ready))):
        return "this member has not caught up since its start"
    # The etcd server keeps etcd's meaning of readiness.
    return "" if status.machine is None else _deployment_problem(status)


def long_command_problem(machine: MachineStatus) -> str:
    return (
        f"the command {machine.long_command} has run for {machine.long_command_seconds:.0f} s, and other "
        "commands have to wait for it"
    )


def _awaited_voters(status: Status) -> str:
    """Return a clause that names the voters to which a `Replica` is not connected, and its own address."""
    configuration = status.configuration
    absent = {*configuration.voters, *configuration.outgoing} - {status.id} - connected(status)
    if status.machine is None or not absent:
        return ""
    voters = ", ".join(
        f"{each.name or each.id} at {next(iter(each.peer_urls), 'no address')}"
        for each in configuration.members
        if each.id in absent
    )
    own = f"; this member is at {status.peer_url}" if status.peer_url else ""
    return f", and waits for these voters: {voters}{own}"


def _deployment_problem(status: Status) -> str:
    if status.disk.blocked:
        return "this member's disk is full"
    return status.unready


class _Replica(Protocol):
    async def barrier(self, timeout: float | None = None) -> None: ...


async def catch_up(replica: _Replica, retry: float) -> None:
    """Wait until a member has caught up with the cluster, which sets `Status.caught_up`.

    The caller cancels this when the member closes. `Stopped` does not end it, as a halted member may resume.

    Args:
        retry: Seconds between two attempts.
    """
    while True:
        try:
            return await replica.barrier()
        except RequestError:
            await asyncio.sleep(retry)
