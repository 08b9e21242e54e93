"""The page of a running cluster, as an operator sees it."""

import re
import subprocess
import sys
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import msgspec
import pytest
from playwright.sync_api import expect

from oarlock.runtime.cluster_events import ClusterEvent, EventHistory
from oarlock.runtime.status import (
    ConfigurationStatus,
    DiskStatus,
    MemberStatus,
    SnapshotStatus,
    Status,
    VoteStatus,
)
from tests.lab.browser.conftest import Pages
from tests.lab.browser.reader import violations

pytestmark = [pytest.mark.peers, pytest.mark.processes]

READY = "#headline:not(:empty)"
PATIENCE = 60_000
HOSTILE = "<img src=x onerror=\"document.title = 'taken'\">"


def address_of(*arguments: str) -> Iterator[str]:
    """The address that `oarlock` prints when it serves a page."""
    program = [sys.executable, "-u", "-m", "oarlock.cli", *arguments, "--no-browser"]
    with subprocess.Popen(program, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        printed = (re.search(r" at (http://\S+/)", line) for line in process.stdout)
        yield next(found[1] for found in printed if found)
        process.terminate()
        process.communicate()
        assert process.returncode == 0


@pytest.fixture
def demo() -> Iterator[str]:
    yield from address_of("demo", "--lab")


@pytest.mark.lengthy
def test_the_demo_is_killed_paused_and_started_from_the_page(demo: str, open_page: Pages) -> None:
    page = open_page(demo, ready=READY)
    headline, rows = page.locator("#headline"), page.locator("tbody tr")

    def leader(other_than: str = "") -> str:
        """Wait for a headline that names a leader. On a busy machine, others come in between."""
        pattern = re.compile(f"^(?!{other_than} )(m[123]) is the leader of term")
        while not (found := pattern.match(headline.text_content() or "")):
            expect(headline).to_have_text(pattern, timeout=PATIENCE)
        return found[1]

    old = leader()
    page.get_by_role("button", name=f"kill {old}").click()
    gone = re.compile(f"m[123] is the leader of term .*{old} does not answer")
    expect(headline).to_have_text(gone, timeout=PATIENCE)
    expect(rows.filter(has_text=old)).to_contain_text("it was leader in term")
    assert violations(page) == []
    new = leader(other_than=old)
    page.get_by_role("button", name=f"pause {new}").click()
    expect(headline).to_contain_text("Quorum lost", timeout=PATIENCE)
    page.get_by_role("button", name=f"continue {new}").click()
    page.get_by_role("button", name=f"start {old}").click()
    expect(headline).to_have_text(re.compile("m[123] is the leader of term (?!.*answer)"), timeout=PATIENCE)
    with page.expect_download() as download:
        page.get_by_role("link", name="save for a ticket").click()
    assert b"was elected leader" in download.value.path().read_bytes()


@pytest.fixture
def hostile_member() -> Iterator[str]:
    """A server whose every text is markup."""
    member = MemberStatus(id="1", name=HOSTILE)
    configuration = ConfigurationStatus(
        index=1, committed=True, joint=False, voters=("1",), members=(member,)
    )
    status = Status(
        id="1",
        name=HOSTILE,
        role=HOSTILE,
        learner=False,
        term=1,
        leader="",
        voted_for="",
        votes=(VoteStatus(member=HOSTILE, term=1, granted=False, pre=False, reason=HOSTILE, age=0.0),),
        first_index=1,
        last_index=1,
        stored_index=1,
        commit_index=1,
        applied_index=1,
        log_bytes=0,
        uncommitted_bytes=0,
        configuration=configuration,
        snapshot=SnapshotStatus(),
        peers=(),
        disk=DiskStatus(),
        proposals=0,
        reads=0,
        transferring_to="",
        removed=False,
        election_timeout=1.0,
        version=HOSTILE,
    )
    point = ClusterEvent(number=1, time=-1e300, last=1e300, kind="vote", text=HOSTILE, changed=1)
    history = EventHistory(id="1", now=0.0, mark="1.1", points=(point,))

    class Member(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = msgspec.json.encode(status if self.path == "/status" else history)
            self.send_response(200)
            self.send_header("content-length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: object) -> None: ...

    with ThreadingHTTPServer(("127.0.0.1", 0), Member) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"127.0.0.1:{server.server_port}"
        server.shutdown()


def test_markup_from_a_member_stays_text(hostile_member: str, open_page: Pages) -> None:
    for address in address_of("lab", "--port", "0", "--endpoints", hostile_member):
        page = open_page(address, ready=READY)
        expect(page.locator("tbody th")).to_have_text(HOSTILE, timeout=PATIENCE)
        expect(page.locator("ol").last).to_contain_text(HOSTILE)
        assert page.locator("img").count() == 0
        assert page.title() == "Oarlock: cluster"
        page.goto("about:blank")


def test_the_page_says_that_it_is_old_when_the_lab_is_gone(hostile_member: str, open_page: Pages) -> None:
    for address in address_of("lab", "--port", "0", "--endpoints", hostile_member):
        page = open_page(address, ready=READY)
    expect(page.locator("#headline")).to_contain_text("oarlock lab does not answer", timeout=PATIENCE)
    expect(page.locator("main[data-old]")).to_be_visible()
    open_page.errors.clear()  # the browser reports each failed request too
