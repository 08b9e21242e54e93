"""`Members`: the lab's live view of a cluster, for ready members, whose status is on their client ports."""

import time
from typing import Any, cast

from msgspec.structs import replace

from oarlock.decoders import json_decoder
from oarlock.errors import DECODE_ERRORS, OarlockError, UsageError
from oarlock.library.remote.messages import GetEvents, GetStatus
from oarlock.monitoring.ready_findings import CERTIFICATE_DAYS
from oarlock.ready.addresses import serve_url_of
from oarlock.ready.dashboard.links import TIMEOUT, Link, Links
from oarlock.ready.dashboard.reader import Reader
from oarlock.ready.stuck_queues import explain_total
from oarlock.ready.wording import counted
from oarlock.runtime.status import MemberStatus, ReadyStatus, Status
from oarlock.web.live import TEXT_MAX, Live
from oarlock.web.polling import Polling

_FINDINGS_MAX = 5
"""Limit on the dictionaries, counters and sets that are named below the headline."""
_INFO_SECONDS = 5.0
"""How long a finding that is only for information has to last. Some come and go with every write, and would
move the buttons below them."""


class _LinkFetch:
    """The `Fetch` that asks the members' client ports.

    Attributes:
        is_admin: False once a member has refused its status.
    """

    def __init__(self, links: Links) -> None:
        self.is_admin = True
        self._links = links
        self._urls: dict[str, str] = {}
        """The URL at which each member has answered, by its ID."""

    async def __call__[Answer](self, url: str, kind: type[Answer]) -> Answer | str:
        base, _, page = url.rpartition("/")
        if (link := self._links.by_url.get(base)) is None:
            return "not connected yet"
        request = GetStatus(TIMEOUT) if kind is Status else GetEvents(page.partition("=")[2], TIMEOUT)
        try:
            answer: Answer = json_decoder(kind).decode((await link.ask(request)).value)
        except (OarlockError, *DECODE_ERRORS) as error:
            if isinstance(error, UsageError) and error.code == "not_admin":
                self.is_admin = False
            return str(error)
        if isinstance(answer, Status):
            self.is_admin, self._urls[answer.id] = True, base
            members = tuple(map(self._with_url, answer.configuration.members))
            return cast(
                "Answer", replace(answer, configuration=replace(answer.configuration, members=members))
            )
        return answer

    def _with_url(self, member: MemberStatus) -> MemberStatus:
        """Give a member the URL of its client port. Only its own host can reach its monitoring address."""
        url = self._urls.get(member.id)
        return replace(member, client_urls=(url,) if url else tuple(map(serve_url_of, member.peer_urls[:1])))

    def close(self) -> None:
        pass


class _LinkPolling(Polling):
    def __init__(self, links: Links) -> None:
        self.fetch = _LinkFetch(links)
        super().__init__([str(each) for each in links.endpoints.given], fetch=self.fetch)
        self._links = links

    def _learn(self, status: Status) -> None:
        super()._learn(status)
        for member in status.configuration.members:
            if member.id == status.id and member.id in self.members:  # It may have had a guessed address.
                self.members[member.id] = replace(self.members[member.id], client_urls=member.client_urls)
        urls = {url: each.id for each in self.members.values() for url in each.client_urls}
        if list(urls) != self._links.configured:
            self._links.configured = list(urls)
            self._links.update()
        # An old file may list members that were removed. That is certain once all others are identified.
        identified = {each.id or urls.get(each.urls[0]) for each in self.sources if each.given or each.status}
        if self.members and identified >= self.members.keys():
            self.sources = [
                each
                for each in self.sources
                if each.id in self.members or each.urls[0] in urls or not each.problem
            ]


class Members(Live):
    """Adds these keys to `Live.view`, whose headline also covers the structures.

    ============  ========================================================================================
    admin         Whether the members report their details. Otherwise, a member's row has only ``name``,
                  ``problem`` and ``state``.
    attention     How many structures need attention, as a sentence, if the headline is about something
                  else.
    certificates  One row for each member: ``name``, ``days``, ``severity``, ``problem``.
    ============  ========================================================================================
    """

    def __init__(self, links: Links, reader: Reader) -> None:
        polling = _LinkPolling(links)
        super().__init__(polling)
        self._fetch, self._links, self._reader = polling.fetch, links, reader
        self._seen_since: dict[str, float] = {}
        """When each current finding has appeared, by its advice, because its text has changing numbers."""

    def view(self) -> dict[str, Any]:
        view = super().view() if self._fetch.is_admin else self._view_of_client()
        view.update(admin=self._fetch.is_admin, certificates=self._certificates(), attention="")
        view["findings"] = self._lasting(view["findings"])
        problems = {link.problem for link in self._links.by_url.values()}
        if len(problems) == 1 and (problem := problems.pop()):  # The cause may be this file's token.
            view["headline"] = f"{view['headline'].removesuffix('.')}: {problem}."[:TEXT_MAX]
            view["advice"] = (
                "check that the members run and are reachable, and that the file is this cluster's"
            )
        self._add_structures(view)
        return view

    def _add_structures(self, view: dict[str, Any]) -> None:
        """Add what needs attention as of the latest reading. Only a current one shows that nothing does."""
        reading = self._reader.latest
        structures = reading.structures.values() if reading else ()
        troubled = [each for each in structures if each.needs_attention]
        others = [each for each in troubled if each.summary.kind != "queue"]
        view["findings"] += (
            {
                "severity": reasons[0].severity,
                "text": f"The {found.kind} {found.name!r} is {reasons[0].label}. {reasons[0].text}",
                "advice": reasons[0].advice,
            }
            for found, reasons in others[:_FINDINGS_MAX]
        )
        if troubled:
            count = counted(len(troubled), "structure" if others else "queue")
            attention = f"{count} {'needs' if len(troubled) == 1 else 'need'} attention."
            if view["severity"] == "fine":
                view.update(severity="warning", headline=f"The cluster works, but {attention}")
            else:
                view.update(attention=attention)
        elif view["severity"] == "fine":
            if self._reader.problem:
                headline = "The cluster works, but its queues and locks cannot be read."
                view.update(severity="warning", headline=headline)
            elif reading is None or not reading.is_current:
                view.update(severity="info", headline="The cluster works. Reading its queues and locks…")

    def _lasting(self, findings: list[dict[str, str]]) -> list[dict[str, str]]:
        now = time.monotonic()
        self._seen_since = {each["advice"]: self._seen_since.get(each["advice"], now) for each in findings}
        return [
            {**each, "text": self._with_names(each["text"])}
            for each in findings
            if each["severity"] != "info" or now - self._seen_since[each["advice"]] >= _INFO_SECONDS
        ]

    def _statuses(self, now: float) -> dict[str, Status | str]:
        """Leave out the queues and budgets, which the page explains in their own tables."""
        statuses = super()._statuses(now)
        for url, status in statuses.items():
            if isinstance(status, Status) and status.ready is not None and status.ready.usage is not None:
                usage = replace(status.ready.usage, budgets=(), queues=())
                statuses[url] = replace(status, ready=replace(status.ready, usage=usage))
        return statuses

    def _certificates(self) -> list[dict[str, Any]]:
        rows = {}
        for source in self.polling.sources:
            if (status := source.status) is None or (days := status.certificate_days) is None:
                continue
            ready = status.ready or ReadyStatus()
            rejected = ready.rejected_file and f"its new file was rejected: {ready.rejected_file}"
            severity = "warning" if days < CERTIFICATE_DAYS or rejected else "fine"
            rows[status.id] = {
                "name": status.name[:100],
                "days": days,
                "severity": "critical" if days <= 0 or ready.certificate_problem else severity,
                "problem": (ready.certificate_problem or rejected)[:TEXT_MAX],
            }
        return sorted(rows.values(), key=lambda row: row["name"])

    def _view_of_client(self) -> dict[str, Any]:
        """Return what the heartbeats say, which every client gets."""
        links = [each for each in self._links.by_url.values() if each.heartbeat or each.problem]
        serving = sum(each.is_serving for each in links)
        severity, headline = "fine", "The cluster serves clients, and nothing is wrong."
        advice = "run this with admin.toml, or run `oarlock replica status`, to find the reason"
        totals = self._reader.latest and self._reader.latest.totals
        if not serving:
            why = next((each.heartbeat.problem for each in links if each.heartbeat), "")
            severity = "critical"
            headline = f"No member serves clients. One says: {why}." if why else "No member answers."
        elif totals and (reasons := explain_total(totals.bytes, totals.limit)):
            severity, _, headline, advice, _ = reasons[0]
        elif serving < len(links):
            severity, headline = "warning", f"Only {serving} of {len(links)} members serve clients."
        return {
            "now": time.time(),
            "severity": severity,
            "headline": headline[:TEXT_MAX],
            "advice": "" if severity == "fine" else advice,
            "members": list(map(_row_of_client, links)),
            **{key: [] for key in ("findings", "processes", "story")},
        }


def _row_of_client(link: Link) -> dict[str, str]:
    if link.heartbeat is None:
        state = f"does not answer: {link.problem}"
    else:
        state = link.heartbeat.problem or "serves clients"
    return {"name": str(link.address), "problem": "" if link.is_serving else state, "state": state[:TEXT_MAX]}
