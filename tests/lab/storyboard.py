"""Writes a screenshot and the visible text of every step of every lesson, for a proofreader.

python -m tests.lab.storyboard FOLDER
"""

import argparse
from pathlib import Path

from playwright.sync_api import expect, sync_playwright

from oarlock.lab.lessons import LESSONS
from tests.lab.browser.reader import TEXT, launch, running_lab, turn


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("folder", type=Path)
    folder = parser.parse_args().folder
    folder.mkdir(parents=True, exist_ok=True)
    expect.set_options(timeout=60_000)
    with running_lab() as lab, sync_playwright() as playwright, (folder / "text.txt").open("w") as text:
        browser = launch(playwright)
        page = browser.new_page(viewport={"width": 1280, "height": 900}, reduced_motion="reduce")
        page.goto(lab)
        for number, lesson in enumerate(LESSONS, 1):
            steps = [step for scene in lesson.scenes for step in scene.steps]
            for position, step in enumerate([*steps, None], 1):
                expect(page.locator("#step")).to_have_text(f"{position} of {len(steps) + 1}")
                name = f"{number:02}-{lesson.name}-{position:02}.png"
                page.screenshot(path=folder / name, full_page=True)
                text.write(f"==== {name}: {lesson.title}\n{page.evaluate(TEXT)}\n\n")
                if step or lesson is not LESSONS[-1]:
                    turn(page, step)
        browser.close()


if __name__ == "__main__":
    main()
