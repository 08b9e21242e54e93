"""Every implementation of CRC-32C gives the same checksums, and the fastest one is chosen."""

from __future__ import annotations

import os
import random
import shutil
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from oarlock import crc32c

SIZES = (0, 1, 9, crc32c._PIECE_BYTES, crc32c._PIECE_BYTES + 1, 2 * crc32c._PIECE_BYTES, 40_000)


def table_entry(byte):
    for _ in range(8):
        byte = byte >> 1 ^ (0x82F63B78 if byte & 1 else 0)
    return byte


TABLE = [table_entry(byte) for byte in range(256)]


def by_definition(data):
    checksum = 0xFFFFFFFF
    for byte in data:
        checksum = TABLE[(checksum ^ byte) & 0xFF] ^ checksum >> 8
    return checksum ^ 0xFFFFFFFF


@pytest.mark.parametrize("load", [crc32c._choose, crc32c._load_fastcrc])
@pytest.mark.parametrize("size", SIZES)
def test_checksums_match_the_definition(load, size):
    _, value, extend = load()
    assert value(b"123456789") == 0xE3069283
    data = random.Random(size).randbytes(size)
    assert value(data) == by_definition(data)
    assert extend(value(b"before"), data) == by_definition(b"before" + data)


def test_fastcrc_gets_no_piece_for_which_it_would_release_the_gil(monkeypatch):
    from fastcrc import crc32

    sizes, iscsi = [], crc32.iscsi
    monkeypatch.setattr(crc32, "iscsi", lambda data, initial: sizes.append(len(data)) or iscsi(data, initial))
    crc32c._load_fastcrc().value(bytes(100_000))
    assert sum(sizes) == 100_000
    assert max(sizes) < 16 * 1024


def without_googles_extension(packages: Path) -> None:
    """Install google-crc32c as pip does where it finds neither a wheel nor a compiler."""
    [installed] = find_spec("google_crc32c").submodule_search_locations
    shutil.copytree(installed, packages / "google_crc32c", ignore=shutil.ignore_patterns("_crc32c.*"))


def break_fastcrc(packages: Path) -> None:
    (packages / "fastcrc.py").write_text("raise ImportError('DLL load failed')")


def chosen_with(packages: Path) -> tuple[list[str], str]:
    """Return the implementation and whether fastcrc was imported, and the warnings."""
    program = (
        "import sys; from oarlock import crc32c; assert crc32c.value(b'123456789') == 0xE3069283;"
        "print(crc32c.IMPLEMENTATION, 'fastcrc' in sys.modules)"
    )
    environment = os.environ | {"PYTHONPATH": str(packages)}
    done = subprocess.run(
        [sys.executable, "-c", program], env=environment, capture_output=True, text=True, check=True
    )
    return done.stdout.split(), done.stderr


@pytest.mark.processes
def test_fastcrc_is_not_imported_beside_googles_extension(tmp_path):
    assert chosen_with(tmp_path) == (["c", "False"], "")


@pytest.mark.processes
def test_fastcrc_replaces_a_missing_extension_without_a_warning(tmp_path):
    without_googles_extension(tmp_path)
    assert chosen_with(tmp_path) == (["fastcrc", "True"], "")


@pytest.mark.processes
def test_without_either_a_warning_names_the_way_out(tmp_path):
    without_googles_extension(tmp_path)
    break_fastcrc(tmp_path)
    chosen, warnings = chosen_with(tmp_path)
    assert chosen == ["python", "False"]
    assert "(DLL load failed). Run `pip install fastcrc`" in warnings
