"""Reads the HTML, CSS and JavaScript files of a page."""

from pathlib import Path


def files_of_page(folder: Path) -> dict[str, str]:
    """Return the files in a page's folder, and those that all pages share, by name."""
    files = [*Path(__file__).with_name("page").iterdir(), *folder.iterdir()]
    return {file.name: file.read_text(encoding="utf-8") for file in files}
