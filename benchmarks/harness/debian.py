"""Unpacks packages of other Debian suites into a private directory, without installing anything.

apt runs with its own sources, lists and status file, so it needs no privileges and leaves the system alone.
It uses the mirror from the system's sources, and checks signatures with Debian's keyring.
"""

import os
import re
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path

from oarlock.errors import OarlockError

KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"
_GO_PACKAGE = re.compile(r"^Inst (golang(?:-\S+)?-(?:dev|go|src)) ", re.MULTILINE)
"""Matches Go's toolchain and libraries in the output of a simulated installation."""


def run(*command: str | Path, cwd: Path | None = None, env: Mapping[str, str] | None = None) -> str:
    """Run a command and return its output.

    Raises:
        OarlockError: The command cannot be started, or fails.
    """
    environment = {**os.environ, "LC_ALL": "C", **(env or {})}
    try:
        done = subprocess.run(command, cwd=cwd, env=environment, capture_output=True, text=True, check=False)
    except OSError as error:
        raise OarlockError(f"cannot run {command[0]}: {error.strerror}") from None
    if done.returncode:
        raise OarlockError(f"{command[0]} failed:\n{(done.stderr or done.stdout)[-1500:].rstrip()}")
    return done.stdout


def mirror() -> str:
    """Return the URL of the Debian mirror in the system's apt sources."""
    for line in run("apt-get", "indextargets", "--format", "$(REPO_URI) $(LABEL)").splitlines():
        url, _, label = line.partition(" ")
        if label == "Debian":
            return url
    raise OarlockError("apt knows no Debian mirror; if this system is Debian, run `apt-get update` first")


class Archive:
    """The packages of some Debian suites. If several suites have a package, the newest version wins."""

    def __init__(self, directory: Path, suites: Sequence[str]) -> None:
        self._directory = directory
        self.root = directory / "root"
        """The directory into which packages are unpacked."""
        source = f"[signed-by={KEYRING}] {mirror()}"
        for name in ("lists/partial", "cache/archives/partial", "empty"):
            (directory / name).mkdir(parents=True)
        (directory / "status").touch()
        (directory / "sources.list").write_text(
            "".join(f"{kind} {source} {suite} main\n" for suite in suites for kind in ("deb", "deb-src"))
        )
        (directory / "apt.conf").write_text(f"""
            Dir::Etc::SourceList "{directory}/sources.list";
            Dir::Etc::SourceParts "{directory}/empty";
            Dir::Etc::Preferences "{directory}/preferences";
            Dir::Etc::PreferencesParts "{directory}/empty";
            Dir::State "{directory}";
            Dir::State::Lists "{directory}/lists";
            Dir::State::Status "{directory}/status";
            Dir::Cache "{directory}/cache";
            Dir::Cache::pkgcache "pkgcache.bin";
            Acquire::Languages "none";
            APT::Install-Recommends "false";
            APT::Update::Error-Mode "any";
            #clear APT::Default-Release;
            // These hooks would act on the system's own caches.
            #clear APT::Update::Pre-Invoke;
            #clear APT::Update::Post-Invoke;
            #clear APT::Update::Post-Invoke-Success;
        """)
        self._apt("update")

    def _apt(self, *arguments: str) -> str:
        return run("apt-get", "-c", self._directory / "apt.conf", *arguments, cwd=self._directory)

    def unpack(self, *packages: str) -> None:
        """Unpack `packages`, without their dependencies, into `root`."""
        self._apt("download", *packages)
        for file in self._directory.glob("*.deb"):
            run("dpkg-deb", "--extract", file, self.root)
            file.unlink()

    def unpack_go(self, *libraries: str) -> None:
        """Unpack Go's toolchain, `libraries` and the Go libraries that they depend on."""
        self.unpack(*_GO_PACKAGE.findall(self._apt("--simulate", "install", "golang-go", *libraries)))

    def unpack_source(self, package: str) -> Path:
        """Unpack the upstream source of a binary package, and return its directory."""
        self._apt("source", "--download-only", package)
        target = self._directory / "source"
        target.mkdir()
        tarball = next(file for file in self._directory.glob("*.orig.tar.*") if file.suffix != ".asc")
        run("tar", "--extract", "--file", tarball, "--strip-components=1", "--directory", target)
        return target

    @property
    def go_sources(self) -> Path:
        """The directory in which Go resolves import paths."""
        return self.root / "usr/share/gocode/src"

    def build_go(self, package: str) -> Path:
        """Build a program in `go_sources` with the unpacked toolchain, and return the executable."""
        toolchain, program = self.root / "usr/lib/go", self._directory / "program"
        environment = {
            "GOROOT": str(toolchain),
            "GOPATH": str(self.go_sources.parent),
            "GOCACHE": str(self._directory / "go-cache"),
            "GO111MODULE": "off",
            "GOENV": "off",
            "GOFLAGS": "",
            "CGO_ENABLED": "0",
        }
        run(toolchain / "bin/go", "build", "-o", program, ".", cwd=self.go_sources / package, env=environment)
        return program
