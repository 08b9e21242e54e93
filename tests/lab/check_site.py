"""Checks the static lab in Chromium. Takes a few minutes, so it runs on demand.

    python -m tests.lab.check_site FOLDER [--screenshots FOLDER] [--only CHECK]

FOLDER is the output of `scripts/build_lab.py`. It is served from a sub-path by a plain static server.
"""

from __future__ import annotations

import argparse
import re
import shutil
import tempfile
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Browser, Page, expect, sync_playwright

from oarlock.lab.advance import advance
from oarlock.lab.examples import EXAMPLES
from oarlock.lab.lessons import CHAPTERS, LESSONS, Lesson
from oarlock.lab.rules import RULES
from tests.lab.browser.reader import link, members, turn
from tests.lab.storms import storm

PREFIX = "/some/sub-path/lab/"
DESKTOP, PHONE = {"width": 1280, "height": 900}, {"width": 390, "height": 844}
LOOKS = {
    f"{device}-{scheme}": (size, scheme)
    for device, size in (("desktop", DESKTOP), ("phone", PHONE))
    for scheme in ("light", "dark")
}
JARGON = [
    "acknowledg",
    "appendentries",
    "applied",
    "campaign",
    "candidate",
    "client",
    "cluster",
    "command",
    "commit",
    "compact",
    "configuration",
    "consensus",
    "durable",
    "election",
    "entr",
    "follower",
    "heartbeat",
    "index",
    "leader",
    "learner",
    "lease",
    "linearizable",
    "link",
    "log",
    "majority",
    "match_index",
    "member",
    "next_index",
    "no-op",
    "partition",
    "pre-candidate",
    "pre-vote",
    "quorum",
    "replica",
    "server",
    "snapshot",
    "term",
    "timeline",
    "timeout",
    "timer",
    "truncat",
    "voter",
]
"""Beginnings of words that the first five lessons may only show once a caption has defined them."""

OVERLAPS = """() => {
  const boxes = (selector) => [...document.querySelectorAll(selector)]
    .filter((each) => each.textContent && each.checkVisibility({ visibilityProperty: true }))
    .map((each) => [each.textContent, each.getBoundingClientRect()]);
  const labels = "#ring :is(.role, .title, .term, .client, .request), #logs small, header :is(h1, button)";
  const all = boxes(labels);
  const found = all.flatMap(([text, a], place) => all.slice(place + 1)
    .filter(([, b]) => Math.min(a.right, b.right) - Math.max(a.left, b.left) > 2
                    && Math.min(a.bottom, b.bottom) - Math.max(a.top, b.top) > 4)
    .map(([other]) => `${text} overlaps ${other}`));
  for (const [text, box] of boxes(`${labels}, #lesson-step *`)) {
    if (box.left < 0 || box.right > innerWidth) found.push(`${text} is cut off`);
  }
  if (document.documentElement.scrollWidth > innerWidth) found.push("the page scrolls sideways");
  return found;
}"""


class _Files(SimpleHTTPRequestHandler):
    def translate_path(self, path: str) -> str:
        return super().translate_path(path.removeprefix(PREFIX[:-1]) if path.startswith(PREFIX) else "/none")

    def log_message(self, *_: object) -> None: ...


class Checks:
    """Each `check_` method reports its failures in `problems`, or raises."""

    def __init__(self, browser: Browser, url: str, screenshots: Path | None) -> None:
        self.problems: list[str] = []
        self._browser, self._url, self._screenshots = browser, url, screenshots

    def _open(self, *, python: bool, **options: Any) -> Page:
        context = self._browser.new_context(viewport=DESKTOP, **options)
        context.set_default_timeout(120_000)
        context.on("request", lambda sent: self._expect(sent.url.startswith(self._own()), sent.url[:200]))
        context.on("response", lambda got: self._expect(got.status < 400, f"{got.status} {got.url}"))
        context.on("weberror", lambda error: self.problems.append(str(error.error)))
        context.on("console", lambda said: self._expect(said.type not in ("error", "warning"), said.text))
        if not python:  # this also shows that lessons do not need Python
            context.add_init_script("Object.defineProperty(navigator.connection, 'saveData', {value: true})")
        return context.new_page()

    def _own(self) -> tuple[str, ...]:
        return self._url, "blob:", "data:", "file:"

    def _expect(self, claim: bool, problem: str) -> None:
        if not claim:
            self.problems.append(problem)

    def _inspect(self, page: Page, name: str, *, thorough: bool) -> None:
        """Look for overlaps on a desktop and a phone. If `thorough`, also run axe and take screenshots."""
        for look, (size, scheme) in LOOKS.items():
            if scheme == "dark" and not thorough:
                continue
            page.set_viewport_size(size)
            page.emulate_media(color_scheme=scheme)
            page.evaluate("dispatchEvent(new Event('resize')), scrollTo(0, 0)")
            self.problems += [f"{name}, {look}: {problem}" for problem in page.evaluate(OVERLAPS)]
            if thorough and look in ("desktop-light", "phone-dark"):
                found = Axe().run(page)
                self._expect(not found.violations_count, f"{name}, {look}: {found.generate_report()}")
            if thorough and self._screenshots:
                page.screenshot(path=self._screenshots / f"{name}.{look}.png", full_page=True)

    def check_first_visit(self) -> None:
        page = self._open(python=True)
        page.add_init_script(
            """new MutationObserver((_, observer) => {
              if (!document.querySelector("#ring .member")) return;
              observer.disconnect();
              requestAnimationFrame(() => window.first = [performance.now(), performance.getEntries()
                .reduce((sum, entry) => sum + (entry.transferSize ?? 0), 0)]);
            }).observe(document, { childList: true, subtree: true });"""
        )
        page.goto(self._url)
        milliseconds, size = page.wait_for_function("window.first").json_value()
        print(f"  first picture after {milliseconds:.0f} ms and {size / 1000:.0f} kB, uncompressed")
        self._expect(milliseconds <= 1000 and size <= 300_000, "the first picture is too slow or too large")
        expect(page.get_by_role("progressbar")).to_be_visible()
        page.get_by_role("button", name="Write x = 1").click()
        expect(page.locator("#requests")).to_have_text("Client to n1: write x=1 → done")
        expect(page.get_by_role("progressbar")).to_be_hidden()
        page.context.close()

    def check_lessons(self) -> None:
        page = self._open(python=False, reduced_motion="reduce")
        page.goto(self._url)
        defined = ""
        for lesson in LESSONS:
            steps = [step for scene in lesson.scenes for step in scene.steps]
            for position, step in enumerate(steps):
                expect(page.locator("#caption")).to_have_text(step.text.replace("*", ""))
                defined += " " + " ".join(step.text.lower().split("*")[1::2])
                self._check_words(page, lesson, position, defined)
                if step.code:
                    page.get_by_role("button", name="Show the code").click()
                    expect(page.locator("#code h2")).to_contain_text(step.code)
                name = f"{LESSONS.index(lesson) + 1:02}-{lesson.name}-{position + 1:02}"
                self._inspect(page, name, thorough=position == len(steps) * 2 // 3)
                turn(page, step)
            expect(page.locator("#remember li")).to_have_text(list(lesson.remember))
            self._check_words(page, lesson, len(steps), defined)
            if lesson is not LESSONS[-1]:
                page.get_by_role("button", name="Next lesson").click()
        page.context.close()

    def _check_words(self, page: Page, lesson: Lesson, position: int, defined: str) -> None:
        if lesson in CHAPTERS["The basics"]:
            shown = page.evaluate(
                """() => { const code = document.getElementById("code"); code.hidden = true;
                const text = document.querySelector("main").innerText; code.hidden = false; return text; }"""
            )
            for word in JARGON:
                early = re.search(rf"\b{word}", f"{lesson.title} {shown}".lower()) and word not in defined
                self._expect(not early, f"{lesson.name}, step {position + 1}: {word!r} is not yet defined")

    def check_python(self) -> None:
        page = self._open(python=True, reduced_motion="reduce")
        page.goto(link(self._url, [(0, "cluster 5"), (0.05, "time_out 1")], 1))
        page.get_by_role("button", name="n1, leader").click()
        page.get_by_role("button", name="stop", exact=True).click()
        page.get_by_role("button", name="to the end").click()
        expect(page.locator("#ring .member.leader")).to_contain_text("term 3")
        page.locator("#story button", has_text="is elected leader of term 3").click()
        expect(page.locator("#code .rule")).to_contain_text("Figure 2, candidates")
        self._inspect(page, "free-play", thorough=True)
        page.set_viewport_size(DESKTOP)
        self._check_sharing(page)
        runs = [(scene.commands, scene.until, scene.seed) for each in LESSONS for scene in each.scenes]
        runs += [((*each.commands, (0, f"without {name}")), each.until, 1) for name, each in EXAMPLES.items()]
        runs += [(storm(seed, 10), 10, seed) for seed in range(5)]  # after the rules have been restored
        for commands, until, seed in runs:
            digest = page.evaluate(
                "async (request) => (await (await import('./source.js')).advance(request)).digest",
                {"commands": [list(command) for command in commands], "until": until, "seed": seed},
            )
            self._expect(digest == advance(commands, until, seed)["digest"], f"another digest: {commands}")
        print(f"  compared the digests of {len(runs)} runs with CPython's")
        for rule in RULES.values():
            page.locator("#rules").click()
            page.get_by_role("button", name=f"example without the rule: {rule.sentence}").click()
            expect(page.locator("#rules")).to_contain_text(rule.sentence)
            page.get_by_role("button", name="to the end").click()
            expect(page.locator("#violation")).to_contain_text("Violated")
        page.get_by_label("key=value to write").fill("<b>=1")
        page.get_by_role("button", name="write", exact=True).click()
        expect(page.get_by_role("alert")).to_contain_text("'<b>' is not a name")
        page.context.close()

    def check_without_python(self) -> None:
        """If Python cannot be loaded, the page says so, and lessons still work."""
        context = self._browser.new_context()
        context.route("**/*.wasm", lambda route: route.fulfill(status=404))
        page = context.new_page()
        page.goto(link(self._url, [(0, "cluster 3")], 1))
        expect(page.get_by_role("alert")).to_contain_text("could not load pyodide.asm.wasm")
        page.select_option("#lesson", "partition")
        expect(page.locator("#ring .member")).to_have_count(5)
        context.close()

    def _check_sharing(self, page: Page) -> None:
        page.get_by_role("button", name="share").click()
        shared = page.get_by_role("textbox", name="link").input_value()
        page.get_by_role("button", name="close").click()
        other = page.context.new_page()
        other.goto(shared)
        expect(other.locator("#ring .member")).to_have_count(5)
        self._expect(members(other) == members(page), "a shared link shows another moment")
        with page.expect_download() as download, tempfile.TemporaryDirectory() as folder:
            page.get_by_role("button", name="save").click()
            download.value.save_as(file := Path(folder, "run.html"))
            other.goto(file.as_uri())
            other.locator("#story button", has_text="n1 is elected").click()
            expect(other.locator("#code .rule")).to_contain_text("Figure 2, candidates")
        other.close()


def main() -> int:
    names = [name.removeprefix("check_") for name in vars(Checks) if name.startswith("check_")]
    parser = argparse.ArgumentParser(description="Check the static lab in Chromium.")
    parser.add_argument("folder", type=Path)
    parser.add_argument("--screenshots", type=Path)
    parser.add_argument("--only", choices=names, action="append")
    arguments = parser.parse_args()
    expect.set_options(timeout=120_000)
    handler = partial(_Files, directory=arguments.folder)
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server, sync_playwright() as playwright:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
        checks = Checks(browser, f"http://127.0.0.1:{server.server_port}{PREFIX}", arguments.screenshots)
        try:
            for name in arguments.only or names:
                print(name, flush=True)
                getattr(checks, f"check_{name}")()
        finally:
            print(*checks.problems, f"{len(checks.problems)} problems", sep="\n")
            browser.close()
            server.shutdown()
    return bool(checks.problems)


if __name__ == "__main__":
    raise SystemExit(main())
