"""A reload, the browser's Back, a link and a saved file all lead to what the reader has seen."""

import re

import pytest
from playwright.sync_api import expect

from tests.lab.browser.reader import act, go, link, members

pytestmark = pytest.mark.peers

THREE = [(0, "cluster 3"), (0.05, "time_out 1")]


def expect_paused_at(page, clock):
    expect(page.locator("#clock")).to_have_text(clock)
    expect(page.locator("#play")).to_have_text("play")


@pytest.mark.lengthy
def test_a_reload_returns_to_the_paused_moment(lab, open_page):
    page = open_page(link(lab, THREE, 3), animated=True)
    page.locator("#play").click()
    expect(page.locator("#clock")).not_to_have_text("3.00 s")
    page.locator("#play").click()
    moment = float(page.url.rpartition("t=")[2])
    assert moment > 3
    page.reload()
    expect(page.locator("#clock")).not_to_be_empty()
    expect(page.locator("#play")).to_have_text("play")
    assert float(page.locator("#moment").input_value()) == pytest.approx(moment, abs=0.01)


@pytest.mark.lengthy
def test_the_address_follows_a_dragged_timeline_to_its_last_moment(lab, open_page):
    """Browsers refuse more than 200 changes of the address within ten seconds."""
    page = open_page(link(lab, THREE, 3), animated=True)
    page.locator("#moment").evaluate(
        """(slider) => { for (let step = 250; step >= 0; step--) {
          slider.value = step / 100;
          slider.dispatchEvent(new Event("input"));
        } }"""
    )
    expect(page).to_have_url(re.compile(r"t=0\.000$"))
    page.reload()
    expect_paused_at(page, "0.00 s")


def test_a_changed_lesson_survives_a_reload_and_back_returns_to_the_change(lab, open_page):
    page = open_page(f"{lab}#lesson=who-may-win&step=3")
    act(page, 2, "stop")
    expect(page).to_have_url(re.compile("crash.2"))
    page.reload()
    page.get_by_role("button", name="Back to the lesson").click()
    expect(page.locator("#step")).to_have_text("3 of 8")
    page.go_back()
    expect(page.get_by_role("button", name="n2, stopped")).to_be_visible()
    expect(page.get_by_role("button", name="Back to the lesson")).to_be_visible()


@pytest.mark.lengthy
def test_back_returns_from_a_lesson_to_the_run(lab, open_page):
    page = open_page(link(lab, THREE, 3))
    act(page, 1, "stop")
    expect(page.get_by_role("button", name="n1, stopped")).to_be_visible()
    go(page, 6)
    built = members(page)
    page.select_option("#lesson", "partition")
    expect(page.locator("#step")).to_have_text("1 of 15")
    page.go_back()
    expect_paused_at(page, "6.00 s")
    assert members(page) == built
    page.go_forward()
    expect(page.locator("#step")).to_have_text("1 of 15")


def test_a_link_to_an_early_moment_has_the_whole_run(lab, open_page):
    page = open_page(link(lab, [*THREE, (14, "crash 1")], 2))
    expect(page.locator("#moment")).to_have_attribute("max", "24")
    page = open_page(link(lab, [*THREE, (14, "crash 1")], 15))
    go(page, 2)
    page.get_by_role("button", name="share").click()
    page = open_page(page.get_by_role("textbox", name="link").input_value().replace("?", "?shared"))
    expect_paused_at(page, "2.00 s")
    expect(page.locator("#moment")).to_have_attribute("max", "25")


@pytest.mark.parametrize("fragment", ["seed=5&do=0+cluster+5&do=2+cra", "seed=5&d"])
def test_a_link_that_is_cut_off_is_called_damaged(lab, open_page, fragment):
    page = open_page(f"{lab}#{fragment}")
    expect(page.get_by_role("alert")).to_have_text(re.compile(r"^This link is damaged.{0,60}$"))
    open_page.errors.clear()  # the browser reports the refused request too


def test_a_saved_file_opens_at_its_moment_and_keeps_another_over_a_reload(lab, open_page, tmp_path):
    page = open_page(link(lab, THREE, 3))
    with page.expect_download() as download:
        page.get_by_role("button", name="save").click()
    download.value.save_as(tmp_path / "run.html")
    page = open_page((tmp_path / "run.html").as_uri(), animated=True)
    expect_paused_at(page, "3.00 s")
    go(page, 5)
    page.reload()
    expect_paused_at(page, "5.00 s")
