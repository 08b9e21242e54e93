"""Check the site that `make site` has built, as a visitor gets it.

Usage: make site-check, or python scripts/check_site.py [--quick] [--screenshots DIRECTORY] [PAGE_PREFIX ...]

Links, anchors and the API reference are checked in the files. Then Chromium opens each page from a plain
static server under a sub-path. The check fails on a request to another host, a failed request, a console
error, a diagram that is not drawn, a page that is wider than a phone, or a violation that axe reports.
"""

import argparse
import inspect
import shutil
import sys
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from html.parser import HTMLParser
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from importlib import import_module
from pathlib import Path
from urllib.parse import unquote, urljoin, urlsplit

from axe_playwright_python.sync_playwright import Axe
from build_site import SITE
from playwright.sync_api import Browser, Page, Request, expect, sync_playwright
from site_api import public_modules

PREFIX = "/some/sub-path/"
SCREENS = {"desktop": {"width": 1280, "height": 900}, "phone": {"width": 390, "height": 800}}
SAMPLES = (
    "",
    "how-it-works/",
    "reference/class-changes/",
    "api/oarlock-tls/",
    "architecture/",
    "source/src/oarlock/raft/votes-py/",
)
"""Pages that are checked on every screen in both color schemes. The others get one combination each."""
WITHOUT_GPU = ("--disable-gpu", "--disable-software-rasterizer")
"""An emulated GPU costs more CPU time than it saves."""
SEARCHES = {
    "fencing token": "guide/server/leases-and-locks/",
    "Replica.submit": "api/oarlock/",
    "--snapshot-count": "reference/configuration/",
}
"""Queries, each with a page that must be among the first three results."""


class Document(HTMLParser):
    """The anchors and the links of one HTML file."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self.anchors: set[str] = set()
        self.links: set[str] = set()
        self.feed(path.read_text())

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.anchors.update(value for name, value in attrs if name == "id" and value)
        self.links.update(value for name, value in attrs if name in ("href", "src") and value)


def dead_links(documents: dict[str, Document]) -> Iterator[str]:
    """Yield the links without a target. In the lab, a fragment names a lesson instead of an anchor."""
    for address, document in documents.items():
        for link in sorted(document.links):
            url = urlsplit(urljoin(PREFIX + address, link))
            if url.scheme or url.netloc:
                continue
            target = unquote(url.path).removeprefix(PREFIX)
            if not url.path.startswith(PREFIX):
                yield f"/{address}: {link} leaves the site"
            elif target not in documents and not (SITE / target).is_file():
                yield f"/{address}: {link} does not exist"
            elif url.fragment and target != "lab/" and unquote(url.fragment) not in documents[target].anchors:
                yield f"/{address}: {link} has no such anchor"


def public_names(name: str) -> Iterator[str]:
    """Yield a module's public names and their members, found by importing it, unlike the reference."""
    module = import_module(name)
    defined = [key for key, value in vars(module).items() if getattr(value, "__module__", None) == name]
    for key in getattr(module, "__all__", [key for key in defined if not key.startswith("_")]):
        yield f"{name}.{key}"
        value = getattr(module, key)
        if inspect.isclass(value) and value.__name__ == key:  # an alias only refers to its class
            bases = [base for base in value.__mro__ if base.__module__.startswith("oarlock")]
            members = {member for base in bases for member in (*vars(base), *inspect.get_annotations(base))}
            yield from (f"{name}.{key}.{member}" for member in sorted(members) if not member.startswith("_"))


def missing_entries(documents: dict[str, Document]) -> Iterator[str]:
    for module in public_modules():
        anchors = documents[f"api/{module.replace('.', '-')}/"].anchors
        yield from (f"{name} has no entry" for name in public_names(module) if name not in anchors)


class QuietHandler(SimpleHTTPRequestHandler):
    def log_message(self, format: str, *args: object) -> None:
        pass


@contextmanager
def served() -> Iterator[str]:
    """Serve the site on loopback under `PREFIX`, and yield its URL."""
    with tempfile.TemporaryDirectory() as root:
        link = Path(root + PREFIX)
        link.parent.mkdir(parents=True)
        link.symlink_to(SITE)
        with ThreadingHTTPServer(("127.0.0.1", 0), partial(QuietHandler, directory=root)) as server:
            threading.Thread(target=server.serve_forever, daemon=True).start()
            try:
                yield f"http://127.0.0.1:{server.server_port}{PREFIX}"
            finally:
                server.shutdown()


class Visitor:
    """One browser tab that opens pages of the site, and prints and counts the problems that it finds."""

    def __init__(self, browser: Browser, base: str, screenshots: Path | None) -> None:
        self.base, self.screenshots = base, screenshots
        self.axe = Axe()
        self.problems = 0
        self.where = ""
        self.page = page = browser.new_page(reduced_motion="reduce")
        page.set_default_timeout(300_000)  # Mermaid loads slowly on a busy machine
        page.add_init_script("localStorage.clear()")  # the theme remembers the color scheme
        page.context.on("request", self.check_request)
        page.context.on("response", lambda got: got.status < 400 or self.report(f"{got.status}: {got.url}"))
        page.on("console", lambda message: message.type != "error" or self.report(message.text))
        page.on("pageerror", self.report)

    def report(self, problem: object) -> None:
        self.problems += 1
        print(f"{self.where}: {problem}", flush=True)

    def check_request(self, request: Request) -> None:
        if not request.url.removeprefix("blob:").startswith((self.base, "data:")):
            self.report(f"requests {request.url}")

    @contextmanager
    def visit(self, address: str, screen: str, scheme: str, audit: bool, label: str = "") -> Iterator[Page]:
        """Open a page for the duration of the block, and check its final state. `audit` adds axe."""
        page = self.page
        self.where = f"/{address} ({screen}, {scheme})"
        page.set_viewport_size(SCREENS[screen])
        page.emulate_media(color_scheme=scheme)
        page.goto(self.base + address)
        try:
            yield page
        except AssertionError as error:
            self.report(str(error).partition("\n")[0])
        if page.evaluate("document.body.dataset.mdColorScheme") == (
            "default" if scheme == "dark" else "slate"
        ):
            self.report("the page has the wrong color scheme")
        if page.evaluate("document.documentElement.scrollWidth > innerWidth"):
            self.report("the page is wider than the screen")
        for violation in self.axe.run(page).response["violations"] if audit else ():
            node = violation["nodes"][0]
            details = " ".join(f"{node['html'][:150]} {node['failureSummary']}".split())
            self.report(f"axe: {violation['id']}, {len(violation['nodes'])} times, such as {details}")
        if audit and self.screenshots:
            name = "-".join(filter(None, [*address.split("/"), label, screen, scheme]))
            page.screenshot(path=self.screenshots / f"{name}.png")

    def check_page(self, address: str, screen: str, scheme: str, audit: bool) -> None:
        diagrams = (SITE / address / "index.html").read_text().count('<pre class="mermaid"')
        with self.visit(address, screen, scheme, audit) as page:
            expect(page.locator("div.mermaid"), "a diagram is not drawn").to_have_count(diagrams)
            if address == "lab/":
                expect(page.locator("#ring .member").first, "the lab draws no member").to_be_visible()

    def check_search(self, query: str, expected: str, screen: str, scheme: str) -> None:
        with self.visit("security/", screen, scheme, True, "search") as page:
            page.get_by_role("banner").get_by_role("button", name="Search").click()
            page.get_by_role("combobox").fill(query)
            results = page.get_by_role("listbox").locator(f"li:nth-child(-n+3) > a[href*='/{expected}']")
            expect(results.first, f"a search for {query} does not find {expected}").to_be_visible()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("prefixes", nargs="*", help="open only pages like /guide/; /$ is the home page")
    parser.add_argument("--screenshots", type=Path, help="save a screenshot of each audited page here")
    parser.add_argument("--quick", action="store_true", help="run axe, which is slow, on a few pages only")
    options = parser.parse_args()
    chromium = shutil.which("chromium")
    if chromium is None:
        sys.exit("Chromium is not installed: apt-get install chromium")
    documents = {
        path.relative_to(SITE).as_posix().removesuffix("index.html"): Document(path)
        for path in sorted(SITE.rglob("index.html"))
    }
    if not documents:
        sys.exit("there is no site: run `make site`")
    problems = [*dead_links(documents), *missing_entries(documents)]
    print(*problems, f"checked the links of {len(documents)} pages, and the API reference", sep="\n")

    expect.set_options(timeout=60_000)
    looks = [(screen, scheme) for screen in SCREENS for scheme in ("light", "dark")]
    addresses = [each for each in documents if f"/{each}$".startswith(tuple(options.prefixes) or "")]
    with served() as base, sync_playwright() as playwright:
        offline = "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"
        browser = playwright.chromium.launch(executable_path=chromium, args=[offline, *WITHOUT_GPU])
        visitor = Visitor(browser, base, options.screenshots)
        for number, address in enumerate(addresses):
            # Source listings share one template, so one sample stands for all of them.
            audit = address in SAMPLES or not (options.quick or address.startswith("source/"))
            for look in looks if address in SAMPLES else [looks[number % len(looks)]]:
                visitor.check_page(address, *look, audit)
        if "" in addresses:
            for (query, expected), look in zip(SEARCHES.items(), looks, strict=False):
                visitor.check_search(query, expected, *look)
        browser.close()
    count = len(problems) + visitor.problems
    print(f"opened {len(addresses)} pages: {count} problems")
    sys.exit(1 if count else 0)


if __name__ == "__main__":
    main()
