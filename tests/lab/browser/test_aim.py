"""A click does what the reader has aimed at, or nothing."""

import re

import pytest
from playwright.sync_api import expect

from tests.lab.browser.reader import act, link

pytestmark = pytest.mark.peers

THREE = [(0, "cluster 3"), (0.05, "time_out 1")]
WRITING = [*THREE, (1.9, "put x 1")]


def stay_quick(page):
    """Make every change count as recent, however slow the machine is."""
    page.evaluate("() => { performance.now = () => 1e9; }")


def stay_slow(page):
    """Let playback crawl, so that no message arrives before the test has reached for it."""
    page.locator("#speed").evaluate("(list) => list.add(new Option('crawl', '0.00001'))")
    page.select_option("#speed", "0.00001")


def click_again(page):
    page.mouse.down()
    page.mouse.up()


@pytest.mark.lengthy
@pytest.mark.parametrize(("label", "command"), [("stop", "crash+1"), ("add n4", "add+4")])
def test_a_double_click_is_one_action(lab, open_page, label, command):
    page = open_page(link(lab, THREE, 3))
    stay_quick(page)
    page.keyboard.press("1")
    sent = []
    page.route("**/advance", lambda route: (sent.append(route), route.continue_()))
    page.get_by_role("button", name=label, exact=True).click()
    expect(page).to_have_url(re.compile(re.escape(command)))  # the engine is quicker than the second click
    click_again(page)
    with page.expect_request(lambda request: "cut 2" in request.post_data):
        act(page, 2, "cut off")
    expect(page.locator(".link.cut").first).to_be_attached()
    assert len(sent) == 2


def test_a_double_click_on_next_answers_no_question(lab, open_page):
    page = open_page(f"{lab}#lesson=election&step=12")
    stay_quick(page)
    page.locator("#next").dblclick()
    expect(page.locator("#step")).to_contain_text("13 of")
    expect(page.locator("#choices")).to_be_visible()


def test_a_click_on_its_way_to_skip_answers_no_question(lab, open_page):
    page = open_page(f"{lab}#lesson=who-may-win&step=2&t=2.89", animated=True)
    stay_quick(page)
    skip = page.locator("#next").evaluate(
        "(next) => { next.click(); return next.getBoundingClientRect().toJSON(); }"
    )
    expect(page.locator("#choices")).to_be_visible()
    page.mouse.click(skip["right"] - 10, skip["top"] + 10)
    expect(page.locator("#step")).to_have_text("3 of 8")
    page.get_by_role("button", name="Yes, n3 asks first").click()  # no other button has been there
    expect(page.locator("#verdict")).to_contain_text("Not quite")


@pytest.mark.sampled(1)
@pytest.mark.parametrize("place", ["picture", "list"])
def test_reaching_for_a_message_pauses_the_run_so_that_it_can_be_dropped(lab, open_page, place):
    page = open_page(link(lab, WRITING, 1.905), animated=True)
    stay_slow(page)
    page.get_by_role("tab", name="Messages").dispatch_event("click")
    page.locator("#play").dispatch_event("click")
    if place == "picture":
        page.locator("#ring .message.commands[aria-label^='n1 to n2']").dispatch_event("click")
    drop = page.get_by_role("button", name="drop it" if place == "picture" else "message from n1 to n2")
    drop.hover()
    expect(page.locator("#play")).to_have_text("play")
    drop.click()
    expect(page.locator("#messages .lost")).to_contain_text("n1 to n2")


def test_a_tap_on_the_moving_list_of_messages_only_pauses_it(lab, open_on_phone):
    page = open_on_phone(link(lab, WRITING, 1.905), animated=True, width=390)
    stay_slow(page)
    page.get_by_role("tab", name="Messages").dispatch_event("click")
    page.locator("#play").dispatch_event("click")
    page.get_by_role("button", name="pause to drop the message from n1 to n2").tap()
    expect(page.locator("#play")).to_have_text("play")
    expect(page.locator("#messages button:visible")).to_have_text(["drop", "drop"])
