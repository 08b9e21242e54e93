"""What a reader does with the lab's page, shared by the tests and `tests.lab.check_site`."""

import re
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from urllib.parse import urlencode

from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Browser, Page, Playwright

from oarlock.lab.lessons import Step

LAPTOPS = [(1366, 657), (1280, 720), (1440, 790)]
PHONE = (375, 667)
"""The sizes of the windows in which the lab has to fit."""

TEXT = """() => {
  const hints = [...document.querySelectorAll("main :is([title], [aria-label])")]
    .filter((each) => each.checkVisibility() && !each.disabled)
    .flatMap((each) => [each.getAttribute("title"), each.getAttribute("aria-label")]);
  const lines = [...document.querySelectorAll("header nav, main")]
    .flatMap((each) => each.innerText.split("\\n"));
  const list = (texts) => texts.map((text) => text?.trim()).filter(Boolean).join(" | ");
  return `${list(lines)}\\nTooltips and accessible names: ${list([...new Set(hints)])}`;
}"""
"""A script that returns the visible text of the page, except the menu of lessons."""

OVERLAPS = """() => {
  const boxes = (selector) => [...document.querySelectorAll(selector)]
    .filter((each) => each.textContent || each.matches("rect, circle"))
    .filter((each) => each.checkVisibility({ visibilityProperty: true }))
    .map((each) => [each.textContent || each.parentNode.ariaLabel, each.getBoundingClientRect()]);
  const labels = "#ring :is(.role, .title, .term, .client, .request), #logs small, header :is(h1, button)";
  const all = boxes(`${labels}, .link text, #ring .message > :is(rect, circle):not(.reach)`);
  const found = all.flatMap(([text, a], place) => all.slice(place + 1)
    .filter(([, b]) => Math.min(a.right, b.right) - Math.max(a.left, b.left) > 2
                    && Math.min(a.bottom, b.bottom) - Math.max(a.top, b.top) > 4)
    .map(([other]) => `${text} overlaps ${other}`));
  for (const [text, box] of boxes(`${labels}, #lesson-step *`)) {
    if (box.left < 0 || box.right > innerWidth) found.push(`${text} is cut off`);
  }
  for (const each of document.querySelectorAll(".logs .entry")) {
    if (each.scrollWidth > each.clientWidth + 1) found.push(`the entry ${each.textContent} is cut off`);
  }
  const controls = document.querySelector(".play");
  if (controls.scrollWidth > controls.clientWidth) found.push("the timeline's controls do not fit");
  if (document.getElementById("lesson-step").offsetHeight > innerHeight / 2) {
    found.push("the caption covers half of the screen");
  }
  if (document.documentElement.scrollWidth > innerWidth) found.push("the page scrolls sideways");
  return found;
}"""
"""A script that lists the labels and messages that overlap or are cut off."""


def launch(playwright: Playwright) -> Browser:
    """Start Chromium without traffic of its own, and without its emulated GPU, which only costs CPU time."""
    flags = ["--disable-gpu", "--disable-software-rasterizer", "--no-first-run", "--disable-quic"]
    flags += ["--disable-background-networking", "--disable-component-update", "--disable-sync"]
    return playwright.chromium.launch(executable_path=shutil.which("chromium"), args=flags)


def violations(page: Page, selector: str = "html") -> list[str]:
    """Return what axe reports about a part of the page. Unlike `Axe.run`, this loads axe once per page."""
    if not page.evaluate("'axe' in window"):
        page.evaluate(Axe().axe_script)
    return page.evaluate(
        """async (selector) => (await axe.run(selector, { resultTypes: ["violations"] })).violations
          .map(({ id, nodes }) => `${id}: ${nodes[0].html} ${nodes[0].failureSummary}`)""",
        selector,
    )


def hidden(page: Page, selector: str) -> list[str]:
    """Return the elements that the page draws, but that are off the screen, scrolled away or covered."""
    return page.evaluate(
        """(selector) => [...document.querySelectorAll(selector)].filter((each) => {
          if (!each.checkVisibility()) return false;
          const { left, top, right, bottom } = each.getBoundingClientRect();
          if (left < 0 || top < 0 || right > innerWidth || bottom > innerHeight + 0.5) return true;
          const owner = (element) => element?.closest("#menu, section, #tabs");
          const at = (part) => document.elementFromPoint((left + right) / 2, top + part * (bottom - top));
          return [0.25, 0.85].some((part) => owner(at(part)) !== owner(each));
        }).map((each) => `${each.closest("[aria-label]").ariaLabel}: ${each.textContent} is hidden`)""",
        selector,
    )


@contextmanager
def running_lab() -> Iterator[str]:
    """Run `oarlock lab` as a user starts it, and yield its address."""
    program = [sys.executable, "-u", "-m", "oarlock.cli", "lab", "--no-browser", "--port", "0"]
    with subprocess.Popen(program, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            address = re.search(r"http://\S+", process.stdout.readline())
            assert address is not None
            yield address[0]
        finally:
            process.terminate()
            process.communicate()
        assert process.returncode == 0


def link(lab: str, commands: Sequence[tuple[float, str]], moment: float, seed: int = 1) -> str:
    words = [("seed", seed), *(("do", f"{when} {text}") for when, text in commands), ("t", moment)]
    return f"{lab}#{urlencode(words)}"


def go(page: Page, moment: float) -> None:
    """Move the timeline's slider."""
    page.locator("#moment").evaluate(
        "(slider, moment) => { slider.value = moment; slider.dispatchEvent(new Event('input')); }", moment
    )


def act(page: Page, member: int, label: str) -> None:
    """Select a member by its key, and press a button of its panel."""
    page.locator("body").dispatch_event("keydown", {"key": str(member), "bubbles": True})
    page.locator("#chosen").get_by_role("button", name=label, exact=True).click()


def show_logs(page: Page) -> None:
    """On a phone, switch from the selection to the logs."""
    if page.locator("#logs").is_hidden():
        page.get_by_role("button", name="show logs").click()


def members(page: Page) -> list[str]:
    """Return the accessible names of the members in the ring."""
    names = page.locator("#ring .member").evaluate_all("all => all.map(one => one.ariaLabel)")
    return [each.partition("; shown as ")[0] for each in names]


def leader(page: Page) -> str:
    (label,) = (label for label in members(page) if ", leader" in label)
    return label.split(",")[0]


def label_of(step: Step) -> str:
    """Return the text of the button that leaves a step: its correct prediction, or its action."""
    return step.choices[step.correct] if step.choices else f"{step.action or 'Next'} ›"


def turn(page: Page, step: Step | None) -> None:
    """Leave a step, or with None the summary. This is much cheaper than a click with the mouse."""
    page.evaluate(
        """(label) => [...document.querySelectorAll(".steps button")]
          .find((button) => button.checkVisibility() && button.textContent === label).click()""",
        label_of(step) if step else "Next lesson ›",
    )
