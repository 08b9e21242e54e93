"""What the page shows of the structures, locks and jobs. Each list is cut off, and comes with its length."""

import math
import time
from collections import Counter
from heapq import nlargest, nsmallest
from typing import Any

import msgspec

from oarlock.library.named.state.job_messages import Page
from oarlock.library.named.state.job_queue import JobState
from oarlock.library.named.state.structures import Structures
from oarlock.library.named.state.summaries import Summary
from oarlock.ready.dashboard.history import Sample
from oarlock.ready.dashboard.links import Link, Unreachable
from oarlock.ready.dashboard.reader import Explained, Reader, Reading
from oarlock.ready.inspection import job_rows
from oarlock.ready.wording import json_text, shortened

QUEUES_MAX, SIZES_MAX, HOLDERS_MAX = 30, 12, 30
"""Limits on the rows of the tables. The page's filter finds the others."""
JOBS_MAX = 500
DEAD_MAX = 5000
"""Limit on the dead letters that one action retries or deletes, each with a command of its own."""
_PAGES_MAX = 20
"""Limit on the requests for one list of jobs, most of whose pages may be empty."""
_ITEM_CHARACTERS_MAX = 2000
_ERRORS_MAX = 5
_SPARK_SAMPLES = 60


def structures_view(reader: Reader, wanted: str, opened: str) -> dict[str, Any]:
    """Return the tables for the names that contain `wanted`, and the plots of the queue `opened`.

    A name that equals `wanted` is first, because no filter could single it out.
    """
    if (reading := reader.latest) is None:
        return {"problem": reader.problem, "age": None}
    wanted = wanted.strip().casefold()

    def is_exact(name: str) -> bool:
        return name.strip().casefold() == wanted

    matching = [each for name, each in reading.structures.items() if wanted in name.casefold()]
    matching.sort(key=lambda each: not is_exact(each.summary.name))
    summaries = (each.summary for each in matching)
    fullest = nlargest(SIZES_MAX, summaries, lambda each: (is_exact(each.name), _fullness(each)))
    queues = [each for each in matching if each.summary.kind == "queue"]
    holders = [each for each in reading.holders if wanted in f"{each.name}\0{each.owner}".casefold()]
    busiest = nsmallest(
        HOLDERS_MAX, holders, lambda each: (not is_exact(each.name), -each.waiters, each.name)
    )
    totals = reading.totals
    return {
        "problem": reader.problem,
        "age": time.time() - reading.time,
        "source": reading.source,
        "current": reading.is_current,
        "totals": totals and {"count": totals.count, "bytes": totals.bytes, "limit": totals.limit},
        "queues": _table(len(queues), [_queue(reader, each, _SPARK_SAMPLES) for each in queues[:QUEUES_MAX]]),
        "sizes": _table(len(matching), fullest),
        "locks": _table(
            len(holders), [{**msgspec.structs.asdict(each), "token": str(each.token)} for each in busiest]
        ),
        "unused": _unused(reader, reading),
        "opened": _opened(reader, reading, opened),
    }


def _unused(reader: Reader, reading: Reading) -> list[str]:
    """Return the names on which workers wait although nothing was ever put there, as after a typo."""
    names = reader.links.awaited_queues() if reading.totals else []
    return [each for each in names if each not in reading.structures][:QUEUES_MAX]


def _table(count: int, rows: list[Any]) -> dict[str, Any]:
    return {"count": count, "rows": rows}


def _fullness(found: Summary) -> tuple[float, int]:
    """Order structures by their share of a limit of their own, and then by their size."""
    limits = (found.bytes, found.budget), (found.size, found.capacity)
    shares = [used / limit if limit else 1.0 for used, limit in limits if limit is not None]
    return max(shares, default=0.0), found.bytes


def _opened(reader: Reader, reading: Reading, name: str) -> dict[str, Any] | None:
    if (found := reading.structures.get(name)) is None or found.summary.kind != "queue":
        return None
    reader.note_opened(name)
    return _queue(reader, found, 0)


def _queue(reader: Reader, found: Explained, samples: int) -> dict[str, Any]:
    """Describe a queue with its latest samples, or with all if `samples` is 0."""
    history = reader.histories.get(found.summary.name)
    latest = [] if history is None else list(history.samples)[-samples:]
    return {
        **msgspec.structs.asdict(found.summary),
        "reasons": [each._asdict() for each in found.reasons],
        "idle": reader.links.idle_workers(found.summary.name),
        "history": {name: [each[place] for each in latest] for place, name in enumerate(Sample._fields)},
    }


async def jobs_view(reader: Reader, queue: str, state: JobState, count: int) -> dict[str, Any]:
    """Return the first jobs in a state, and the most common errors among up to `JOBS_MAX` of them."""
    count = min(count, JOBS_MAX)
    pages = await _pages(reader, queue, state, count)
    jobs = [job for page in pages for job in job_rows(page)]
    errors = Counter(job["error"].partition("\n")[0] for job in jobs if job["error"])
    return {
        "jobs": list(map(_job, jobs[:count])),
        "more": pages[-1].next is not None or len(jobs) > count,
        "examined": len(jobs),
        "errors": errors.most_common(_ERRORS_MAX),
    }


async def dead_view(reader: Reader, queue: str) -> dict[str, Any]:
    """Return the IDs of the dead letters that an action on all of them would mean now."""
    pages = await _pages(reader, queue, "dead", DEAD_MAX)
    ids = [str(job.history.job) for page in pages for job in page.jobs]
    return {"ids": ids[:DEAD_MAX], "more": pages[-1].next is not None or len(ids) > DEAD_MAX}


async def _pages(reader: Reader, queue: str, state: JobState, count: int) -> list[Page]:
    """Read a listing until it has `count` jobs. With a quorum, it reflects every action that has ended."""
    link = reader.choose()
    try:
        return await _pages_of(link, reader, queue, state, count)
    except Unreachable:
        if (other := reader.choose()) is link:
            raise
    return await _pages_of(other, reader, queue, state, count)


async def _pages_of(link: Link, reader: Reader, queue: str, state: JobState, count: int) -> list[Page]:
    pages, first = list[Page](), None
    staleness = 0.0 if link.is_serving else math.inf
    for _ in range(_PAGES_MAX):
        pages.append(await reader.query(link, staleness, Structures.queue_jobs, queue, state, first))
        if (first := pages[-1].next) is None or sum(len(page.jobs) for page in pages) >= count:
            break
    return pages


def _job(job: dict[str, Any]) -> dict[str, Any]:
    """Write IDs and items as texts, because a browser would round their large numbers."""
    return {**job, "id": str(job["id"]), "item": shortened(json_text(job["item"]), _ITEM_CHARACTERS_MAX)}
