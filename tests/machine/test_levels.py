"""The source refers to a feature level only by the name of a rule."""

import re
from pathlib import Path

import pytest

import oarlock
from oarlock.machine.levels import LEVEL, RELEASES, Since
from oarlock.machine.snapshots.format import LEVEL_FORMATS

RULES = {name: level for name, level in vars(Since).items() if name.isupper()}
_COMPARISON = r" (?:[<>]=?|[=!]=) "
BARE_LEVEL = re.compile(
    rf"level(?:\([^()]*\))?\)?{_COMPARISON}\d|\b\d{_COMPARISON}[\w.]*level\b"
    r"|\b(?:needs_level|encode_enable|enable)\(\d|\blevel=\d"
)


@pytest.mark.parametrize(
    ("line", "is_bare"),
    [
        ("if self.extensions.level < 3:", True),
        ("if 2 <= extensions.level:", True),
        ("known = await self._common_level() > 1", True),
        ("is_new = self.snapshot_level == 3", True),
        ("@needs_level(3)", True),
        ("@operation(DictKind, level=3)", True),
        ("if level < Since.TAGS <= self.extensions.level:", False),
    ],
)
def test_a_bare_level_is_recognized(line: str, is_bare: bool) -> None:
    assert bool(BARE_LEVEL.search(line)) == is_bare


def test_no_level_is_compared_with_a_bare_number() -> None:
    found = [
        f"{path}: {line.strip()}"
        for path in Path(oarlock.__file__).parent.rglob("*.py")
        for line in path.read_text().splitlines()
        if ("level" in line or "enable(" in line) and BARE_LEVEL.search(line)
    ]
    assert not found, "name the rule in oarlock.machine.levels.Since"


def test_each_level_has_rules_a_release_and_a_snapshot_format() -> None:
    assert {*RULES.values()} == RELEASES.keys() == LEVEL_FORMATS.keys() == {*range(1, LEVEL + 1)}


def test_the_released_levels_keep_their_snapshot_formats() -> None:
    assert {1: 3, 2: 4, 3: 5}.items() <= LEVEL_FORMATS.items()
