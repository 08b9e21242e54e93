"""Copy the files of a running member, as SIGKILL would leave them."""

import shutil
from pathlib import Path

from tests.polling import insist


def copy_running(source: Path, target: Path) -> None:
    """Copy a directory, and start over if the member's threads add, rename or remove a file meanwhile."""

    def copy() -> None:
        shutil.rmtree(target, ignore_errors=True)
        files = set(source.rglob("*"))
        try:
            shutil.copytree(source, target)
        except shutil.Error as error:
            raise AssertionError(error) from error
        assert set(source.rglob("*")) == files

    insist(copy)
