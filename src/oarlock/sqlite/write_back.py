"""`WriteBack`: notices that the operating system could not write a working copy to its disk.

The kernel may then drop the changed pages, and later read their old content, which looks valid to SQLite.
Only fsync reports this: once, and reliably only on a descriptor that was open at the time.
"""

import os
import sys
import threading
from contextlib import suppress
from io import FileIO
from pathlib import Path
from typing import Self

from oarlock.host.durability import sync
from oarlock.host.files import FileHeld, open_binary, read_range


class WriteBack:
    """Keeps files open until its last `with` block ends, because a capture can outlive its working copy.

    A block has to enclose its connections: closing any descriptor of a file drops SQLite's locks on it.

    On Windows, it opens a file only for a moment. An open descriptor would learn nothing more there, and
    SQLite would wait for it whenever it deletes its WAL.
    """

    def __init__(self) -> None:
        self._files: list[FileIO] = []
        self._paths: list[Path] = []
        """Used instead of `_files` on Windows, where no file stays open."""
        self._users: list[None] = []
        """An item for each block. A counter would need a lock, which the garbage collector cannot take."""
        self._syncing = threading.Lock()
        self._error: OSError | None = None

    def __enter__(self) -> Self:
        self._users.append(None)
        return self

    def __exit__(self, *_: object) -> None:
        self._users.pop()
        if not self._users:
            for file in self._files:
                file.close()

    def watch(self, path: Path) -> None:
        if sys.platform == "win32":
            self._paths.append(path)
        else:
            self._files.append(FileIO(path, "r+"))

    def read(self, offset: int, size: int) -> bytes:
        """Read from the file that was watched first, without a descriptor that would have to be closed."""
        if self._paths:
            return read_range(self._paths[0], offset, size)
        with self._syncing:
            self._files[0].seek(offset)
            return self._files[0].read(size)

    def check(self) -> None:
        """Raise `OSError` if any write has been lost so far. Blocks."""
        with self._syncing:
            if self._error is not None:
                raise self._error
            try:
                for file in self._files:
                    os.fsync(file.fileno())
                for path in self._paths:
                    # SQLite deletes its WAL with the last connection, and a held file is no lost write.
                    with suppress(FileNotFoundError, FileHeld), open_binary(path, "r+b") as opened:
                        sync(opened.fileno())
            except OSError as error:
                self._error = error
                raise
