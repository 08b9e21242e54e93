"""What the command line and the dashboard share when they read named structures."""

import dataclasses
from collections.abc import Iterator
from typing import Any

from oarlock.errors import UsageError
from oarlock.library.named.client.json_values import to_json
from oarlock.library.named.state.job_info import describe
from oarlock.library.named.state.job_messages import Page
from oarlock.library.named.state.job_queue import TIMESTAMP
from oarlock.library.named.state.structures import Structures
from oarlock.library.remote.client import Cluster, RemoteAccess
from oarlock.library.remote.endpoints import Endpoints
from oarlock.library.remote.interface import Interface


def new_cluster(endpoints: Endpoints, timeout: float) -> Cluster:
    machine = Structures()
    return Cluster(RemoteAccess(Interface(machine), endpoints, timeout), machine, timeout)


def lacks_query(error: Exception) -> bool:
    """Return whether a query has failed because the member runs another class."""
    return isinstance(error, UsageError) and error.code == "unknown_query"


def job_rows(page: Page) -> Iterator[dict[str, Any]]:
    """Yield the jobs of a page as JSON data, with the attributes of `JobInfo`."""
    for listed in page.jobs:
        job = describe(listed, page.time, lambda stored: to_json(stored[TIMESTAMP.size :]))
        names = [field.name for field in dataclasses.fields(job) if field.repr]
        yield {name: getattr(job, name) for name in (*names, "item")}


def job_id(text: str) -> int:
    """Parse the ID of a job. Raises `UsageError`."""
    if not (text.isascii() and text.isdecimal() and len(text) < 20 and int(text) < 2**63):
        raise UsageError(f"{text!r:.50} is not the ID of a job: `oarlock replica jobs NAME` lists them")
    return int(text)
