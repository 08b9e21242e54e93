"""The findings about a ready member's limits, queues, certificate and file.

`oarlock replica status` prints them, and the member logs them. Each has a subject, which stays the same while
the numbers in its text change.
"""

from collections.abc import Iterator

from oarlock.monitoring.findings import Finding, critical, info, warning
from oarlock.runtime.status import ReadyStatus, Status, UsageStatus

NEARLY_FULL = 0.8
"""A limit or a budget is reported from this share on. The alerts in `deploy/` use the same figures."""
BACKLOG_SECONDS = 900
"""A queue is reported once an item has waited this long."""
CERTIFICATE_DAYS = 60
"""A certificate is reported this long before it expires."""
_ELECTION_SECONDS_MAX = 30
"""A longer election timeout was probably meant as milliseconds."""
_RENEW = "run `oarlock replica renew DIRECTORY`, and copy the member's file to its host"

Findings = Iterator[tuple[str, Finding]]


def usage_findings(usage: UsageStatus) -> Findings:
    """Yield the subjects and findings that concern the state, and so the whole cluster."""
    limits = (
        ("limit", usage.bytes_max, "their limit is", "raise the limit with `oarlock replica limit BYTES`"),
        ("disks", usage.disk_bytes_max, "the members' disks have room for", "free disk space"),
    )
    for subject, limit, words, remedy in limits:
        if limit is not None and usage.bytes >= NEARLY_FULL * limit:
            text = f"the structures have {usage.bytes:,} bytes, and {words} {limit:,}"
            advice = f"remove items, or {remedy}. `oarlock replica list` shows the sizes"
            if usage.bytes >= limit:
                yield subject, critical(f"{text}, so writes that add data are refused", advice)
            else:
                yield subject, warning(text, advice)
    if usage.structures >= NEARLY_FULL * usage.structures_max:
        text = f"there are {usage.structures:,} structures, and the limit is {usage.structures_max:,}"
        yield "structures", warning(text, "delete some, or use keys in one structure")
    for each in usage.budgets:
        if each.bytes >= NEARLY_FULL * each.budget:
            text = f"{each.name!r} has {each.bytes:,} bytes, and its budget is {each.budget:,}"
            advice = (
                "remove items, or raise the budget with `oarlock replica limit NAME BYTES`: writes that "
                "would exceed it are refused"
            )
            yield f"budget of {each.name}", warning(text, advice)
    yield from _queues(usage)


def _queues(usage: UsageStatus) -> Findings:
    """These are only for information: the cluster works, and a backlog may be intended."""
    for queue in usage.queues:
        if queue.oldest >= BACKLOG_SECONDS:
            text = (
                f"the queue {queue.name!r} has a backlog of {queue.waiting:,}, with {queue.in_progress:,} in "
                f"progress: the oldest item has waited for {queue.oldest / 60:,.0f} minutes"
            )
            advice = "`oarlock replica jobs NAME` says why. Check that its workers run, or start more"
            yield f"backlog of {queue.name}", info(text, advice)
        if queue.dead_letters:
            plural = "s" if queue.dead_letters > 1 else ""
            text = f"the queue {queue.name!r} has {queue.dead_letters:,} dead letter{plural}"
            advice = "read the errors with `oarlock replica jobs NAME --dead`, then retry or delete the jobs"
            yield f"dead letters of {queue.name}", info(text, advice)


def member_findings(status: Status, name: str) -> Findings:
    """Yield the subjects and findings that concern one member, which the texts call `name`."""
    ready, days = status.ready or ReadyStatus(), status.certificate_days
    if days is not None and days <= 0:
        yield "expiry", critical(f"the certificate of {name} has expired", _RENEW, status.id)
    elif ready.certificate_problem:
        text = f"the certificate of {name} does not work: {ready.certificate_problem}"
        yield "certificate", critical(text, f"check the clocks, or {_RENEW}", status.id)
    elif days is not None and days < CERTIFICATE_DAYS:
        yield "expiry", warning(f"the certificate of {name} expires in {days:.1f} days", _RENEW, status.id)
    if ready.rejected_file:
        text = f"{name} has rejected its new file, and keeps the previous one: {ready.rejected_file}"
        advice = (
            "correct the file before the member restarts, because a start has no previous one to keep. Until "
            "then, the previous tokens stay valid"
        )
        yield f"file: {ready.rejected_file}", warning(text, advice, status.id)
    if ready.needs_restart:
        text = f"{name} still runs with the previous {', '.join(ready.needs_restart)} of its file"
        yield text, info(text, "restart the member", status.id)
    if ready.outdated_file:
        text = (
            f"the file of {name} names no other current member, and cannot be updated: {ready.outdated_file}"
        )
        advice = (
            "give it the file that `oarlock replica add` or `oarlock replica remove` has rewritten. Until "
            "then, it cannot rejoin after the loss of its disk, or would start a second cluster"
        )
        yield "peers", warning(text, advice, status.id)
    if (seconds := status.election_timeout) > _ELECTION_SECONDS_MAX:
        text = f"{name} has an election_timeout of {seconds:g} seconds, so a failover takes as long"
        advice = f"for {seconds:g} ms, write election_timeout = {seconds / 1000:g}"
        yield "election_timeout", warning(text, advice, status.id)
