"""The pages with a member's state, for probes."""

from msgspec.structs import replace

from oarlock.errors import RequestTimeout, Stopped
from oarlock.monitoring.health import catch_up
from oarlock.monitoring.pages import StatusPages
from oarlock.runtime.cluster_events import EventHistory
from oarlock.runtime.status import AlarmStatus, Status
from tests.runtime.test_doctor import status


class Member:
    """A member that has just started, until a test changes its status."""

    now: Status = status("2", leader="")

    def status(self) -> Status:
        return self.now

    def turning_points(self, since: str = "") -> EventHistory:
        return EventHistory(id="2", now=0.0, mark=since, points=())


def test_a_member_is_ready_once_it_has_caught_up() -> None:
    member = Member()
    alarms: list[AlarmStatus] = []
    pages = StatusPages(member, {"version": "1"}, lambda: tuple(alarms))

    def ask(page: str) -> tuple[int, bytes]:
        status, _, body = pages.page(page)
        return status, body

    assert ask("/livez") == (200, b"ok\n")
    voter = b"[+]non_learner ok\n[+]disk ok\n"
    failed = b"[-]linearizable_read failed: this member knows no leader\n"
    assert ask("/readyz") == (503, b"[+]data_corruption ok\n[+]serializable_read ok\n" + failed + voter)
    assert ask("/readyz/linearizable_read") == (503, failed)
    assert ask("/readyz?exclude=linearizable_read&verbose") == (
        200,
        b"[+]data_corruption ok\n[+]serializable_read ok\n" + voter + b"ok\n",
    )
    assert ask("/readyz/nothing")[0] == ask("//[")[0] == 404
    assert ask("/health") == (503, b'{"health":"false","reason":"RAFT NO LEADER"}')
    assert ask("/health?serializable=true")[0] == 200
    member.now = status("2")
    assert ask("/health") == (200, b'{"health":"true","reason":""}')
    alarms.append(AlarmStatus("NOSPACE", "7"))
    assert ask("/health") == (503, b'{"health":"false","reason":"ALARM NOSPACE"}')
    assert ask("/health?exclude=NOSPACE")[0] == 200
    alarms[:] = [AlarmStatus("CORRUPT", "7")]
    assert ask("/readyz/data_corruption")[0] == 503
    alarms.clear()
    assert ask("/readyz")[0] == 503
    member.now = replace(member.now, caught_up=True)
    assert ask("/readyz") == (200, b"ok\n")
    member.now = replace(member.now, learner=True)
    learner = b"[-]non_learner failed: not supported for learner\n"
    assert ask("/readyz/non_learner") == (503, learner)
    assert ask("/readyz")[0] == 503
    assert ask("/readyz?exclude=non_learner") == ask("/livez/serializable_read") == (200, b"ok\n")


def test_a_member_that_has_stopped_fails_every_probe() -> None:
    """The process around it may still run, and has to be restarted."""
    member = Member()
    member.now = status("2", leader="", failed="the disk failed", caught_up=True)
    pages = StatusPages(member, {})
    for page in ("/livez", "/readyz", "/health", "/health?serializable=true"):
        assert pages.page(page)[0] == 503
    assert b"this member has stopped: the disk failed" in pages.page("/livez")[2]


async def test_a_member_tries_to_catch_up_until_it_succeeds_even_while_halted() -> None:
    class Replica:
        def __init__(self, *outcomes: Exception | None) -> None:
            self.outcomes = list(outcomes)

        async def barrier(self, timeout: float | None = None) -> None:
            if (outcome := self.outcomes.pop(0)) is not None:
                raise outcome

    late = RequestTimeout(0, outcome_unknown=False)
    replica = Replica(late, Stopped("halted"), late, None, None)
    await catch_up(replica, retry=0.0)
    assert replica.outcomes == [None]
