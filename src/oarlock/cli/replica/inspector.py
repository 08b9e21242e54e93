"""`Inspector`: a client for the commands with which operators read and change named structures."""

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from difflib import get_close_matches
from typing import Any

from oarlock.cli.failure import Failure
from oarlock.cli.replica.client import endpoints_of
from oarlock.errors import OutcomeUnknown, RequestTimeout, UsageError
from oarlock.library.named.state.job_queue import JobState
from oarlock.library.named.state.structures import Structures
from oarlock.library.named.state.summaries import Overview, Summary
from oarlock.library.remote.client import Cluster
from oarlock.ready.inspection import job_id, job_rows, lacks_query, new_cluster

NO_STRUCTURES = "the members run a class of their own, and have no named structures"


class Inspector:
    """Makes one request after another. No event loop runs in between, so Ctrl-C interrupts a question."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster

    def run[R](self, request: Coroutine[Any, Any, R]) -> R:
        try:
            return asyncio.run(request)
        except (RequestTimeout, OutcomeUnknown) as error:
            raise Failure(f"{error}; run `oarlock replica status` to find the reason") from None

    def query[R](self, method: Callable[..., R], *arguments: Any) -> R:
        return self.run(self.cluster.query(method, *arguments))

    def submit[R](self, method: Callable[..., R], *arguments: Any) -> R:
        return self.run(self.cluster.submit(method, *arguments))

    def overview(self, first: str = "") -> Overview:
        """Return the totals, and at least the first structure from a name on."""
        try:
            return self.query(Structures.overview, first, 1)
        except UsageError as error:
            if not lacks_query(error):
                raise
            raise UsageError(f"{NO_STRUCTURES}: use `oarlock replica call`") from None

    def find(self, name: str) -> Summary | None:
        return next((each for each in self.overview(name).structures if each.name == name), None)

    def existing(self, name: str) -> Summary:
        """Return a structure. Raises `Failure` if there is none with this name."""
        if (found := self.find(name)) is not None:
            return found
        similar = get_close_matches(name, [each.name for each in self.query(Structures.structures)], 1)
        advice = f"did you mean {similar[0]!r}?" if similar else "`oarlock replica list` shows them"
        raise Failure(f"there is no structure {name!r:.210}: {advice}")

    def queue(self, name: str) -> Summary:
        """Do the same as `existing`, and raise `UsageError` unless the structure is a queue."""
        if (found := self.existing(name)).kind != "queue":
            raise UsageError(f"{name!r} is a {found.kind}, not a queue: `oarlock replica get` shows it")
        return found

    def jobs(self, name: str, state: JobState) -> Iterator[dict[str, Any]]:
        """Yield the jobs in a state: see `job_rows`."""
        page = self.query(Structures.queue_jobs, name, state, None)
        yield from job_rows(page)
        while page.next is not None:
            yield from job_rows(page := self.query(Structures.queue_jobs, name, state, page.next))

    def job(self, name: str, id_: str) -> dict[str, Any]:
        """Return one job: see `job_rows`. Raises `Failure` if it has ended."""
        for row in job_rows(self.query(Structures.queue_job, name, job_id(id_))):
            return row
        raise Failure(f"{name!r} has no job {id_}: it is done, or was deleted")


@contextmanager
def inspecting(options: dict[str, Any]) -> Iterator[Inspector]:
    """Connect to the cluster that `client_options` select."""
    inspector = Inspector(new_cluster(endpoints_of(options), options["timeout"]))
    try:
        yield inspector
    finally:
        asyncio.run(inspector.cluster.close())
