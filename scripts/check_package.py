"""Check the package as users get it: build it, install it outside the checkout, and try it.

Programs from the guides run first with only the two dependencies that a replica needs, then with all
dependencies. The demo and a growing store run with both the newest and the oldest supported dependency
versions. `--python` selects the interpreter, for example to test another version of Python.
"""

from __future__ import annotations

import argparse
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
import zipfile
from contextlib import closing
from pathlib import Path

from oarlock.server.processes import PortReservation

ROOT = Path(__file__).resolve().parent.parent
LIGHT = ("msgspec", "google-crc32c")
"""The only dependencies of `Replica`, the batteries and `storm`, as listed in docs/guide/install.md."""


def run(*command: str | Path, cwd: Path) -> str:
    """Run a program to completion, and return its output. Exits if it fails."""
    print("$", *(Path(word).name if isinstance(word, Path) else word for word in command), flush=True)
    done = subprocess.run(command, cwd=cwd, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    if done.returncode:
        sys.exit(f"{done.stdout}\nexit code {done.returncode}")
    return done.stdout


def copy_source(to: Path) -> list[str]:
    """Copy the repository without build artifacts, and return the package's files."""
    listed = run("git", "ls-files", "--cached", "--others", "--exclude-standard", cwd=ROOT).splitlines()
    names = [name for name in listed if (ROOT / name).is_file()]
    for name in names:
        (to / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, to / name)
    return [name.removeprefix("src/") for name in names if name.startswith("src/oarlock/")]


def build(directory: Path) -> Path:
    """Build both distributions, check them, and return the wheel."""
    files = copy_source(directory / "source")
    run(sys.executable, "-m", "build", "--outdir", directory / "dist", directory / "source", cwd=directory)
    run(sys.executable, "-m", "twine", "check", "--strict", *(directory / "dist").iterdir(), cwd=directory)
    [wheel] = (directory / "dist").glob("*.whl")
    names = zipfile.ZipFile(wheel).namelist()
    if pyodide := [name for name in names if re.search(r"pyodide|\.(wasm|zip|whl)$", name)]:
        sys.exit(f"the wheel must not contain Pyodide: {pyodide}")
    missing = set(files) - set(names)
    if missing:
        sys.exit(f"not in the wheel: {sorted(missing)}: see [tool.setuptools] in pyproject.toml")
    return wheel


def programs(page: str) -> list[str]:
    """Return the Python programs of a page, with a free port."""
    found = re.findall(r"^```python\n(.*?)^```", (ROOT / page).read_text(), re.MULTILINE | re.DOTALL)
    with closing(PortReservation()) as ports:
        port = ports.take()
    return [code.replace("127.0.0.1:7001", f"127.0.0.1:{port}") for code in found]


def try_library(python: Path, directory: Path) -> None:
    """Run programs that use a replica, the batteries, `oarlock.sync` and the fixture `storm`."""
    for page in ("docs/guide/library/batteries.md", "docs/guide/library/sync.md"):
        for number, code in enumerate(programs(page)):
            if "Replica(" in code:
                place = directory / f"{Path(page).stem}{number}"
                place.mkdir()
                (place / "program.py").write_text(code)
                run(python, "program.py", cwd=place)
    _, counter, test = programs("README.md")
    (directory / "counter.py").write_text(counter)
    (directory / "test_counter.py").write_text(test.replace("seeds=20", "seeds=1"))
    run(python, "-m", "pytest", "-q", "test_counter.py", cwd=directory)


SERVER_TRIAL = """
import asyncio, os, sys
from pathlib import Path
import google_crc32c
from oarlock.client import Client
from oarlock.server.kv.file.lmdb_env import INITIAL_MAP_BYTES
from oarlock.server.processes import OARLOCK, ProcessCluster
from oarlock.server.restore import restore
from oarlock.server.settings import load_settings

assert google_crc32c.implementation == "c" or sys.argv[2] == "any"

async def check(client, values, lease, first):
    assert [pair.value for pair in (await client.get("0", prefix=True)).kvs] == values
    found = await client.get("leased", prefix=True, revision=first)
    assert [pair.value for pair in found.kvs] == [b"old", b"old"]
    await client.lease_revoke(lease)
    assert not (await client.get("leased", prefix=True)).kvs

async def main():
    values = [os.urandom(1 << 20) for _ in range(2 * INITIAL_MAP_BYTES >> 20)]
    cluster, backup = ProcessCluster(Path(sys.argv[1]), 1), Path(sys.argv[1], "backup.db")
    async with cluster, Client(cluster.endpoints, timeout=60) as client:
        for number, value in enumerate(values):
            revision = (await client.put(f"{number:03}", value)).header.revision
        await client.compact(revision)
        lease = (await client.lease_grant(600)).id
        for value in ("old", "new"):
            for key in ("leased1", "leased2"):
                await client.put(key, value, lease=lease)
        await client.defragment()
        await client.snapshot(backup)
        cluster.kill()
        cluster.start()
        await check(client, values, lease, revision + 2)
    restored = Path(sys.argv[1], "restored")
    restored.mkdir()
    cluster = ProcessCluster(restored, 1)
    await asyncio.to_thread(restore, backup, load_settings(cluster.members[0].command[len(OARLOCK) :], {}))
    async with cluster, Client(cluster.endpoints, timeout=60) as client:
        await check(client, values, lease, revision + 2)

asyncio.run(main())
"""


def try_server(python: Path, directory: Path, *, fast_checksums: bool) -> None:
    """Run the demo, and a member whose store grows, is defragmented and is restored."""
    (directory / "growing_store.py").write_text(SERVER_TRIAL)
    with tempfile.TemporaryDirectory(dir=directory) as data:
        run(python, "growing_store.py", Path(data), "c" if fast_checksums else "any", cwd=directory)
    run(python.with_name("oarlock"), "demo", "--check", cwd=directory)


def lowest_versions() -> list[str]:
    """Return a requirement for the lowest allowed version of each dependency."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    requirements = [*project["dependencies"], *project["optional-dependencies"]["discovery"]]
    return [re.split("[,;]", requirement)[0].replace(">=", "==") for requirement in requirements]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--python", default=sys.executable, help="interpreter for the programs")
    interpreter = parser.parse_args().python
    with tempfile.TemporaryDirectory() as name:
        directory, trial = Path(name), Path(name, "trial")
        trial.mkdir()
        wheel = build(directory)
        run(interpreter, "-m", "venv", directory / "env", cwd=directory)
        python = directory / "env/bin/python"
        install = (python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check")
        run(*install, "pytest", cwd=directory)
        run(*install, "--no-deps", wheel, *LIGHT, cwd=directory)
        try_library(python, trial)
        run(*install, wheel, cwd=directory)
        run(python, "-m", "pip", "check", cwd=directory)
        print(run(python, "counter.py", cwd=trial), end="")
        print(run(directory / "env/bin/oarlock", "version", cwd=directory), end="")
        # The lowest versions have wheels only for the oldest Python.
        is_oldest = run(python, "--version", cwd=directory).startswith("Python 3.11.")
        try_server(python, trial, fast_checksums=is_oldest)
        if is_oldest:
            run(python, "-m", "pip", "uninstall", "--quiet", "--yes", "setuptools", cwd=directory)
            run(*install, "--only-binary=:all:", *lowest_versions(), cwd=directory)
            try_server(python, trial, fast_checksums=True)


if __name__ == "__main__":
    main()
