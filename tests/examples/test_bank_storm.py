"""The example bank passes the storm, and a bank that creates money fails it."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.settings import scaled, seed_or

BANK = Path(__file__).resolve().parent.parent.parent / "examples" / "test_bank_storm.py"


def run(file: Path) -> subprocess.CompletedProcess[str]:
    """Run pytest as a user does, without the configuration of this project."""
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "--rootdir", str(file.parent)]
    return subprocess.run(
        [*command, file.name], cwd=file.parent, capture_output=True, text=True, timeout=280, check=False
    )


@pytest.mark.lengthy
@pytest.mark.processes
def test_the_bank_keeps_its_money(tmp_path: Path) -> None:
    file = tmp_path / BANK.name
    file.write_text(
        BANK.read_text().replace("seeds=5", f"seeds={scaled(1, nightly=5)}, first_seed={seed_or(1)}")
    )
    done = run(file)
    assert "1 passed" in done.stdout, done.stdout + done.stderr


@pytest.mark.processes
def test_a_bank_that_creates_money_fails_with_the_command(tmp_path: Path) -> None:
    file = tmp_path / BANK.name
    broken = BANK.read_text().replace("self.accounts[giver] -= amount", "self.accounts[giver] -= amount // 2")
    assert broken != BANK.read_text()
    file.write_text(broken.replace("seeds=5", "seeds=[7]"))
    done = run(file)
    assert "1 failed" in done.stdout
    assert "the check does not hold after command" in done.stdout
    assert ", transfer(" in done.stdout
