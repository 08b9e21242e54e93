"""The page of `oarlock replica dashboard`, as somebody on call uses it."""

import re
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest
from playwright.sync_api import expect

import oarlock.sync
from oarlock.library.named.state.registry import NAMES_MAX
from oarlock.library.named.state.structures import Structures
from oarlock.server.processes import PortReservation
from oarlock.sync.in_memory import InMemoryMember
from tests.lab.browser.reader import violations
from tests.polling import PATIENCE, insist
from tests.ready.dashboards import dashboard, ready_cluster

pytestmark = [pytest.mark.peers, pytest.mark.processes]

HOSTILE = "<img src=x onerror=\"document.title='taken'\">&amp;#?=/</script>"
CLICK_AGAIN = """(button, detail) => {
  window.clickedAgain = false;
  const again = ({ clientX, clientY }) => setTimeout(() => {
    const click = new MouseEvent("click", { bubbles: true, detail, clientX, clientY });
    document.elementFromPoint(clientX, clientY).dispatchEvent(click);
    window.clickedAgain = true;
  }, 300);
  button.addEventListener("click", again, { once: true });
}"""
"""A script that follows the next click on a button with another one at the same point."""
RECORD_OUTCOMES = """(element) => {
  window.outcomes = [];
  const record = () => /^(Waiting|$)/.test(element.textContent) || window.outcomes.push(element.textContent);
  new MutationObserver(record).observe(element, { childList: true });
}"""
"""A script that keeps the outcomes of all later actions, because the page shows a success only briefly."""
DISMISS_PROBLEM = """(toast) => new MutationObserver(() => {
  const [outcome, dismiss] = toast.children;
  if (!outcome.textContent.startsWith("Problem")) return;
  const shown = { text: outcome.textContent, isOneLine: toast.offsetHeight < 60 };
  dismiss.click();
  window.dismissed = { ...shown, rest: outcome.textContent };
}).observe(toast, { childList: true, subtree: true })"""
"""A script that dismisses the next problem, which might expire before a busy machine does that from here."""
NOTE_CLICK = """(control) => {
  window.isPressed = false;
  control.addEventListener("click", () => { window.isPressed = true; }, { once: true });
}"""
CHANGE_AND_CLICK = """async (control) => {
  const { steadily } = await import("./steady.js");
  const { x, y, width, height } = control.getBoundingClientRect();
  const point = { clientX: x + width / 2, clientY: y + height / 2 };
  steadily(() => control.closest("li").remove());
  const hit = document.elementFromPoint(point.clientX, point.clientY);
  hit.dispatchEvent(new MouseEvent("click", { bubbles: true, detail: 1, ...point }));
  return [hit.ariaLabel, document.getElementById("refusal").textContent];
}"""
"""A script that removes a row just before a tap on its button. It returns what was hit, and the refusal."""


@pytest.fixture
def aside():
    """Runs a function in another thread, because blocking calls refuse the one with Playwright's loop."""
    with ThreadPoolExecutor(1) as thread:
        yield lambda function, *arguments: thread.submit(function, *arguments).result()


@pytest.fixture
def member(aside):
    member = aside(InMemoryMember, Structures)
    yield member
    aside(member.close)


def fail(queue, item, error):
    job = queue.put(item)
    with pytest.raises(LookupError), queue.take(attempts=1):
        raise LookupError(error)
    return job


@contextmanager
def visit(open_page, *options, fragment="", **appearance):
    """Open the page of a new dashboard, and leave it in time, so that none of its requests fails."""
    with dashboard(*options) as address:
        page = open_page(address + fragment, ready="#headline:not(:empty)", **appearance)
        yield page
        page.goto("about:blank")


def row(page, section, text):
    return page.get_by_role("region", name=section, exact=True).get_by_role("row").filter(has_text=text)


def press(control):
    """Click a control until the page accepts that, because a test is quicker than anybody can aim."""

    def is_accepted():
        control.evaluate(NOTE_CLICK)
        control.click()
        assert control.page.evaluate("window.isPressed")

    insist(is_accepted)


def outcomes(page, count):
    """Wait until `RECORD_OUTCOMES` has a number of outcomes, and return all that it has."""
    page.wait_for_function("(count) => window.outcomes.length >= count", arg=count, timeout=1000 * PATIENCE)
    return page.evaluate("window.outcomes")


@pytest.mark.lengthy
def test_a_failed_job_is_found_retried_and_seen_to_finish(member, aside, open_page):
    mail, sent, may_finish = member.client.queue("mail", dict[str, str]), [], threading.Event()
    job = aside(fail, mail, {"to": "ann"}, "no such user")
    other = aside(fail, mail, {"to": "bob"}, "mailbox full")

    def work():
        with mail.take(timeout=5 * PATIENCE) as taken:
            assert may_finish.wait(5 * PATIENCE)
            sent.append(taken.item)

    worker = threading.Thread(target=work, daemon=True)
    worker.start()
    with visit(open_page, "--endpoints", member.url) as page:
        expect(row(page, "Queues", "mail")).to_contain_text("dead letters")
        press(page.get_by_role("link", name="mail"))
        queue = page.locator("#queue")
        expect(queue).to_contain_text("1 idle worker")
        failed = queue.locator(".jobs > li", has_text='{"to": "ann"}')
        press(failed.get_by_text("LookupError: no such user"))
        expect(failed.get_by_text(re.compile(r"test_dashboard:\d+ in fail"))).to_be_visible()
        assert violations(page) == []

        page.locator("#outcome").evaluate(RECORD_OUTCOMES)
        press(page.get_by_role("button", name=f"Retry job {job}"))
        press(page.get_by_role("button", name="1 running"))
        expect(queue.locator(".jobs")).to_contain_text(re.compile(f"Job {job} held by .+/\\d+ for"))
        may_finish.set()
        expect(queue).to_contain_text("No job is running.")
        expect(queue.locator("li.done b")).to_have_text(re.compile(r"^0\.\d*[1-9]"))
        expect(queue.locator("path.dead")).to_have_attribute("d", re.compile(r" 0\.0.*L\S+ 50\.0"))
        worker.join(PATIENCE)
        assert sent == [{"to": "ann"}]

        press(page.get_by_role("button", name="1 dead"))
        press(page.get_by_role("button", name=f"Delete job {other}"))
        press(page.get_by_role("button", name="Cancel"))
        press(page.get_by_role("button", name="Delete all"))
        assert aside(mail.size) == 1
        press(page.get_by_role("button", name="Delete 1 job"))
        assert outcomes(page, 2) == [f"Job {job} was retried.", "Deleted 1 dead letter."]
        assert aside(mail.size) == 0


def dead(queue):
    return [job.id for job in queue.jobs("dead")]


def test_a_button_that_is_pressed_twice_retries_one_job(member, aside, open_page):
    mail = member.client.queue("mail", int)
    jobs = [aside(fail, mail, number, "no such user") for number in range(6)]
    with visit(open_page, "--endpoints", member.url, fragment="#queue=mail", height=1200) as page:
        page.locator("#outcome").evaluate(RECORD_OUTCOMES)
        retried = [f"Job {job} was retried." for job in jobs[:3]]
        for place, clicks in enumerate((2, 1)):  # Some browsers report a double tap as two single clicks.
            retry = page.get_by_role("button", name=f"Retry job {jobs[place]}")
            retry.hover()
            # The page sends the second click itself, because a busy machine would delay one from here.
            retry.evaluate(CLICK_AGAIN, clicks)
            press(retry)
            expect(retry).to_have_count(0)
            page.wait_for_function("() => window.clickedAgain")
            assert outcomes(page, place + 1) == retried[: place + 1]

        page.get_by_role("button", name=f"Retry job {jobs[2]}").focus()
        page.keyboard.down("Enter")
        page.keyboard.down("Enter")
        expect(page.locator(".jobs > li:focus")).to_contain_text(f"Job {jobs[3]}")
        page.keyboard.down("Enter")
        page.keyboard.up("Enter")
        expect(page.get_by_role("button", name="3 waiting")).to_be_visible()
        assert outcomes(page, 3) == retried
        assert aside(dead, mail) == jobs[3:]


def middle(control):
    box = control.bounding_box()
    return box["x"] + box["width"] / 2, box["y"] + box["height"] / 2


def delayed(queue):
    return [job.id for job in queue.jobs("delayed")]


@pytest.mark.lengthy
@pytest.mark.parametrize("height", [600, 2000])  # The taller window cannot scroll.
def test_a_button_stays_under_the_pointer_while_lines_above_it_come_and_go(member, aside, open_page, height):
    mail = member.client.queue("mail", int)
    jobs = [aside(lambda hours=hours: mail.put(0, delay=3600 * hours)) for hours in range(1, 6)]
    with visit(open_page, "--endpoints", member.url, fragment="#queue=mail", height=height) as page:
        run_now, rows = page.get_by_role("button", name=f"Run now job {jobs[2]}"), page.locator(".jobs > li")
        run_now.hover()
        point = middle(run_now)
        jobs.append(aside(lambda: mail.put(0, delay=1800)))
        expect(rows).to_have_count(6)
        assert middle(run_now) == pytest.approx(point, abs=2)
        for job in (jobs.pop(), jobs.pop(0)):
            aside(mail.delete, job)
        expect(rows).to_have_count(4)
        assert middle(run_now) == pytest.approx(point, abs=2)

        page.locator("#outcome").evaluate(RECORD_OUTCOMES)
        page.mouse.click(*point)
        assert outcomes(page, 1) == [f"Job {jobs.pop(1)} was made available."]
        assert aside(delayed, mail) == jobs


@pytest.mark.lengthy
def test_a_button_that_has_taken_the_place_of_another_refuses_the_click(member, aside, open_page):
    mail = member.client.queue("mail", int)
    jobs = [aside(lambda hours=hours: mail.put(0, delay=3600 * hours)) for hours in range(1, 5)]
    with visit(open_page, "--endpoints", member.url, fragment="#queue=mail", height=2000) as page:
        first, second, third, _ = (page.get_by_role("button", name=f"Run now job {job}") for job in jobs)
        hit, refusal = first.evaluate(CHANGE_AND_CLICK)
        assert (hit, "did nothing" in refusal) == (f"Run now job {jobs[1]}", True)

        expect(first).to_be_visible()
        second.hover()
        point = middle(second)
        aside(mail.delete, jobs.pop(1))
        expect(second).to_have_count(0)
        aside(member.client.set("later").add, "x")
        expect(row(page, "Sizes", "later")).to_be_visible()  # The pointer has rested for another reading.
        third.evaluate(NOTE_CLICK)
        assert middle(third) == pytest.approx(point, abs=2)
        page.mouse.click(*point)
        assert not page.evaluate("window.isPressed")
        assert aside(delayed, mail) == jobs


def test_a_failed_poll_leaves_the_traceback_open_and_a_problem_can_be_dismissed(member, aside, open_page):
    aside(fail, member.client.queue("mail", int), 0, "no such user")
    with visit(open_page, "--endpoints", member.url, fragment="#queue=mail") as page:
        press(page.locator(".jobs summary"))
        page.route(re.compile(r"/(jobs|act)\?"), lambda route: route.fulfill(json={"problem": "no response"}))
        expect(page.get_by_text("The jobs cannot be read again: no response")).to_be_visible()
        page.locator("#toast").evaluate(DISMISS_PROBLEM)
        press(page.get_by_role("button", name="Retry job"))
        dismissed = page.wait_for_function("() => window.dismissed", timeout=1000 * PATIENCE).json_value()
        assert dismissed == {"text": "Problem: no response", "isOneLine": True, "rest": ""}
        page.unroute_all(behavior="wait")
        expect(page.get_by_text("cannot be read")).to_have_count(0)
        expect(page.locator(".jobs details code")).to_be_visible()


@pytest.mark.lengthy
def test_the_exact_match_is_first_and_its_name_leads_to_its_section(member, aside, open_on_phone):
    def fill():
        for number in range(31):
            fail(member.client.queue(f"tenant {number} orders", int), 0, "no such user")
        member.client.queue("orders", int).put(0, delay=3600)

    aside(fill)
    with visit(open_on_phone, "--endpoints", member.url, width=390, height=844) as page:
        page.get_by_label("Filter by name").fill("Orders")
        for section in ("Queues", "Sizes"):
            expect(row(page, section, "orders").first.get_by_role("rowheader")).to_have_text("orders")
        for _ in range(2):
            press(page.get_by_role("link", name="orders", exact=True))
            expect(page.locator("#queue h2")).to_be_in_viewport()


@pytest.mark.lengthy
def test_a_dialog_only_affects_what_it_was_opened_for(member, aside, open_page, monkeypatch):
    # A client in another language may use one owner for all its turns.
    monkeypatch.setattr("oarlock.library.access.Access.new_owner", lambda _: "host/1/owner")
    mail, lock = member.client.queue("mail", int), member.client.lock("report", ttl=3600)
    aside(fail, mail, 0, "no such user")
    aside(lock.__enter__)
    with visit(open_page, "--endpoints", member.url, fragment="#queue=mail") as page:
        dialog, outcome = page.get_by_role("dialog"), page.locator("#outcome")
        for verb, past in (("Delete", "deleted"), ("Retry", "retried")):
            press(page.get_by_role("button", name=f"{verb} all"))
            expect(dialog).to_contain_text(f"{verb} 1 job")
            aside(mail.clear_dead)
            other = aside(fail, mail, 1, "mailbox full")
            press(dialog.get_by_role("button", name=verb))
            expect(outcome).to_contain_text(f"nothing was {past}")
            assert aside(dead, mail) == [other]

        press(page.get_by_role("button", name="Unlock"))
        aside(lock.__exit__, None)
        lock = member.client.lock("report", ttl=3600)
        aside(lock.__enter__)
        press(dialog.get_by_role("button", name="Unlock"))
        expect(outcome).to_contain_text("has taken the lock again")
    aside(lock.__exit__, None)  # This raises if the lock was lost.


@pytest.fixture
def contended_lock(member, aside, monkeypatch):
    """A lock with a holder and a waiter. If it stayed held after a failure, later tests would wait for it."""
    monkeypatch.setattr("socket.gethostname", lambda: "web-7d4b9c6f5d-x2x7q")
    held, waiting = (member.client.lock("nightly-report", ttl=3600) for _ in range(2))
    aside(held.__enter__)
    waiter = threading.Thread(target=waiting.run, args=[lambda _: None], daemon=True)
    waiter.start()
    yield
    aside(held.__exit__, None)
    waiter.join(PATIENCE)


def test_the_page_is_legible_and_says_what_it_finds(member, aside, open_page, contended_lock):
    aside(fail, member.client.queue("accounts", int), 0, "no such user")
    with visit(open_page, "--endpoints", member.url, fragment="#queue=nope") as page:
        expect(page.get_by_text('There is no queue named "nope".')).to_be_visible()
        expect(page.locator("#headline")).to_have_text("The cluster works, but 1 queue needs attention.")
        expect(page.get_by_text("attention")).to_have_count(1)
        assert page.locator("#outcome").bounding_box()["height"] == 0
        expect(row(page, "Locks", "nightly-report").get_by_text("web-")).to_have_count(2)
        assert row(page, "Locks", "nightly-report").bounding_box()["height"] < 60
        for width in (1280, 800, 375):
            page.set_viewport_size({"width": width, "height": 800})
            assert page.locator("[aria-label=Locks] .wide-table").evaluate(
                "(e) => e.scrollWidth <= e.clientWidth"
            )

        page.get_by_label("Filter by name").fill(" accounts ")
        expect(page.get_by_text("No held locks match the filter.")).to_be_visible()
        expect(row(page, "Queues", "accounts")).to_be_visible()


def test_an_old_tab_advises_to_open_the_new_address(member, open_page):
    with closing(PortReservation()) as ports:
        options = "--endpoints", member.url, "--port", ports.take()
        with dashboard(*options) as address:
            page = open_page(address, ready="#headline:not(:empty)")
        advice = page.locator("#headline + .advice")
        expect(advice).to_contain_text("start it again")
        with dashboard(*options):
            expect(page.locator("#headline")).to_contain_text("no longer serves this address")
            expect(advice).to_contain_text("printed at its latest start")
            assert all("Failed to load resource" in error for error in open_page.leave())


@pytest.mark.lengthy
def test_markup_stays_text_among_20000_structures(member, aside, open_page):
    cluster, lost = member.client, threading.Event()

    def fill():
        fail(cluster.queue(HOSTILE, str), HOSTILE, HOSTILE)
        cluster.dict(f"dict {HOSTILE}").budget(0)
        for first in range(2, NAMES_MAX, 2000):
            with cluster.transaction() as steps:
                for number in range(first, min(first + 2000, NAMES_MAX)):
                    if number % 10 == 9:
                        steps.on(cluster.queue(f"tenant-{number}", int)).put(number, delay=86400)
                    else:
                        steps.on(cluster.set(f"users-{number}")).add("ann")

    aside(fill)
    held = cluster.lock(HOSTILE, ttl=3600, on_lost=lost.set)
    aside(held.__enter__)
    with visit(open_page, "--endpoints", member.url, width=400, scheme="dark") as page:
        expect(page.get_by_text("in 20,000 structures")).to_be_visible()
        expect(page.get_by_text("30 of 2,001 are shown")).to_be_visible()
        expect(page.get_by_text(f"The dict {f'dict {HOSTILE}'!r} is full")).to_be_visible()
        press(page.get_by_role("link", name=HOSTILE))
        expect(page.locator("#queue h2")).to_have_text(HOSTILE)
        expect(page.locator(".jobs summary")).to_have_text(f"LookupError: {HOSTILE}")
        press(row(page, "Locks", HOSTILE).get_by_role("button", name="Unlock"))
        expect(page.get_by_role("dialog")).to_contain_text(f"Take {HOSTILE} away")
        press(page.get_by_role("dialog").get_by_role("button", name="Unlock"))
        assert lost.wait(PATIENCE)
        assert page.locator("img, body script").count() == 0
        assert page.title().endswith("Oarlock dashboard")
        assert page.evaluate("document.querySelectorAll('*').length") < 2000
        assert page.evaluate("document.documentElement.scrollWidth") <= 400

        page.get_by_label("Filter by name").fill("TENANT-19999")
        expect(row(page, "Queues", "tenant")).to_have_text([re.compile("tenant-19999all delayed")])
    with pytest.raises(oarlock.LockLost):
        aside(held.__exit__, None)


def test_the_page_works_without_a_quorum(tmp_path, aside, open_page):
    def fill():
        with oarlock.sync.connect(cluster.client, request_timeout=PATIENCE) as client:
            fail(client.queue("mail", str), "ann", "no such user")
        cluster.wait_until_level()

    with ready_cluster(tmp_path / "cluster", "abc") as cluster:
        aside(fill)
        cluster.kill("b", "c")
        with visit(open_page, "--config", cluster.client) as page:
            expect(page.locator("#headline")).to_contain_text("it cannot reach a quorum")
            expect(row(page, "Queues", "mail")).to_contain_text("dead letters")
            expect(page.get_by_text("Certificates, roles and events need admin.toml.")).to_be_visible()
        with visit(open_page, "--config", cluster.admin, fragment="#queue=mail") as page:
            expect(page.locator("#headline.critical")).to_contain_text(re.compile("quorum", re.IGNORECASE))
            expect(page.locator("#staleness")).to_contain_text("may be outdated")
            expect(row(page, "Members", "does not answer")).to_have_count(2)
            expect(row(page, "Certificates", "in 400 days")).to_have_count(1)
            expect(page.get_by_role("region", name="Recent events")).to_contain_text("a ")
            expect(page.locator(".jobs summary")).to_have_text("LookupError: no such user")
            retry = page.get_by_role("button", name=re.compile("Retry job"))
            expect(retry).to_be_disabled()
            expect(page.locator("#attention")).to_have_text("1 queue needs attention.")

            cluster.start("b")
            expect(page.locator("#staleness")).to_be_empty()
            expect(row(page, "Members", "does not answer")).to_have_count(1)
            press(retry)
            expect(page.get_by_role("button", name="1 waiting")).to_be_visible()
