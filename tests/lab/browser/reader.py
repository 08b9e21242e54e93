"""What a reader does with the lab's page, shared by the tests and `tests.lab.check_site`."""

from __future__ import annotations

from collections.abc import Sequence
from urllib.parse import urlencode

from playwright.sync_api import Page

from oarlock.lab.lessons import Step


def link(lab: str, commands: Sequence[tuple[float, str]], moment: float, seed: int = 1) -> str:
    words = [("seed", seed), *(("do", f"{when} {text}") for when, text in commands), ("t", moment)]
    return f"{lab}#{urlencode(words)}"


def go(page: Page, moment: float) -> None:
    """Move the timeline's slider."""
    page.locator("#moment").evaluate(
        "(slider, moment) => { slider.value = moment; slider.dispatchEvent(new Event('input')); }", moment
    )


def members(page: Page) -> list[str]:
    """Return the accessible names of the members in the ring."""
    return page.locator("#ring .member").evaluate_all("all => all.map(one => one.getAttribute('aria-label'))")


def leader(page: Page) -> str:
    (label,) = (label for label in members(page) if ", leader" in label)
    return label.split(",")[0]


def label_of(step: Step) -> str:
    """Return the text of the button that leaves a step: its correct prediction, or its action."""
    return step.choices[step.correct] if step.choices else f"{step.action or 'Next'} ›"


def turn(page: Page, step: Step) -> None:
    page.get_by_role("button", name=label_of(step), exact=True).click()
