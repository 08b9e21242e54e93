"""Check the package as users get it: build the wheel, install it outside the checkout, and test it.

There are two lanes. One has the newest dependencies that pip resolves, and the other the lowest that
pyproject.toml declares. Both run the server's demo and a growing store. Before that, the newest runs the
guides' programs and the library's commands without any extra. The lowest also runs the tests of
`oarlock.flask`, which uses private attributes of SQLAlchemy.

With `--full`, both also run the tests of `make test` that a dependency can affect, and the newest runs
`benchmarks/cliffs.py`. It leaves out the tests if its versions are those on which `make test` runs anyway.
"""

import argparse
import re
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import tomllib
import zipfile
from contextlib import closing
from importlib.metadata import distributions
from pathlib import Path

from oarlock.server.processes import PortReservation

ROOT = Path(__file__).resolve().parent.parent
DEVELOPMENT_PACKAGES = Path(sysconfig.get_path("purelib"))
EXTRAS = ("backups", "celery", "discovery", "django", "etcd", "flask", "pydantic", "sqlalchemy")
INDEPENDENT = ("lab", "linearizability", "model", "raft", "runtime", "sim", "test_architecture.py")
"""The lanes leave out these tests, whose code uses a dependency only in ways that the others cover."""
FOREIGN_STUBS = ("integration/test_clients.py",)
"""These tests of another tier import etcd clients whose generated code needs the pinned protobuf."""


def run(*command: str | Path, cwd: Path) -> str:
    """Run a program to completion, and return its output. Exits if it fails."""
    print("$", *(Path(word).name if isinstance(word, Path) else word for word in command), flush=True)
    done = subprocess.run(command, cwd=cwd, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    if done.returncode:
        sys.exit(f"{done.stdout}\nexit code {done.returncode}")
    return done.stdout


def copy_source(to: Path) -> Path:
    """Copy the repository without build artifacts to a new directory, and return it."""
    for name in run("git", "ls-files", "--cached", "--others", "--exclude-standard", cwd=ROOT).splitlines():
        if (ROOT / name).is_file():
            (to / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, to / name)
    return to


def build(source: Path) -> Path:
    """Build both distributions beside the source, check them, and return the wheel."""
    directory = source.parent
    files = [str(path.relative_to(source / "src")) for path in source.glob("src/**/*") if path.is_file()]
    run(sys.executable, "-m", "build", "--outdir", directory / "dist", source, cwd=directory)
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
    """Run programs that use a replica, the batteries, `oarlock.sync`, `storm` and the commands."""
    run(python, shutil.copy(ROOT / "tests/without_etcd.py", directory), cwd=directory)
    for page in ("docs/guide/library/batteries.md", "docs/guide/library/sync.md"):
        for number, code in enumerate(programs(page)):
            if "Replica(" in code:
                place = directory / f"{Path(page).stem}{number}"
                place.mkdir()
                (place / "program.py").write_text(code)
                run(python, "program.py", cwd=place)
    counter, test, *_ = programs("README.md")
    (directory / "counter.py").write_text(counter)
    (directory / "test_counter.py").write_text(test.replace("seeds=20", "seeds=1"))
    run(python, "-m", "pytest", "-q", "test_counter.py", cwd=directory)


SERVER_TRIAL = """
import asyncio, os, sys
from pathlib import Path
from oarlock.client import Client
from oarlock.server.kv.file.lmdb_env import INITIAL_MAP_BYTES
from oarlock.server.processes import OARLOCK, ProcessCluster
from oarlock.server.restore import restore
from oarlock.server.settings import load_settings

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


def try_server(python: Path, directory: Path) -> None:
    """Run the demo, and a member whose store grows, is defragmented and is restored."""
    (directory / "growing_store.py").write_text(SERVER_TRIAL)
    with tempfile.TemporaryDirectory(dir=directory) as data:
        run(python, "growing_store.py", Path(data), cwd=directory)
    run(python.with_name("oarlock"), "demo", "--check", cwd=directory)


def lowest_versions() -> list[str]:
    """Return a requirement for the lowest allowed version of each dependency."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = [each for extra in EXTRAS for each in project["optional-dependencies"][extra]]
    return [re.split("[,;]", each)[0].replace(">=", "==") for each in (*project["dependencies"], *extras)]


def new_environment(directory: Path) -> Path:
    """Create a virtual environment, and return its interpreter."""
    run(sys.executable, "-m", "venv", "--without-pip", directory, cwd=directory.parent)
    return directory / "bin/python"


def packages_of(python: Path) -> Path:
    return next(python.parent.parent.glob("lib/python*/site-packages"))


def versions_in(packages: Path) -> set[str]:
    return {f"{each.name} {each.version}" for each in distributions(path=[str(packages)])}


def install(python: Path, *arguments: str | Path) -> None:
    options = ("--quiet", "--no-compile")  # Most modules of the dependencies are never imported.
    run(sys.executable, "-m", "pip", "--python", python, "install", *options, *arguments, cwd=python.parent)


def export(commit: str, to: Path) -> Path:
    """Write the files of a commit to a new directory, and return it."""
    archive = to.with_suffix(".zip")
    run("git", "archive", "--output", archive, commit, cwd=ROOT)
    shutil.unpack_archive(archive, to)
    return to


def run_tests(python: Path, *selection: str) -> None:
    """Run some tests, by default the first tier, on what is installed for an interpreter.

    The test tools come from the development environment, which is last on the path. So it hides neither the
    wheel nor its dependencies.
    """
    packages = packages_of(python)
    (packages / "test_tools.pth").write_text(str(DEVELOPMENT_PACKAGES))
    imported = run(python, "-c", "import oarlock; print(oarlock.__file__)", cwd=ROOT)
    if not imported.startswith(str(packages)):
        sys.exit(f"the tests would import {imported.strip()} instead of the wheel")
    ignored = [f"--ignore=tests/{each}" for each in (*INDEPENDENT, *FOREIGN_STUBS)]
    options = ("-q", "-n", "2", "--dist", "worksteal", "-p", "no:cacheprovider")
    selection = selection or ("--tier", "first")
    print(run(python, "-m", "pytest", *options, *selection, *ignored, cwd=ROOT).splitlines()[-1])


def check_newest(wheel: Path, directory: Path, *, is_full: bool) -> None:
    python, trial = new_environment(directory / "newest"), directory / "trial"
    trial.mkdir()
    install(python, wheel, "pytest")
    try_library(python, trial)
    install(python, f"{wheel}[etcd]")
    run(sys.executable, "-m", "pip", "--python", python, "check", cwd=directory)
    print(run(python.with_name("oarlock"), "version", cwd=directory), end="")
    try_server(python, trial)
    if not is_full:
        return
    print(run(sys.executable, ROOT / "benchmarks/cliffs.py", "--python", python, cwd=directory), end="")

    install(python, f"{wheel}[{','.join(EXTRAS)}]")
    newer = versions_in(packages_of(python)) - versions_in(DEVELOPMENT_PACKAGES)
    print("Versions that the development environment lacks:", ", ".join(sorted(newer)) or "none")
    if newer:
        run_tests(python)


def check_lowest(wheel: Path, directory: Path, *, is_full: bool) -> None:
    python = new_environment(directory / "lowest")
    install(python, "--only-binary=:all:", wheel, *lowest_versions())
    try_server(python, directory)
    run_tests(python, "tests/flask", "-m", "not peers and not processes and not lengthy")
    if is_full:
        run_tests(python)


LANES = {"newest": check_newest, "lowest": check_lowest}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--lane", choices=LANES, help="run only this lane")
    parser.add_argument("--full", action="store_true", help="also run the tests and the benchmark for cliffs")
    parser.add_argument("--commit", help="build the wheel from this commit instead of the working tree")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        source = directory / "source"
        wheel = build(export(arguments.commit, source) if arguments.commit else copy_source(source))
        for lane in [arguments.lane] if arguments.lane else LANES:
            LANES[lane](wheel, directory, is_full=arguments.full)


if __name__ == "__main__":
    main()
