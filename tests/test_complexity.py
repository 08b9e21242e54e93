"""The limit on cyclomatic complexity that `make lint` enforces."""

import subprocess
import sys
from pathlib import Path
from textwrap import indent

import pytest

SCRIPT = Path(__file__).resolve().parent.parent / "scripts" / "check_complexity.py"


def check(directory: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, SCRIPT, directory], capture_output=True, text=True, timeout=60)


@pytest.mark.processes
@pytest.mark.parametrize(
    "outer",
    [(), ("class A:",), ("def outer():",), ("class A:", "class B:"), ("def outer():", "class A:")],
    ids=" ".join,
)
def test_a_function_above_the_limit_fails_wherever_it_is(outer: tuple[str, ...], tmp_path: Path) -> None:
    def check_with(complexity: int) -> subprocess.CompletedProcess[str]:
        source = f"async def decide(x):\n    return {' and '.join(['x'] * complexity)}\n"
        for line in reversed(outer):
            source = f"{line}\n{indent(source, '    ')}"
        (tmp_path / "package" / "module.py").write_text(source)
        return check(tmp_path)

    (tmp_path / "package").mkdir()
    assert check_with(20).returncode == 0
    failed = check_with(21)
    assert failed.returncode == 1
    assert f"module.py:{len(outer) + 1}: decide has a complexity of 21" in failed.stderr


@pytest.mark.processes
def test_a_directory_that_was_moved_fails(tmp_path: Path) -> None:
    assert "has no Python files" in check(tmp_path / "moved").stderr
