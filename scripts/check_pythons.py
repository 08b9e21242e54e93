"""Run the first tier of the tests on the Pythons that Oarlock supports, one after the other.

Each lane has a Python from conda-forge below .venv/pythons, with the pinned packages. The free-threaded lane
runs without the GIL, and only tests the library. Needs micromamba.

    .venv/bin/python scripts/check_pythons.py            # every version but that of .venv
    .venv/bin/python scripts/check_pythons.py --short    # only the tests that depend most on the interpreter
    .venv/bin/python scripts/check_pythons.py 3.14t -- --last-failed
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import subprocess
import sys
import time
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
ENVIRONMENTS = ROOT / ".venv/pythons"
PROJECT = (ROOT / "pyproject.toml").read_text()
VERSIONS = [
    classifier.removeprefix("Programming Language :: Python :: ")
    for classifier in tomllib.loads(PROJECT)["project"]["classifiers"]
    if re.fullmatch(r"Programming Language :: Python :: 3\.\d+", classifier)
]
FREE_THREADED = "3.14t"

UNUSED = ("basedpyright", "codespell", "mypy-protobuf", "pre-commit", "ruff", "twine", "uv")
"""The pinned packages that the first tier never imports, and that take long to install."""
ONLY_WITH_GIL = ("aetcd", "gevent", "google-crc32c", "grpcio", "grpcio-tools")
"""The pinned packages that have no wheel for a free-threaded Python, or need one that has none."""
NOT_THE_LIBRARY = ("cli/etcd", "client", "compat", "integration", "lab", "rpc", "server")

SHORT = {
    # The bytecode and `ssl` change every year.
    VERSIONS[-1]: (
        "--tier=first",
        "tests/machine",
        "tests/tls",
        "tests/library/consistency/test_outside_state.py",
    ),
    FREE_THREADED: ("tests/test_free_threading.py",),
}


class LaneFailed(Exception):
    """A program has failed, and has printed why."""


def run(*command: str | Path, **variables: str) -> None:
    if status := subprocess.run(command, cwd=ROOT, env=os.environ | variables).returncode:
        raise LaneFailed(f"{Path(command[0]).name} has exited with status {status}")


def requirements_of(version: str) -> str:
    """Return the lines of requirements/dev.txt that a lane installs."""
    omitted = UNUSED + ONLY_WITH_GIL if version == FREE_THREADED else UNUSED
    lines = (ROOT / "requirements/dev.txt").read_text().splitlines(keepends=True)
    return "".join(line for line in lines if line.partition("==")[0] not in omitted)


def install(python: Path, *arguments: str | Path) -> None:
    try:
        run(sys.executable, "-m", "uv", "pip", "install", "--quiet", "--python", python, *arguments)
    except LaneFailed:  # Perhaps only pip knows the address of a mirror.
        run(sys.executable, "-m", "pip", "--python", python, "install", "--quiet", "--no-compile", *arguments)


def prepare(version: str) -> Path:
    """Create the environment of a lane unless it is up to date, and return its interpreter."""
    prefix, requirements = ENVIRONMENTS / version, requirements_of(version)
    python, stamp = prefix / "bin/python", prefix / ".ready"
    if stamp.exists() and stamp.read_text() == PROJECT + requirements:
        return python
    shutil.rmtree(prefix, ignore_errors=True)
    package = "python-freethreading" if version == FREE_THREADED else "python"
    source = "--override-channels", "--channel", "conda-forge", f"{package}={version.removesuffix('t')}"
    run("micromamba", "create", "--yes", "--quiet", "--prefix", prefix, *source)
    (prefix / "requirements.txt").write_text(requirements)
    install(python, "--only-binary=:all:", "--requirement", prefix / "requirements.txt")
    install(python, "--no-deps", "--editable", ROOT)
    stamp.write_text(PROJECT + requirements)
    return python


def selection(version: str, *, is_short: bool) -> list[str]:
    """Return the arguments with which pytest finds the tests of a lane."""
    if is_short:
        return [*SHORT[version]]
    ignored = NOT_THE_LIBRARY if version == FREE_THREADED else ()
    return ["--tier=first", *(f"--ignore=tests/{each}" for each in ignored)]


def run_lane(version: str, arguments: list[str]) -> None:
    python = prepare(version)
    # Without this variable, importing an extension such as lmdb would turn the GIL on.
    variables = {"PYTHON_GIL": "0"} if version == FREE_THREADED else {}
    cache = f"--override-ini=cache_dir={ENVIRONMENTS / version / 'pytest_cache'}"
    run(python, "-m", "pytest", "-q", "-rsfE", "--dist=worksteal", cache, *arguments, **variables)


def cpu_of_children() -> float:
    times = os.times()
    return times.children_user + times.children_system


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("versions", nargs="*", metavar="VERSION", help="such as 3.12, or 3.14t")
    parser.add_argument("--short", action="store_true", help=f"a few tests, on {' and '.join(SHORT)}")
    parser.add_argument("--jobs", type=int, default=0, help="pytest's workers (default: none)")
    words = sys.argv[1:]
    end = words.index("--") if "--" in words else len(words)
    options = parser.parse_args(words[:end], argparse.Namespace(for_pytest=words[end + 1 :]))
    known = [*SHORT] if options.short else [*VERSIONS, FREE_THREADED]
    if unknown := [each for each in options.versions if each not in known]:
        parser.error(f"there is no lane for {unknown[0]}: choose from {', '.join(known)}")
    if shutil.which("micromamba") is None:
        parser.error("found no micromamba, which installs the Pythons: put it on the PATH")
    if not options.versions:
        own = f"{sys.version_info.major}.{sys.version_info.minor}{sys.abiflags}"
        options.versions = known if options.short else [each for each in known if each != own]
    return options


def main() -> None:
    options = parse_options()
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # Cached bytecode halves the start of a member.
    summary, has_failed = [], False
    for version in options.versions:
        print(f"\nPython {version}", flush=True)
        began, cpu_before, result = time.monotonic(), cpu_of_children(), "passed"
        tests = selection(version, is_short=options.short)
        try:
            run_lane(version, [f"--numprocesses={options.jobs}", *tests, *options.for_pytest])
        except LaneFailed as error:
            print(error, flush=True)
            result, has_failed = "FAILED", True
        seconds, cpu = time.monotonic() - began, cpu_of_children() - cpu_before
        summary.append(f"Python {version:5} {result}, took {seconds:4.0f} s and {cpu:4.0f} s of CPU time")
    print("", *summary, sep="\n")
    sys.exit(has_failed)


if __name__ == "__main__":
    main()
