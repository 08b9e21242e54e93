"""The tutorial works as written, with an installed wheel, on separate hosts."""

import os
import shutil
import signal
import subprocess
import sys
import sysconfig
import venv
from contextlib import suppress
from pathlib import Path

import pytest

from tests.test_docs import ROOT
from tests.transport.test_ack_timeout import NAMESPACES


def install_wheel(directory: Path) -> Path:
    """Install a new wheel in an environment that borrows our dependencies, and return its `bin`."""
    source, environment = directory / "source", directory / "env"
    shutil.copytree(ROOT / "src", source / "src", ignore=shutil.ignore_patterns("__pycache__", "*.egg-info"))
    for name in ("pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, source)
    subprocess.run([sys.executable, "-m", "build", "-wn", source], check=True, stdout=subprocess.DEVNULL)
    venv.create(environment, symlinks=True)
    python = environment / "bin/python"
    install = ["install", "-q", "--no-index", "--no-deps", "--no-compile", *source.glob("dist/*.whl")]
    subprocess.run([sys.executable, "-m", "pip", "--python", python, *install], check=True)
    [packages] = environment.glob("lib/*/site-packages")
    (packages / "dependencies.pth").write_text(sysconfig.get_path("purelib"))
    found = subprocess.check_output([python, "-Ic", "import oarlock; print(oarlock.__file__)"], text=True)
    assert found.startswith(str(packages))
    return python.parent


@pytest.mark.peers
@pytest.mark.processes
@pytest.mark.timeout(900)
@pytest.mark.lengthy
def test_the_tutorial_loses_nothing_on_separate_hosts(tmp_path: Path) -> None:
    bridge = (*NAMESPACES, "--mount", "ip", "link", "add", "lan", "type", "bridge")
    if not shutil.which("unshare") or subprocess.run(bridge, capture_output=True).returncode:
        pytest.skip("takes iproute2, and the right to make network namespaces")
    environment = {"PATH": f"{install_wheel(tmp_path)}:{os.environ['PATH']}", "LANG": "C.UTF-8"}
    command = (*NAMESPACES, "--mount", "python", "-u", Path(__file__).with_name("tutorial.py"))
    (home := tmp_path / "home").mkdir()
    with subprocess.Popen(command, cwd=home, env=environment, start_new_session=True) as reader:
        try:
            code = reader.wait(800)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(reader.pid, signal.SIGKILL)
    assert code == 0, "".join(f"\n{log.name}:\n{log.read_text()[-2000:]}" for log in home.glob("*.log"))
