"""Build the lab as a static folder that any web server can serve, under any path.

The lessons are recorded now, so they need no Python in the browser. Free play runs the production core under
Pyodide. Pyodide is downloaded with `npm` and msgspec's wheel with `pip`; both are cached in build/lab/.
"""

import argparse
import hashlib
import html
import json
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

import oarlock
import oarlock.lab.exercises.check  # the browser imports these two lazily, and `sources` has to see them
import oarlock.lab.worker
from oarlock.lab.export import modules_of, page_files
from oarlock.lab.lessons import LESSONS
from oarlock.lab.responses import answer_to

CACHE = Path(__file__).resolve().parent.parent / "build" / "lab"

# Update these pins together: the wheel only loads in a Pyodide with the same Python version and ABI.
# Pyodide has an older Python than Oarlock requires, so the modules in `sources` have to run on both.
PYODIDE, MSGSPEC = "314.0.8", "0.23.0"
PYTHON, ABI = "314", "2026_0"
PYODIDE_SHA256 = "9a52704e0ae5b07aaacb8e4fed9f1658e8024694a078695ea45ac79dee4cefcb"
MSGSPEC_SHA256 = "1836f50ad87e7c56600b648a1b75c3bbcce62835cb1f489435fc5fee8d068831"

NOTICE = f"""This folder contains unmodified files of Pyodide {PYODIDE} (Mozilla Public License 2.0; source:
github.com/pyodide/pyodide), which includes CPython (Python Software Foundation License).
packages.zip contains msgspec {MSGSPEC} with its licence, and parts of Oarlock (Apache License 2.0).
"""


def download(name: str, sha256: str, *command: str) -> Path:
    """Return a cached file, after running `command` in the cache if the file is missing or damaged."""
    path = CACHE / name

    def intact() -> bool:
        return path.exists() and hashlib.sha256(path.read_bytes()).hexdigest() == sha256

    if not intact():
        CACHE.mkdir(parents=True, exist_ok=True)
        path.unlink(missing_ok=True)
        try:
            done = subprocess.run(command, cwd=CACHE, capture_output=True, text=True)
        except FileNotFoundError:
            sys.exit(f"{command[0]} is needed to download {name}: install it, or put the file into {CACHE}")
        if done.returncode:
            sys.exit(f"{done.stderr}\ncould not download {name}")
        if not intact():
            sys.exit(f"{path} is missing or does not have the pinned SHA-256 {sha256}")
    return path


def sources() -> dict[str, bytes]:
    """Return the files of Oarlock that the browser needs: the modules imported so far, and the page."""
    root = Path(oarlock.__file__).parent.parent
    modules = [module for name, module in sys.modules.items() if name.split(".")[0] == "oarlock"]
    paths = [Path(module.__file__) for module in modules]
    paths += root.glob("oarlock/lab/page/*")
    paths += root.glob("oarlock/web/page/*")
    return {path.relative_to(root).as_posix(): path.read_bytes() for path in sorted(paths)}


def write_python(folder: Path) -> int:
    """Write Pyodide and the packages, and return the number of bytes that the page's progress bar covers."""
    platform = f"pyemscripten_{ABI}_wasm32"
    pyodide = download(f"pyodide-{PYODIDE}.tgz", PYODIDE_SHA256, "npm", "pack", f"pyodide@{PYODIDE}")
    wheel = download(
        f"msgspec-{MSGSPEC}-cp{PYTHON}-cp{PYTHON}-{platform}.whl",
        MSGSPEC_SHA256,
        *(sys.executable, "-m", "pip", "download", "--no-deps", "--only-binary=:all:"),
        *(f"--platform={platform}", f"--python-version={PYTHON}", f"msgspec=={MSGSPEC}"),
    )
    folder.mkdir(exist_ok=True)
    with tarfile.open(pyodide) as archive:

        def read(name: str) -> bytes:
            return archive.extractfile(f"package/{name}").read()  # type: ignore[union-attr]

        for name in ("pyodide.mjs", "pyodide.asm.mjs", "pyodide.asm.wasm", "python_stdlib.zip"):
            # Some web servers do not know that .mjs is JavaScript.
            (folder / name.replace(".mjs", ".js")).write_bytes(read(name))
        info = json.loads(read("pyodide-lock.json"))["info"]
    if info["abi_version"] != ABI:
        sys.exit(f"Pyodide {PYODIDE} has the ABI {info['abi_version']}, but msgspec is pinned to {ABI}")
    (folder / "pyodide-lock.json").write_text(json.dumps({"info": info, "packages": {}}))
    (folder / "NOTICE.txt").write_text(NOTICE)
    with zipfile.ZipFile(wheel) as msgspec, zipfile.ZipFile(folder / "packages.zip", "w") as packages:
        for name, content in ({name: msgspec.read(name) for name in msgspec.namelist()} | sources()).items():
            packages.writestr(zipfile.ZipInfo(name), content, zipfile.ZIP_DEFLATED)
    return sum(path.stat().st_size for path in folder.iterdir() if path.suffix in (".wasm", ".zip"))


def build(folder: Path, manual: str | None) -> None:
    (folder / "lessons").mkdir(parents=True, exist_ok=True)
    python_bytes = write_python(folder / "python")
    for path in ("contents.json", "exercises.json", *(f"lessons/{lesson.name}.json" for lesson in LESSONS)):
        (folder / path).write_bytes(answer_to(f"/{path}", b"")[1])
    files = {name: text for name, text in page_files().items() if not name.startswith("live.")}
    preloads = "".join(f'<link rel="modulepreload" href="{name}">\n' for name in sorted(modules_of(files)))
    link = f'<a href="{html.escape(manual)}">manual</a>\n' if manual else ""
    files["index.html"] = (
        files["index.html"]
        .replace('<html lang="en">', f'<html lang="en" data-python-bytes="{python_bytes}">')
        .replace("</head>", f"{preloads}</head>")
        .replace("</nav>", f"{link}</nav>")
    )
    for name, text in files.items():
        (folder / name).write_text(text, encoding="utf-8")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path, help="where to write the lab; created if necessary")
    parser.add_argument("--manual", metavar="URL", help="add a link to the manual, for example ../")
    arguments = parser.parse_args()
    build(arguments.folder, arguments.manual)
    print(f"The lab is in {arguments.folder}")


if __name__ == "__main__":
    main()
