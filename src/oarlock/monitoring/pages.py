"""A member's HTTP monitoring endpoints: etcd's health checks, `/status` and `/events`.

The health checks return 200 under these conditions:

- /livez: the process serves requests, and its member has not failed. A member counts as live even while it
  waits for its peers, for its data or for an operator.
- /health: the member knows a leader and is not paused, its disk does not hang, and no alarm is active.
  ``exclude=NOSPACE`` ignores the NOSPACE alarm. On a member that is cut off from the majority, /health fails
  within two election timeouts.
- /health?serializable=true: no alarm is active, with or without a leader. For a liveness probe, add
  ``exclude=NOSPACE``, or use /livez.
- /readyz: the member is not a learner, knows a leader and has caught up since startup, its disk does not
  hang, and there is no CORRUPT alarm. To probe a learner, add ``exclude=non_learner``.

The other endpoints always return 200, with JSON:

- /status: what this member knows about itself and the others, for `oarlock doctor`
- /events: this member's recent cluster events, such as elections, votes and lost peers, for `oarlock lab`.
  ``?since=MARK`` returns only new events, where MARK is the cursor from an earlier response
- /version: the version

/livez and /readyz consist of named checks, as in later releases of etcd 3.5: ``?verbose`` lists them,
``?exclude=NAME`` skips the named check, and ``/readyz/NAME`` runs only the named check.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Protocol
from urllib.parse import parse_qs, urlsplit

import msgspec
from msgspec.structs import replace

from oarlock.monitoring.health import disk_problem, health_because, problem_of, stopped
from oarlock.rpc.http2.exchange import Exchange
from oarlock.runtime.cluster_events import EventHistory
from oarlock.runtime.status import AlarmStatus, Status

Response = tuple[int, list[tuple[str, str]], bytes]
_JSON = [("Content-Type", "application/json")]
_TEXT = [("Content-Type", "text/plain; charset=utf-8")]
_CHECKS = {
    "livez": ("serializable_read",),
    "readyz": ("data_corruption", "serializable_read", "linearizable_read", "non_learner", "disk"),
}
"""Page → its checks."""


class StatusSource(Protocol):
    """The member that the endpoints report on: a `Runtime`, or a `Node` in any life cycle state."""

    def status(self) -> Status: ...

    def turning_points(self, since: str = "") -> EventHistory: ...


class StatusPages:
    """The HTTP handler for a member's health and status endpoints.

    Args:
        version: The response body of `/version`.
        alarms: Returns the active alarms.
    """

    def __init__(
        self,
        replica: StatusSource,
        version: Mapping[str, str],
        alarms: Callable[[], tuple[AlarmStatus, ...]] = tuple,
    ) -> None:
        self._replica = replica
        self._version = version
        self._alarms = alarms

    def __call__(self, exchange: Exchange) -> None:
        status, headers, body = self.page(exchange.target)
        if exchange.method == "GET" or status == 404:
            exchange.respond(status, headers, body)
        else:
            exchange.respond(405, [("Allow", "GET"), *_TEXT], b"Method Not Allowed\n")

    def page(self, target: str) -> Response:
        """Return the status code, headers and body for a request's path and query."""
        try:
            url = urlsplit(target)
        except ValueError:  # as in //[
            return 404, _TEXT, b"404 page not found\n"
        if url.path == "/health":
            return self._health(parse_qs(url.query))
        page, one, name = url.path[1:].partition("/")
        if page in _CHECKS and (not one or name in _CHECKS[page]):
            checks = (name,) if one else _CHECKS[page]
            return self._check(checks, parse_qs(url.query, keep_blank_values=True))
        if url.path == "/status":
            return 200, _JSON, msgspec.json.encode(replace(self._replica.status(), alarms=self._alarms()))
        if url.path == "/events":
            since = parse_qs(url.query).get("since", [""])[-1]
            return 200, _JSON, msgspec.json.encode(self._replica.turning_points(since))
        if url.path == "/version":
            return 200, _JSON, msgspec.json.encode(self._version)
        return 404, _TEXT, b"404 page not found\n"

    def _health(self, query: dict[str, list[str]]) -> Response:
        """Return the `/health` response, which is JSON with the content type text/plain, as in etcd."""
        excluded = query.get("exclude", ())
        status = self._replica.status()
        serializable = query.get("serializable", [""])[-1] == "true"
        problem = next((f"ALARM {alarm.name}" for alarm in self._alarms() if alarm.name not in excluded), "")
        if not problem and not serializable:
            problem = disk_problem(status) or ("" if status.leader else "RAFT NO LEADER")
        problem = problem or stopped(status) or ("" if serializable else status.waiting)
        health = health_because(problem)
        return health.status, _TEXT, msgspec.json.encode(health.page)

    def _check(self, names: Iterable[str], query: dict[str, list[str]]) -> Response:
        status = self._replica.status()
        excluded = query.get("exclude", ())
        problems = {name: self._problem(name, status) for name in names if name not in excluded}
        report = "".join(
            f"[-]{name} failed: {problem}\n" if problem else f"[+]{name} ok\n"
            for name, problem in problems.items()
        )
        if any(problems.values()):
            return 503, _TEXT, report.encode()
        return 200, _TEXT, (report if "verbose" in query else "").encode() + b"ok\n"

    def _problem(self, check: str, status: Status) -> str:
        """The reason why a check fails, or "" if it passes."""
        if check == "data_corruption" and any(alarm.name == "CORRUPT" for alarm in self._alarms()):
            return "alarm activated: CORRUPT"
        if check == "serializable_read":
            return stopped(status)
        if check == "linearizable_read":
            return problem_of(status)
        if check == "non_learner" and status.learner:
            return "not supported for learner"
        if check == "disk":
            return disk_problem(status)
        return ""
