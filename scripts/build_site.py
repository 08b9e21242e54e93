"""Build the manual, the API reference and the lab as one static site in site/.

Usage: make site

The Markdown files are written to be read in the repository. This script stages a copy of them in build/site,
adapts the links, adds generated pages, and runs Zensical. A warning fails the build. docs/site has the
configuration.
"""

import base64
import hashlib
import json
import os
import posixpath
import re
import shutil
import subprocess
import sys
import tarfile
import tomllib
from pathlib import Path, PurePosixPath
from typing import Any

import site_api

ROOT = Path(__file__).resolve().parent.parent
DOCS = ROOT / "docs"
CONFIGURATION = DOCS / "site"
STAGE = ROOT / "build/site"
DOWNLOADS = ROOT / "build/downloads"
SITE = ROOT / "site"

MERMAID = "13.0.0"
MERMAID_INTEGRITY = (
    "sha512-0Uk8PJOpT+swi1Pl+tuja0rpeBFNpC8KXNQwFqyBvggxR3ywmM6fA4JJDSJCTjFvPHSjlly7dsuedjHZR4GGIQ=="
)

CODE_OR_LINK = re.compile(
    r"^ *```.*?^ *```|`[^`]*`|(?<=\]\()(?P<target>[^)#\s]+)(?=[)#])", re.MULTILINE | re.DOTALL
)
"""Matches the target of a link, and matches code so that link syntax inside it is left alone."""
BUTTONS = """
[Take an application to production](application.md){ .md-button .md-button--primary }
[Run a queue](start.md){ .md-button .md-button--primary }
<a class="md-button md-button--primary" href="lab/">Learn Raft in the lab</a>
"""
LANGUAGES = {".service": "ini", "Dockerfile": "docker", "Makefile": "make", ".txt": "text"}
"""The lexers of files whose suffix is not the name of their lexer."""


def staged_name(path: Path) -> str:
    """Return where a file or directory of the repository appears among the staged pages."""
    if path.parent == ROOT and path.suffix == ".md":
        return "index.md" if path.name == "README.md" else path.name.lower()
    if path.is_relative_to(DOCS) and not path.is_relative_to(CONFIGURATION):
        return (path / "index.md" if path.is_dir() else path).relative_to(DOCS).as_posix()
    # Zensical ignores hidden files, and would read the dot of a suffix as the start of its own.
    return f"source/{path.relative_to(ROOT).as_posix().replace('.', '-')}.md"


def title_of(text: str) -> str:
    heading = re.search(r"^(?:#|title:) (.*)$", text, re.MULTILINE)
    return heading[1].replace("`", "") if heading else ""


def unescape_pipes(text: str) -> str:
    """Unescape the pipes in inline code: GitHub's tables need the backslash, but Zensical would show it."""
    return re.sub(r"`[^`\n]+`", lambda code: code[0].replace(r"\|", "|"), text)


def generated_page(path: Path) -> str:
    """Return a page for the target of a link that is not Markdown: a directory or a source file."""
    name = path.relative_to(ROOT).as_posix()
    if path.is_dir() and path.is_relative_to(DOCS):
        items = [f"- [{title_of(page.read_text())}]({page.name})\n" for page in sorted(path.glob("*.md"))]
        return f"# {path.name.capitalize()}\n\n{''.join(items)}"
    head = f"---\nsearch: {{exclude: true}}\nhide: [navigation, toc, footer]\n---\n\n# `{name}`\n\n"
    if path.is_dir():
        files = sorted(file.name for file in path.iterdir() if file.is_file())
        return head + "".join(f"- [`{file}`]({file})\n" for file in files)
    language = LANGUAGES.get(path.suffix or path.name, path.suffix[1:] or "text")
    return f'{head}``````{language} linenums="1"\n{path.read_text()}\n``````\n'


class Pages:
    """The staged pages, including one for each source file and directory that a page links to."""

    def __init__(self) -> None:
        self.texts: dict[str, str] = {}

    def add(self, path: Path) -> None:
        name = staged_name(path)
        if name in self.texts:
            return
        self.texts[name] = ""  # pages link to each other

        def relink(match: re.Match[str]) -> str:
            if match["target"] is None or ":" in match["target"]:
                return match[0]
            target = ((path if path.is_dir() else path.parent) / match["target"]).resolve()
            if not target.exists() or not target.is_relative_to(ROOT):
                sys.exit(
                    f"{path.relative_to(ROOT)} links to {match['target']}, which is not in the repository"
                )
            if staged_name(target).endswith(".md"):
                self.add(target)
            return posixpath.relpath(staged_name(target), posixpath.dirname(name) or ".")

        if path.suffix == ".md":
            self.texts[name] = CODE_OR_LINK.sub(relink, unescape_pipes(path.read_text()))
        elif path.is_dir():
            self.texts[name] = CODE_OR_LINK.sub(relink, generated_page(path))
        else:
            self.texts[name] = generated_page(path)


def collect_pages() -> dict[str, str]:
    """Return the Markdown of all pages, by staged name."""
    pages = Pages()
    for path in sorted([*ROOT.glob("*.md"), *DOCS.rglob("*.md"), DOCS / "internals/decisions"]):
        pages.add(path)
    texts = pages.texts
    index = staged_name(site_api.INDEX)
    for module, text in site_api.pages().items():
        name = f"api/{module.replace('.', '-')}.md"
        texts[name] = text
        texts[index] = texts[index].replace(f"`{module}`", f"[`{module}`](../{name})", 1)
    texts["index.md"] = texts["index.md"].replace("\n```", f"{BUTTONS}\n```", 1)
    for page, target, label in (
        ("guide/lab.md", "../lab/", "Open the lab"),
        ("guide/write-raft.md", "../lab/#exercises", "Open the editor"),
    ):
        button = f'<a class="md-button md-button--primary" href="{target}">{label}</a>'
        texts[page] = texts[page].replace("\n", f"\n\n<p>{button}</p>\n", 1)
    return texts


def navigation(texts: dict[str, str]) -> str:
    """Return Zensical's `nav` setting in TOML. Exits unless every page has a place in it."""
    tabs = tomllib.loads((CONFIGURATION / "navigation.toml").read_text())
    sections = [each for tab in tabs.values() for each in (tab.values() if isinstance(tab, dict) else [tab])]
    listed = {name for each in sections if isinstance(each, list) for name in each if "*" not in name}
    if missing := listed - texts.keys():
        sys.exit(f"docs/site/navigation.toml lists pages that do not exist: {', '.join(sorted(missing))}")
    unlisted = [name for name in texts if name not in listed and not name.startswith("source/")]
    unlisted.sort(key=lambda name: name.removesuffix(".md"))

    def expand(pattern: str) -> list[str]:
        if "*" not in pattern:
            return [pattern]
        matches = [name for name in unlisted if PurePosixPath("/", name).match(f"/{pattern}")]
        unlisted[:] = [name for name in unlisted if name not in matches]
        return matches

    def toml(node: Any) -> str:
        if isinstance(node, str):
            return json.dumps(node)
        if isinstance(node, dict):
            items = [(title, toml(child)) for title, child in node.items()]
        else:
            items = [
                (title_of(texts[name]), json.dumps(name)) for pattern in node for name in expand(pattern)
            ]
        return f"[{', '.join(f'{{ {json.dumps(key)} = {value} }}' for key, value in items if value != '[]')}]"

    result = toml(tabs)
    if unlisted:
        sys.exit(f"add these pages to docs/site/navigation.toml: {', '.join(unlisted)}")
    return result


def add_mermaid(directory: Path) -> None:
    """Fetch the pinned Mermaid from npm unless it is cached, and unpack its bundle and its license."""
    archive = DOWNLOADS / f"mermaid-{MERMAID}.tgz"
    if not archive.exists():
        if shutil.which("npm") is None:
            sys.exit("npm is needed to fetch Mermaid: install Node.js")
        DOWNLOADS.mkdir(parents=True, exist_ok=True)
        run("npm", "pack", "--loglevel=error", f"mermaid@{MERMAID}", cwd=DOWNLOADS)
    digest = base64.b64encode(hashlib.sha512(archive.read_bytes()).digest()).decode()
    if f"sha512-{digest}" != MERMAID_INTEGRITY:
        sys.exit(f"{archive} does not match MERMAID_INTEGRITY: delete the file, or correct the pin")
    directory.mkdir(parents=True)
    with tarfile.open(archive) as package:
        for name in ("dist/mermaid.min.js", "LICENSE"):
            (directory / Path(name).name).write_bytes(package.extractfile(f"package/{name}").read())


def run(*command: str | Path, cwd: Path = ROOT) -> str:
    """Run a program and return its output. Exits with that output if the program fails."""
    # mkdocstrings formats signatures with the ruff that it finds on PATH.
    environment = {**os.environ, "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"}
    done = subprocess.run(
        command, cwd=cwd, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    )
    output = re.sub(r"\x1b\[[\d;]*m", "", done.stdout)
    if done.returncode:
        sys.exit(f"{output}{' '.join(map(str, command))} failed")
    return output


def stage() -> int:
    """Write Zensical's project to `STAGE`, and return the number of pages."""
    shutil.rmtree(STAGE, ignore_errors=True)
    shutil.copytree(DOCS, STAGE / "docs", ignore=shutil.ignore_patterns("*.md", CONFIGURATION.name))
    shutil.copytree(CONFIGURATION / "assets", STAGE / "docs/assets")
    shutil.copytree(CONFIGURATION / "overrides", STAGE / "overrides")
    add_mermaid(STAGE / "docs/assets/mermaid")
    texts = collect_pages()
    for name, text in texts.items():
        (STAGE / "docs" / name).parent.mkdir(parents=True, exist_ok=True)
        (STAGE / "docs" / name).write_text(text)
    configuration = (CONFIGURATION / "zensical.toml").read_text()
    (STAGE / "zensical.toml").write_text(configuration.replace("nav = []", f"nav = {navigation(texts)}"))
    return len(texts)


def main() -> None:
    count = stage()
    output = run(sys.executable, "-m", "zensical", "build", "--strict", cwd=STAGE)
    # --strict does not cover the warnings about docstrings, so any unexpected output fails the build.
    if re.sub(r"Build started|Build finished in .*|No issues found", "", output).strip():
        sys.exit(f"{output}the build has warnings")
    built = STAGE / "site"
    for name in ("404.html", "sitemap.xml"):  # these two only work with an absolute address
        (built / name).unlink(missing_ok=True)
    run(sys.executable, "scripts/build_lab.py", built / "lab", "--manual", "../")
    shutil.rmtree(SITE, ignore_errors=True)
    built.rename(SITE)
    print(f"Built {count} pages and the lab. To view them: python3 -m http.server -b 127.0.0.1 -d site")


if __name__ == "__main__":
    main()
