"""Checks the static lab in Chromium. Takes a few minutes, so it runs on demand.

    python -m tests.lab.check_site FOLDER [--screenshots FOLDER] [--only CHECK]

FOLDER is the output of `scripts/build_lab.py`. It is served from a sub-path by a plain static server.
"""

import argparse
import tempfile
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import msgspec
from playwright.sync_api import Browser, Page, expect, sync_playwright

from oarlock.lab.advance import advance
from oarlock.lab.examples import EXAMPLES
from oarlock.lab.exercises.check import check
from oarlock.lab.lessons import LESSONS
from oarlock.lab.rules import RULES
from tests.lab.browser.reader import OVERLAPS, launch, link, members, turn, violations
from tests.lab.exercises.solutions import COUNTS_OLD_TERMS, RIGHT, WRONG, file_with
from tests.lab.storms import storm

PREFIX = "/some/sub-path/lab/"
DESKTOP, PHONE = {"width": 1280, "height": 900}, {"width": 390, "height": 844}
SCREENS = {"desktop": (DESKTOP, "light", "dark"), "phone": (PHONE, "dark", "light")}
"""Each screen's size, the colour scheme in which it is checked, and the one that only gets screenshots."""

_SELECT = """(area, [after, text]) => {
  const start = area.value.indexOf(text, area.value.indexOf(after));
  area.focus();
  area.setSelectionRange(start, start + text.length);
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

    def _open(self, *, python: bool, screen: str = "desktop", **options: Any) -> Page:
        size, scheme, _ = SCREENS[screen]
        context = self._browser.new_context(viewport=size, color_scheme=scheme, **options)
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

    def _inspect(self, page: Page, name: str, screen: str, *, thorough: bool) -> None:
        """Look for overlaps. If `thorough`, also run axe and take screenshots."""
        found = page.evaluate(OVERLAPS) + (violations(page) if thorough else [])
        self.problems += [f"{name}, {screen}: {problem}" for problem in found]
        if thorough and self._screenshots:
            page.evaluate("scrollTo(0, 0)")
            for scheme in reversed(SCREENS[screen][1:]):
                page.emulate_media(color_scheme=scheme)
                page.evaluate("dispatchEvent(new Event('resize'))")  # redraws the canvases
                page.screenshot(path=self._screenshots / f"{name}.{screen}-{scheme}.png", full_page=True)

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
        page.wait_for_function("document.querySelector('progress').value > 0")
        page.get_by_role("button", name="Next").click()
        page.get_by_role("button", name="Write x=1").click()
        expect(page.locator("#requests")).to_have_text("Client to n1: write x=1 → done")
        expect(page.get_by_role("progressbar")).to_be_hidden()
        page.context.close()

    def check_desktop(self) -> None:
        self._play_lessons("desktop")

    def check_phone(self) -> None:
        self._play_lessons("phone")

    def _play_lessons(self, screen: str) -> None:
        page = self._open(python=False, screen=screen, reduced_motion="reduce")
        page.goto(self._url)
        for number, lesson in enumerate(LESSONS, 1):
            steps = [step for scene in lesson.scenes for step in scene.steps]
            wordiest = max(steps, key=lambda step: len(step.text + step.aside + "".join(step.choices)))
            for position, step in enumerate(steps, 1):
                expect(page.locator("#caption")).to_have_text(step.text.replace("*", ""))
                if step.code:
                    page.locator("#show-code").dispatch_event("click")
                    expect(page.locator("#code h2")).to_contain_text(step.code)
                name = f"{number:02}-{lesson.name}-{position:02}"
                self._inspect(page, name, screen, thorough=step is wordiest)
                turn(page, step)
            expect(page.locator("#remember li")).to_have_text(list(lesson.remember))
            self._inspect(page, f"the summary of {lesson.name}", screen, thorough=False)
            if lesson is not LESSONS[-1]:
                turn(page, None)
        page.context.close()

    def check_python(self) -> None:
        page = self._open(python=True, reduced_motion="reduce")
        page.goto(link(self._url, [(0, "cluster 5"), (0.05, "time_out 1")], 1))
        page.get_by_role("button", name="n1, leader").click()
        page.get_by_role("button", name="stop", exact=True).click()
        expect(page.get_by_role("button", name="n1, stopped")).to_be_visible()
        page.get_by_role("button", name="to the end").click()
        expect(page.locator("#ring .member.leader")).to_contain_text("term 3")
        page.locator("#story button", has_text="is elected leader of term 3").click()
        expect(page.locator("#code .rule")).to_contain_text("Figure 2, candidates")
        for screen, (size, scheme, _) in reversed(SCREENS.items()):
            page.set_viewport_size(size)
            page.emulate_media(color_scheme=scheme)
            page.evaluate("dispatchEvent(new Event('resize'))")
            self._inspect(page, "free-play", screen, thorough=True)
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
        page.get_by_label("name=value").fill("<b>=1")
        page.get_by_role("button", name="write", exact=True).click()
        expect(page.get_by_role("alert")).to_contain_text("To write, type name=value")
        page.context.close()

    def check_exercises(self) -> None:
        """A wrong commit rule is typed in, its run plays, and the corrected rule passes."""
        page = self._open(python=True)
        page.context.on("request", lambda sent: self._expect(sent.method == "GET", f"sent {sent.url}"))
        page.goto(self._url)
        page.select_option("#lesson", label="Write Raft yourself")
        editor, outcome = page.get_by_label("Your Python code"), page.locator("#outcome")
        expect(editor).to_have_value(file_with())
        self._inspect(page, "exercises-empty", "desktop", thorough=True)
        page.get_by_role("button", name="8. The commit rule").click()
        editor.evaluate(_SELECT, ["def new_commit_index", "raise NotImplementedError"])
        page.keyboard.type(COUNTS_OLD_TERMS)
        expect(editor).to_have_value(file_with(new_commit_index=COUNTS_OLD_TERMS))
        page.get_by_role("button", name="Check", exact=True).click()
        expect(outcome).to_contain_text("8. The commit rule: violates leader completeness")
        expect(page.locator("#play")).to_have_text("pause")
        expect(page.locator("#violation")).to_contain_text("n5 leads term 5 without entry 3")
        self._inspect(page, "exercises-failed", "desktop", thorough=True)
        page.get_by_role("button", name="go to the call").click()
        expect(page.locator("#violation")).to_be_hidden()
        page.get_by_role("button", name="edit line").click()
        cursor = editor.evaluate("(area) => area.value.slice(0, area.selectionStart).split('\\n').at(-1)")
        self._expect(cursor.strip() == COUNTS_OLD_TERMS.splitlines()[0], f"the cursor is after {cursor!r}")
        page.get_by_role("button", name="share").click()
        expect(page.get_by_role("textbox", name="link")).to_have_value(f"{self._url}#exercises")
        page.reload()
        expect(editor).to_have_value(file_with(new_commit_index=COUNTS_OLD_TERMS))
        editor.evaluate(_SELECT, ["def new_commit_index", "return max(commit_index, index)"])
        page.keyboard.type("if log[index] != current_term:\nreturn commit_index\n")
        page.keyboard.press("Backspace")
        page.keyboard.type("return max(commit_index, index)")
        page.keyboard.press("Control+Enter")
        expect(outcome).to_contain_text("8. The commit rule: passed")
        page.reload()
        expect(page.get_by_role("button", name="✓ 8. The commit rule")).to_be_visible()
        self._inspect(page, "exercises-passed", "desktop", thorough=True)
        self._check_mistakes(page)
        self._compare_verdicts(page)
        page.select_option("#lesson", "cluster 3")
        expect(page.locator("#exercises")).to_be_hidden()
        expect(page.locator("#rules")).to_have_text("all rules enabled")
        page.context.close()

    def _check_mistakes(self, page: Page) -> None:
        page.set_viewport_size(PHONE)
        for body, caption in ((COUNTS_OLD_TERMS, "The shortest run"), ("pass", "Oarlock's own rules")):
            page.get_by_label("Your Python code").fill(file_with(new_commit_index=body))
            page.get_by_role("button", name="Check", exact=True).click()
            expect(page.locator("#caption")).to_contain_text(caption)
        expect(page.locator("#violation")).to_be_hidden()
        for body, message in {
            "while True: pass": "endless loop",
            "return majority(size)": "RecursionError",
            "return (": "SyntaxError",
            "raise ValueError('<b>text</b>')": "ValueError: <b>text</b>",
        }.items():
            source = file_with(majority=body)
            page.get_by_label("Your Python code").fill(source)
            page.get_by_role("button", name="Check", exact=True).click()
            expect(page.locator("#outcome")).to_contain_text(message)
            expect(page.locator("#listing .blamed")).to_have_text(body)
        self._inspect(page, "exercises-error", "phone", thorough=True)

    def _compare_verdicts(self, page: Page) -> None:
        answers = [(name, body) for name, wrong in WRONG.items() for body, _ in [*wrong.values()][:2]]
        answers += [(name, right[0]) for name, right in RIGHT.items()]
        for name, body in answers:
            source = file_with(**{name: body})
            verdict = page.evaluate(
                "async ([source, name]) => (await import('./engine.js')).checkExercise(source, name, [])",
                [source, name],
            )
            here = msgspec.json.decode(msgspec.json.encode(check(source, name)))
            self._expect(verdict == here, f"another verdict on {name}: {body}")
        print(f"  compared {len(answers)} verdicts and their runs with CPython's")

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
    if arguments.screenshots:
        arguments.screenshots.mkdir(parents=True, exist_ok=True)
    expect.set_options(timeout=120_000)
    handler = partial(_Files, directory=arguments.folder)
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server, sync_playwright() as playwright:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        browser = launch(playwright)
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
