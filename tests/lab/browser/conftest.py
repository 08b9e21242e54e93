"""A real browser and a running lab for the tests of the page: Debian's Chromium, driven by Playwright."""

import shutil
from collections.abc import Iterator
from typing import Literal

import pytest
from playwright.sync_api import Browser, Page, expect, sync_playwright

from tests.lab.browser.reader import launch, running_lab

expect.set_options(timeout=60_000)  # a busy machine is no fault of the page


# A browser is not kept for longer than this package needs it: Playwright holds the thread's event loop.
@pytest.fixture(scope="package")
def browser() -> Iterator[Browser]:
    if shutil.which("chromium") is None:
        pytest.skip("Chromium is not installed: apt-get install chromium")
    with sync_playwright() as playwright:
        browser = launch(playwright)
        yield browser
        browser.close()


@pytest.fixture(scope="package")
def lab() -> Iterator[str]:
    """The address of `oarlock lab`, as a user starts it."""
    with running_lab() as address:
        yield address


class Pages:
    """Opens pages, and collects their errors. All pages use one tab, because a new tab costs a CPU second."""

    def __init__(self, browser: Browser, is_mobile: bool = False) -> None:
        self.errors: list[str] = []
        self._page = page = browser.new_page(has_touch=True, is_mobile=is_mobile)
        self._visits = 0
        page.on("pageerror", lambda error: self.errors.append(str(error)))
        page.on("console", lambda said: self.errors.append(said.text) if said.type == "error" else None)

    def __call__(
        self,
        address: str,
        *,
        ready: str = "#ring .member",
        width: int = 1280,
        height: int = 900,
        scheme: Literal["light", "dark"] = "light",
        animated: bool = False,
    ) -> Page:
        """Load a page afresh. A file is opened with the network off."""
        page = self._page
        page.context.set_offline(address.startswith("file:"))
        page.set_viewport_size({"width": width, "height": height})
        page.emulate_media(color_scheme=scheme, reduced_motion="no-preference" if animated else "reduce")
        self._visits += 1  # without a new query, the browser would only change the fragment
        path, _, fragment = address.partition("#")
        page.goto(f"{path}?{self._visits}#{fragment}")
        page.locator(ready).first.wait_for()
        return page

    def leave(self) -> list[str]:
        """Leave the current page, and return the errors since the previous call."""
        self._page.unroute_all()
        self._page.goto("about:blank")
        errors, self.errors = self.errors, []
        return errors


@pytest.fixture(scope="package")
def pages(browser: Browser) -> Pages:
    return Pages(browser)


@pytest.fixture
def open_page(pages: Pages) -> Iterator[Pages]:
    """Opens pages, and fails the test if one of them reports an error."""
    yield pages
    assert not pages.leave()


@pytest.fixture(scope="package")
def phone_pages(browser: Browser) -> Pages:
    return Pages(browser, is_mobile=True)


@pytest.fixture
def open_on_phone(phone_pages: Pages) -> Iterator[Pages]:
    """Like `open_page`, in a tab that honours the page's viewport tag."""
    yield phone_pages
    assert not phone_pages.leave()
