"""Writes a recorded simulation as a single HTML file that plays offline, even from ``file://``.

The page's JavaScript modules are inlined as data URLs in an import map, because browsers do not let a page
from ``file://`` import other files. Strings in the recorded events cannot inject HTML, because ``<`` is
escaped in the JSON.
"""

import json
import re
from collections.abc import Iterable
from pathlib import Path
from urllib.parse import quote

from oarlock.lab.run import Run
from oarlock.web.files import files_of_page

_IMPORT = re.compile(r'(from |import\()"\./(\w+\.js)"')
_SAFE = " !$&'()*+,-./:;=?@[]^_`{|}~"
"""Characters that are left unescaped in data URLs, to keep the HTML file small."""


def page_files() -> dict[str, str]:
    """Return the HTML, CSS and JavaScript files of the lab's web page, by name."""
    return files_of_page(Path(__file__).with_name("page"))


def modules_of(page: Iterable[str]) -> list[str]:
    """Return the names of the JavaScript modules that are needed to play back a simulation."""
    return [name for name in page if name.endswith(".js") and name not in ("live.js", "worker.js")]


def render_page(run: Run) -> str:
    """Return a self-contained HTML page that plays `run`, which is a recorded run or a whole lesson."""
    page = page_files()
    html = page["index.html"]
    modules = {
        name: "data:text/javascript," + quote(_IMPORT.sub(r'\1"\2"', page[name]), _SAFE)
        for name in modules_of(page)
    }
    for line, replacement in {
        '<link rel="stylesheet" href="style.css">': f"<style>\n{page['style.css']}</style>",
        '<script type="module" src="main.js"></script>': (
            f'<script type="application/json" id="run">{_script_safe_json(run)}</script>\n'
            f'<script type="importmap">{_script_safe_json({"imports": modules})}</script>\n'
            '<script type="module">import "main.js"</script>'
        ),
    }.items():
        before, _, after = html.partition(line)
        html = before + replacement + after
    return html


def write_page(run: Run, path: Path) -> None:
    """Write a self-contained page that plays `run`.

    Raises:
        OSError: the file cannot be written.
    """
    path.write_text(render_page(run), encoding="utf-8")


def _script_safe_json(value: object) -> str:
    """Return JSON that cannot close the enclosing script element."""
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).replace("<", "\\u003c")
