"""The lab is played on one screen, on small laptops and on a phone, and the reader can act in the picture."""

import re

import pytest
from playwright.sync_api import expect

from oarlock.lab.lessons import CHAPTERS
from tests.lab.browser.reader import LAPTOPS, OVERLAPS, PHONE, hidden, leader, link, turn, violations

pytestmark = pytest.mark.peers

SMALL_LAPTOP = LAPTOPS[0]
SCREENS = [*LAPTOPS, PHONE]
FIVE = [(0, "cluster 5"), (2, "put x 1")]


def screens(sizes):
    return pytest.mark.parametrize("screen", sizes, ids=lambda size: f"{size[0]}x{size[1]}")


@pytest.fixture
def visit(request, screen):
    """Opens an address on the test's screen."""
    pages = request.getfixturevalue("open_on_phone" if screen == PHONE else "open_page")
    return lambda address: pages(address, width=screen[0], height=screen[1])


def press(page, x, y):
    """Tap or click. Unlike a locator's `click`, this does not scroll to its target first."""
    if page.viewport_size["width"] == PHONE[0]:
        page.touchscreen.tap(x, y)
    else:
        page.mouse.click(x, y)


def centre(locator):
    box = locator.bounding_box()
    return box["x"] + box["width"] / 2, box["y"] + box["height"] / 2


def circle(page, name):
    return page.get_by_role("button", name=re.compile(f"^{name},")).locator(".body")


def link_between(page, one, other):
    return page.locator(f".link[aria-label^='link between {one} and {other}']")


def middle(page, one, other):
    (x1, y1), (x2, y2) = centre(circle(page, one)), centre(circle(page, other))
    return (x1 + x2) / 2, (y1 + y2) / 2


@pytest.mark.lengthy
@pytest.mark.parametrize(
    ("screen", "size"), [*((screen, 5) for screen in SCREENS), (SMALL_LAPTOP, 9), (PHONE, 9)], ids=str
)
def test_the_cluster_the_actions_and_the_play_button_stay_in_view(lab, visit, screen, size):
    page = visit(link(lab, [(0, f"cluster {size}"), (2, "put x 1")], 3))
    wanted = ".member .body, #menu button, #chosen button, #chosen input, #ring .acts button, #play"
    if screen != PHONE:
        wanted += ", .logs .entry"
    places = [centre(circle(page, f"n{number}")) for number in range(1, size + 1)]
    for number, place in enumerate(places, 1):
        press(page, *place)
        expect(page.get_by_role("list", name=f"Actions of n{number}")).to_be_visible()
        assert hidden(page, wanted) == []
        assert centre(circle(page, f"n{number}")) == place, "the picture has moved"
        menu = page.locator("#menu").bounding_box()
        gap_x = max(menu["x"] - place[0], place[0] - menu["x"] - menu["width"])
        gap_y = max(menu["y"] - place[1], place[1] - menu["y"] - menu["height"])
        assert max(gap_x, gap_y) < 70, "the actions are not beside the member"
    assert page.evaluate("scrollY") == 0


@pytest.mark.lengthy
@screens([PHONE])
def test_a_phone_shows_the_logs_or_the_selection_below_the_picture(lab, visit):
    page = visit(link(lab, FIVE, 3))
    assert hidden(page, ".logs .entry") == []
    press(page, *centre(circle(page, "n2")))
    expect(page.locator("#logs")).to_be_hidden()
    press(page, *centre(page.get_by_role("button", name="show logs")))
    expect(page.locator("#chosen")).to_be_hidden()
    expect(page.locator("#logs")).to_be_visible()
    assert hidden(page, ".logs .entry, .member .body, #play") == []


@pytest.mark.lengthy
@screens([SMALL_LAPTOP, PHONE])
def test_a_pointer_cuts_and_restores_a_link_and_stops_a_member(lab, visit):
    page = visit(link(lab, FIVE, 3))
    x, y = middle(page, "n3", "n4")
    for cut in (1, 0):
        press(page, x, y + 8)  # a finger misses the thin line
        expect(link_between(page, "n3", "n4")).to_have_class("link cut" if cut else "link fine")
        expect(page.locator(".link.cut")).to_have_count(cut)
        page.wait_for_timeout(600)  # a quicker click in the same place does not count
    name = leader(page)
    for action, outcome in (("write", "log to 4"), ("stop", "stopped"), ("restart", "follower")):
        press(page, *centre(circle(page, name)))
        press(page, *centre(page.get_by_role("button", name=f"{name}: {action}")))
        expect(page.get_by_role("button", name=re.compile(f"^{name},.* {outcome}"))).to_be_visible()
        expect(page.locator("#menu")).to_be_hidden()
    assert page.evaluate("scrollY") == 0


@screens([PHONE])
def test_the_tap_that_closes_the_actions_cuts_no_link(lab, visit):
    page = visit(link(lab, FIVE, 3))
    press(page, *centre(circle(page, "n2")))
    expect(page.locator("#menu")).to_be_visible()
    press(page, *middle(page, "n4", "n5"))
    expect(page.locator("#menu")).to_be_hidden()
    press(page, *middle(page, "n1", "n5"))
    expect(link_between(page, "n1", "n5")).to_have_class("link cut")
    expect(page.locator(".link.cut")).to_have_count(1)


@pytest.mark.lengthy
@screens([SMALL_LAPTOP, PHONE])
def test_the_keyboard_cuts_a_link_and_stops_a_member(lab, visit):
    page = visit(link(lab, FIVE, 3))

    def tab_to(name):
        for _ in range(30):
            page.keyboard.press("Tab")
            if (page.evaluate("document.activeElement.ariaLabel") or "").startswith(name):
                return
        pytest.fail(f"the tab key does not lead to {name!r}")

    page.keyboard.press("3")
    tab_to("link between n3 and n4")
    page.keyboard.press("Enter")
    expect(link_between(page, "n3", "n4")).to_have_class("link cut")
    page.keyboard.press("Space")
    expect(link_between(page, "n3", "n4")).to_have_class("link fine")
    tab_to("n5,")
    page.keyboard.press("Enter")
    page.keyboard.press("ArrowDown")
    expect(page.get_by_role("button", name="n5: cut off")).to_be_focused()
    assert violations(page, "#screen") == []
    page.keyboard.press("Escape")
    expect(page.locator("#menu")).to_be_hidden()
    page.keyboard.press("Enter")
    page.keyboard.press("Enter")
    expect(page.get_by_role("button", name="n5, stopped")).to_be_focused()
    assert page.evaluate("scrollY") == 0


@screens([SMALL_LAPTOP])
def test_a_second_click_before_the_engine_has_answered_keeps_the_first(lab, visit):
    page = visit(link(lab, FIVE, 3))
    held = []
    page.route("**/advance", lambda route: route.continue_() if held else held.append(route))
    with page.expect_request("**/advance"):
        press(page, *middle(page, "n3", "n4"))
    press(page, *middle(page, "n1", "n2"))
    expect(page.locator(".link.cut")).to_have_count(2)
    held[0].continue_()


@screens([SMALL_LAPTOP])
def test_a_lesson_cannot_be_changed_before_it_has_introduced_the_actions(lab, visit):
    page = visit(f"{lab}#lesson=partition&step=1")
    press(page, *centre(circle(page, "n1")))
    expect(page.locator("#menu")).to_be_hidden()
    expect(page.locator(".link")).to_have_count(10)
    expect(page.locator(".link[role]")).to_have_count(0)


@screens([SMALL_LAPTOP])
def test_the_variables_are_below_the_logs_from_the_first_picture_on(lab, visit):
    page = visit(link(lab, FIVE, 3))
    expect(page.locator("#logs .variables")).to_be_visible()
    assert hidden(page, ".variables") == []


INTRODUCED = {"time": "#time canvas", "playback": "#play", "story": "#tabs", "actions": "#chosen button"}
"""The controls that a step talks about if it reveals them."""


@screens(SCREENS)
def test_every_step_of_a_lesson_shows_what_it_is_about(lab, visit, screen):
    lessons = [lesson for chapter in CHAPTERS.values() for lesson in chapter]
    if screen not in (SMALL_LAPTOP, PHONE):  # these screens have more room, so a sample is enough
        lessons = [each for each in lessons if each.name in ("partition", "no-majority", "joint-consensus")]
    page = visit(f"{lab}#lesson={lessons[0].name}")
    problems = []
    for lesson in lessons:
        page.evaluate("(name) => { location.hash = `lesson=${name}`; }", lesson.name)
        steps = [step for scene in lesson.scenes for step in scene.steps]
        expect(page.locator("#caption")).to_have_text(steps[0].text.replace("*", ""))
        for number, step in enumerate(steps, 1):
            wanted = ["#caption", ".steps button", ".member .body", ".client rect"]
            wanted += [INTRODUCED[part] for part in step.reveals.split() if part in INTRODUCED]
            if step.reveals != "actions":
                wanted.append(".logs :is(.entry, .marked, .machine)")
            found = hidden(page, ", ".join(wanted)) + page.evaluate(OVERLAPS)
            if indexes := [mark for mark in step.marks.split() if mark.isdigit()]:
                marked = page.locator(".logs .marked").all_text_contents()
                found += [f"index {index} is not shown" for index in indexes if index not in marked]
            problems += [f"{lesson.name}, step {number}: {each}" for each in found]
            turn(page, step)
    assert not problems, "\n".join(problems)
