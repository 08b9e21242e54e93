"""A batch that reaches beyond the end of a replay records nothing until the replay is verified."""

from contextlib import closing
from pathlib import Path

import pytest

import oarlock
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.consistency.checksum_files import DIRECTORY, read_checksums
from oarlock.machine import Command
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.values.calls import encode_call


class Till(oarlock.StateMachine):
    total: int = 0

    @oarlock.command
    def add(self, amount: int) -> int:
        self.total += amount
        return self.total


class EditedTill(Till):
    @oarlock.command
    def add(self, amount: int) -> int:
        self.total += 2 * amount
        return self.total


def start(till: Till, data_dir: Path, last: int) -> None:
    commands = [Command(index, 1, encode_call(Till.add, (5,), {})) for index in range(1, last + 1)]
    with closing(CheckedMachine(MachineAdapter(till), data_dir)) as checked:
        checked.apply(commands, last)


def test_refused_code_is_refused_again_at_its_next_start(tmp_path: Path) -> None:
    start(Till(), tmp_path, last=2)
    for _ in range(2):
        with pytest.raises(oarlock.IncompatibleCode, match="another result"):
            start(EditedTill(), tmp_path, last=3)


def test_the_commands_after_a_replay_get_their_date(tmp_path: Path) -> None:
    start(Till(), tmp_path, last=2)
    start(Till(), tmp_path, last=3)
    assert {index for index, _ in read_checksums(tmp_path / DIRECTORY, 0).offsets} == {1, 3}
