"""Temporary directories of simulations are always removed."""

from pathlib import Path

import pytest

from oarlock.sim.engine.scratch import ScratchDirectory, remove_abandoned


def test_the_directory_is_removed_after_its_block_even_if_that_failed() -> None:
    names: list[str] = []

    def work() -> None:
        with ScratchDirectory() as name:
            names.append(name)
            (Path(name) / "file").write_text("")
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        work()
    assert not Path(names[0]).exists()


def test_tmpdir_is_honoured(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr("tempfile.tempdir", None)
    with ScratchDirectory() as name:
        assert Path(name).parent == tmp_path


def test_directories_of_killed_processes_are_removed_but_not_those_in_use(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr("tempfile.tempdir", None)
    left = tmp_path / "oarlock-sim-left"
    (left / "n1").mkdir(parents=True)
    with ScratchDirectory() as name:
        remove_abandoned(tmp_path)
        assert left.exists(), "too young to tell"
        remove_abandoned(tmp_path, older_than=0.0)
        assert not left.exists()
        assert Path(name).exists()
