"""A lesson from its first step to the answer: on a phone, by keyboard alone, and without motion."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from playwright.sync_api import Page, expect

from oarlock.lab.lessons import LESSONS
from tests.lab.browser.conftest import Pages

NUMBER = 7
LESSON = LESSONS[NUMBER - 1]


def read(page: Page, turn: Callable[[], None]) -> None:
    """Turn the steps over and compare them, then reveal the answer."""
    caption = page.locator("#caption")
    expect(caption).to_have_text(LESSON.title)
    page.locator("#speed").press("Home")  # so slow that no step is reached before the test looks
    for _, text, _ in LESSON.captions:
        turn()
        if page.locator("#play").inner_text() == "pause":
            turn()  # a second time skips the way
        expect(caption).to_have_text(text)
    turn()
    expect(caption).to_have_text(LESSON.question)


def test_on_a_phone(lab: str, open_page: Pages) -> None:
    page = open_page(
        f"{lab}#lesson={NUMBER}", viewport={"width": 390, "height": 844}, is_mobile=True, has_touch=True
    )
    read(page, page.get_by_role("button", name="Next ›").tap)
    page.get_by_role("button", name="Answer", exact=True).tap()
    expect(page.get_by_text(LESSON.answer)).to_be_visible()
    for tab in page.get_by_role("tab").all():
        tab.tap()
        panel = page.locator(f"#{tab.get_attribute('aria-controls')}")
        expect(panel).to_be_visible()
    assert page.evaluate("document.documentElement.scrollWidth <= innerWidth"), (
        "the page is wider than the phone"
    )


def test_by_keyboard_alone(lab: str, open_page: Pages) -> None:
    page = open_page(f"{lab}#lesson={NUMBER}")

    def press(button: str) -> None:
        """Go to a button with the tab key, and press it."""
        for _ in range(50):
            if page.evaluate("document.activeElement.textContent") == button:
                page.keyboard.press("Enter")
                return
            page.keyboard.press("Tab")
        pytest.fail(f"the tab key does not lead to {button!r}")

    read(page, lambda: press("Next ›"))
    press("Answer")
    expect(page.get_by_text(LESSON.answer)).to_be_visible()
    press("Try it")
    expect(page.get_by_role("button", name="Back to the lesson")).to_be_visible()
    page.keyboard.press("End")
    expect(page.locator("#caption")).to_contain_text("Broken: leader step-down")
    press("‹ Back to the lesson")
    expect(page.locator("#caption")).to_have_text(LESSON.question)


def test_without_motion(lab: str, open_page: Pages) -> None:
    page = open_page(f"{lab}#lesson={NUMBER}", reduced_motion="reduce")
    next_ = page.get_by_role("button", name="Next ›")

    def turn() -> None:
        next_.click()
        expect(page.locator("#play")).to_have_text("play")

    read(page, turn)
