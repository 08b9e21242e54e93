"""Lessons as a learner goes through them: on a phone, and by keyboard alone."""

from collections.abc import Callable

import pytest
from playwright.sync_api import Page, expect

from oarlock.lab.lessons import Lesson, Step, basics, safety
from tests.lab.browser.conftest import Pages
from tests.lab.browser.reader import act, go, hidden, label_of, turn

pytestmark = pytest.mark.peers


def read(page: Page, lesson: Lesson, leave: Callable[[Step], None]) -> None:
    for scene in lesson.scenes:
        for step in scene.steps:
            expect(page.locator("#caption")).to_have_text(step.text.replace("*", ""))
            leave(step)
    expect(page.locator("#remember li")).to_have_text(list(lesson.remember))


@pytest.mark.lengthy
def test_a_first_visit_on_a_phone_starts_with_one_server_and_few_controls(
    lab: str, open_on_phone: Pages
) -> None:
    page = open_on_phone(lab, width=390)
    expect(page.get_by_role("button")).to_have_text(["‹ Back", "Next ›", "n1"])
    read(page, basics.WHY, lambda step: turn(page, step))
    page.select_option("#lesson", safety.WHO_MAY_WIN.name)
    expect(page.locator("#rules")).to_be_hidden()
    page.get_by_role("button", name="all controls").tap()
    expect(page.locator("#rules")).to_be_visible()
    assert page.evaluate("document.documentElement.scrollWidth <= 390"), "the page is too wide"


@pytest.mark.lengthy
def test_by_keyboard_alone(lab: str, open_page: Pages) -> None:
    page = open_page(f"{lab}#lesson={safety.DURABILITY.name}")

    def press(step: Step) -> None:
        for _ in range(50):
            if page.evaluate("document.activeElement.textContent") == label_of(step):
                page.keyboard.press("Enter")
                return
            page.keyboard.press("Tab")
        pytest.fail(f"the tab key does not lead to {label_of(step)!r}")

    read(page, safety.DURABILITY, press)
    expect(page.locator("#violation")).to_contain_text("election safety")


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("address", "selector", "text"),
    [
        ("snapshots&step=2", ".logs td", "▤"),
        ("snapshots&step=4", ".logs tr:nth-child(2) .snapshot", "▤"),
        ("new-member&step=2", "#ring .member.marked", "learner"),
        ("log-repair&step=4", "#ring .message", "2 entries"),
        ("durability&step=3", ".variables", "Variables of n2"),
        ("reads&step=9", "#ring .request", "x=1"),
    ],
)
def test_what_a_caption_names_is_shown(
    lab: str, open_page: Pages, address: str, selector: str, text: str
) -> None:
    page = open_page(f"{lab}#lesson={address}")
    expect(page.locator(selector, has_text=text).first).to_be_in_viewport()


@pytest.mark.parametrize("step", [2, 3])
def test_a_phone_shows_the_variables_that_a_caption_is_about(lab: str, open_page: Pages, step: int) -> None:
    page = open_page(f"{lab}#lesson=durability&step={step}", width=375, height=667)
    expect(page.locator(".variables")).to_contain_text("Variables of n2")
    assert page.locator(".variables").is_visible()
    assert hidden(page, ".variables td") == []


def test_the_reader_takes_over_a_cluster_with_all_rules(lab: str, open_page: Pages) -> None:
    page = open_page(f"{lab}#lesson=partition&step=13&controls=all")
    expect(page.locator("#caption")).to_contain_text("Your turn")
    act(page, 3, "cut off")
    expect(page.locator(".link.cut")).to_have_count(4)
    go(page, 9)
    expect(page.get_by_role("button", name="n3, leader")).to_have_count(0)
    expect(page.locator("#violation")).to_be_hidden()


def test_the_space_time_diagram_does_not_give_the_answer_away(lab: str, open_page: Pages) -> None:
    page = open_page(f"{lab}#lesson=who-may-win&step=3")
    page.get_by_role("tab", name="Space-time").dispatch_event("click")
    rows = page.locator("#space-time canvas").evaluate(
        """(canvas) => {
          const { width, height } = canvas;
          const { data } = canvas.getContext("2d").getImageData(0.6 * width, 0, 0.3 * width, height - 20);
          const painted = [...data].flatMap((alpha, at) => (at % 4 === 3 && alpha ? [at] : []));
          return new Set(painted.map((at) => Math.floor(at / (data.length / (height - 20))))).size;
        }"""
    )
    assert 3 <= rows <= 6, "the future has more than the thin lanes of the three members"


def test_a_prediction_is_judged_and_the_code_is_shown(lab: str, open_page: Pages) -> None:
    page = open_page(f"{lab}#lesson=who-may-win&step=3", animated=True)
    expect(page.locator("#story")).not_to_contain_text("would not vote")
    page.get_by_role("button", name="Yes, n3 asks first").click()
    expect(page.locator("#verdict")).to_have_text("Not quite. The answer is: No.")
    # The page ignores a click on a place that playback has only just changed, but not a key.
    page.get_by_role("button", name="Show the code").press("Enter")
    expect(page.locator("#code mark", has_text="up_to_date").first).to_be_visible()
    page.get_by_role("button", name="restart").press("Enter")
    page.get_by_role("button", name="Back to the lesson").press("Enter")
    expect(page.locator("#step")).to_contain_text("4 of")
