"""Shows a running cluster: problems, the leader, replication lag and recent events.

The page fetches the result of `Live.view` once a second. For an unresponsive member, the result
contains the error (`problem`) and the last known state. The page cannot show keys and values, because members
do not publish them.
"""

import asyncio
import re
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from heapq import nlargest
from importlib.metadata import version
from ssl import SSLContext
from typing import Any, Final

import msgspec

from oarlock.monitoring.cluster_view import ClusterView
from oarlock.monitoring.doctor import Finding, Severity, diagnose
from oarlock.rpc.http2.exchange import Exchange, Handler
from oarlock.runtime.cluster_events import ClusterEvent
from oarlock.runtime.status import PeerReport, Status
from oarlock.web.polling import Polling, Source

STORY_MAX: Final = 300
"""Maximum number of cluster events on the page. The downloadable report contains all events."""
TEXT_MAX: Final = 2_000
"""Maximum displayed length of a string that was received from a member."""
_ID_MIN: Final = 8
"""Member IDs of at least this length are replaced with names. Shorter IDs could match unrelated numbers."""
_ONLY_MEMBER_DOWN: Final = "The only known member does not answer."


class Live:
    """The state of a running cluster, as the lab and the dashboard show it.

    Args:
        endpoints: client addresses of one or more members. The other members are discovered automatically.
            Or a `Polling` that reaches the members in another way.
        ssl: the TLS context for https addresses. If given, addresses without a scheme use TLS, too.
        processes: returns the server processes that the user may stop and start from the page. By default,
            the page controls no processes.
    """

    def __init__(
        self,
        endpoints: Sequence[str] | Polling,
        ssl: SSLContext | None = None,
        processes: Callable[[], list[dict[str, Any]]] = list,
    ) -> None:
        self.polling = endpoints if isinstance(endpoints, Polling) else Polling(endpoints, ssl)
        self._processes = processes

    async def __aenter__(self) -> Live:
        self.polling.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.polling.close()

    @property
    def pages(self) -> Mapping[str, Handler]:
        """The handlers that respond with the view, and with the downloadable report."""
        return {"/live": self._answer, "/ticket": self._save}

    def view(self) -> dict[str, Any]:
        """Return the current view of the cluster.

        ==========  ========================================================================================
        headline    The most important fact about the cluster, in one sentence.
        severity    The headline's severity: ``fine``, ``info``, ``warning`` or ``critical``.
        advice      What the operator should do about the headline.
        findings    The other findings of `oarlock doctor`: ``severity``, ``text``, ``advice``.
        members     One row per member: see `_row` and `_silent_row`.
        processes   The processes that the page may stop and start: ``name``, ``state``, ``acts``.
        story       The cluster events of all members, newest first: ``time``, ``last``, ``times``,
                    ``kind``, ``text``. Timestamps are Unix times on the local clock.
        ==========  ========================================================================================
        """
        now = asyncio.get_running_loop().time()
        statuses = self._statuses(now)
        findings = diagnose(statuses)
        cluster = ClusterView(statuses)
        leader = cluster.leader if cluster.progressing() else None
        severity, headline, advice, findings = self._headline(statuses, findings, leader)
        return {
            "now": time.time(),
            "severity": severity,
            "headline": headline[:TEXT_MAX],
            "advice": advice[:TEXT_MAX],
            "findings": [_plain(finding) for finding in findings],
            "processes": self._processes(),
            "members": self._rows(now, leader),
            "story": [
                self._event_row(point) for point in nlargest(STORY_MAX, self._past(), key=lambda p: p.last)
            ],
        }

    # ---- Member statuses

    def _statuses(self, now: float) -> dict[str, Status | str]:
        """Return each member's current status or error, by the member's address."""
        statuses: dict[str, Status | str] = {}
        for source in self.polling.sources:
            url = self._address(source)
            if source.asked and not isinstance(statuses.get(url), Status):
                statuses[url] = source.current(now)
        return statuses

    def _headline(
        self, statuses: Mapping[str, Status | str], findings: list[Finding], leader: Status | None
    ) -> tuple[str, str, str, list[Finding]]:
        """Return the severity, the headline, the advice, and the remaining findings."""
        if not statuses:
            return "info", "Querying the members…", "", []
        if all(isinstance(status, str) for status in statuses.values()):
            advice = "check that the processes are running and reachable from this machine"
            none = f"None of {len(statuses)} members answers."
            return "critical", none if len(statuses) > 1 else _ONLY_MEMBER_DOWN, advice, []
        worst = findings[0] if findings else None
        if worst is not None and (worst.severity is Severity.CRITICAL or leader is None):
            text = self._capitalized(self._with_names(worst.text))
            return worst.severity.name.lower(), text, worst.advice, findings[1:]
        if leader is None:
            return "info", "The leader is not among the responding members.", "", []
        leads = f"{leader.name or leader.id} is the leader of term {leader.term}"
        if worst is None or worst.severity is Severity.INFO:
            return "fine", f"{leads}, and nothing is wrong.", "", findings
        silent = [url for url, status in statuses.items() if isinstance(status, str)]
        if silent:
            names = [self._name_at(url) for url in silent]
            verb = "does" if len(names) == 1 else "do"
            return "warning", f"{leads}. {' and '.join(names)} {verb} not answer.", "", findings
        return "warning", f"{leads}, but {self._with_names(worst.text)}", worst.advice, findings[1:]

    def _with_names(self, text: str) -> str:
        """Replace the member IDs in `text` with names."""
        for member in self.polling.members.values():
            if member.name and len(member.id) >= _ID_MIN:
                text = text.replace(f"{member.name} ({member.id})", member.name)
                text = text.replace(member.id, member.name)
        return text

    def _capitalized(self, text: str) -> str:
        """Begin a sentence with a capital letter, unless it begins with a member's name, ID or address."""
        names = [name for each in self.polling.members.values() for name in (each.name, each.id)]
        for source in self.polling.sources:
            names += source.id, self._address(source), source.status.name if source.status else ""
        if any(re.match(rf"{re.escape(name)}(?!\w)", text) for name in names if name):
            return text
        return text[:1].upper() + text[1:]

    def _event_row(self, point: ClusterEvent) -> dict[str, Any]:
        told = {name: getattr(point, name) for name in ("time", "last", "times", "kind")}
        return {**told, "text": self._with_names(point.text)[:TEXT_MAX]}

    def _name_at(self, url: str) -> str:
        """Return the name of the member at `url`, or `url` itself if the name is unknown."""
        named = (self._name(source) for source in self.polling.sources if self._address(source) == url)
        return next(named, "") or url

    def _address(self, source: Source) -> str:
        """The member's advertised client URL, or else the address that is polled."""
        member = self.polling.members.get(source.id)
        return member.client_urls[0] if member is not None and member.client_urls else source.urls[0]

    def _rows(self, now: float, leader: Status | None) -> list[dict[str, Any]]:
        reports = {} if leader is None else {peer.id: peer for peer in leader.peers}
        rows = {}
        for source in self.polling.sources:
            status = source.current(now)
            key = source.id or source.urls[0]
            if isinstance(status, Status):
                rows[key] = _row(source, status, now, leader, reports.get(source.id))
            elif key not in rows:
                rows[key] = _silent_row(source, status, now, self._name(source))
        return sorted(rows.values(), key=lambda row: (row["name"], row["url"]))

    def _name(self, source: Source) -> str:
        member = self.polling.members.get(source.id)
        return member.name if member is not None and member.name else source.id

    def _past(self) -> Iterator[ClusterEvent]:
        """Yield all members' cluster events. If a member reports no events, yield its latest votes."""
        remembering = {source.id for source in self.polling.sources if source.past}
        for source in self.polling.sources:
            yield from source.past.values()
            status = source.status
            if status is None:
                continue
            answered = time.time() - (asyncio.get_running_loop().time() - source.answered_at)
            for vote in status.votes:
                if vote.member not in remembering:  # the lab cannot reach it
                    voter = self.polling.members.get(vote.member)
                    name = voter.name if voter is not None and voter.name else vote.member
                    verb = "agreed" if vote.granted else "refused"
                    because = f": {vote.reason}" if vote.reason else ""
                    text = f"{name} {verb} to vote for {status.name} in term {vote.term}{because}"
                    at = answered - vote.age
                    yield ClusterEvent(number=0, time=at, last=at, kind="vote", text=text, changed=0)

    # ---- Pages

    def _answer(self, exchange: Exchange) -> None:
        exchange.respond(200, [("content-type", "application/json")], msgspec.json.encode(self.view()))

    def _save(self, exchange: Exchange) -> None:
        """Respond with all collected data, as a file to attach to a support ticket."""
        now = asyncio.get_running_loop().time()
        ticket = {
            "saved": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
            "oarlock": version("oarlock"),
            **self.view(),
            "statuses": [
                {
                    "url": source.urls[0],
                    "problem": source.problem,
                    "seconds_ago": None if source.status is None else now - source.answered_at,
                    "status": source.status,
                }
                for source in self.polling.sources
            ],
            "story": sorted(self._past(), key=lambda point: point.time),
        }
        name = time.strftime("oarlock-%Y%m%d-%H%M%S.json", time.gmtime())
        exchange.respond(
            200,
            [
                ("content-type", "application/json"),
                ("content-disposition", f'attachment; filename="{name}"'),
            ],
            msgspec.json.format(msgspec.json.encode(ticket), indent=1),
        )


def _row(
    source: Source, status: Status, now: float, leader: Status | None, report: PeerReport | None
) -> dict[str, Any]:
    """Return the status table's row for a member that responds. `seconds_ago` is the age of the row's data.

    `missing` is the number of entries by which the member lags, and `heard` is the number of seconds since
    the leader last heard from the member. `missing` and `heard` are None if no leader has reported them.
    """
    progress = None if report is None or leader is None else report.progress
    leads = leader is not None and leader.id == status.id
    role = "learner" if status.learner else status.role
    return {
        "id": status.id,
        "name": (status.name or status.id)[:100],
        "url": source.urls[0],
        "seconds_ago": now - source.answered_at,
        "problem": "",
        "role": f"{role} without a majority" if role == "leader" and not leads else role,
        "term": status.term,
        "last": status.last_index,
        "commit": status.commit_index,
        "missing": None if progress is None or leader is None else leader.last_index - progress.match_index,
        "heard": None if progress is None else progress.heard_age,
    }


def _silent_row(source: Source, problem: str, now: float, name: str) -> dict[str, Any]:
    """Return the status table's row for a member that does not respond. Only `problem` is current."""
    status = source.status
    before = ""
    if status is not None:
        before = f"{status.role} in term {status.term}, with its log up to entry {status.last_index}"
    return {
        "id": source.id,
        "name": (name or source.urls[0])[:100],
        "url": source.urls[0],
        "seconds_ago": None if status is None else now - source.answered_at,
        "problem": problem[:TEXT_MAX],
        "before": before,
    }


def _plain(finding: Finding) -> dict[str, str]:
    return {
        "severity": finding.severity.name.lower(),
        "text": finding.text[:TEXT_MAX],
        "advice": finding.advice[:TEXT_MAX],
    }
