"""`oarlock serve` with a disk that hangs while a file exists: `hang.NAME` next to the data directory."""

import os
import sys

from oarlock.server.serve import run
from oarlock.server.settings import load_settings
from oarlock.storage.files import UnsyncedFiles
from oarlock.testing.hanging_files import HangingFiles

if __name__ == "__main__":
    settings = load_settings(sys.argv[1:], os.environ)
    switch = settings.data_dir.parent / f"hang.{settings.name}"
    # Unsynced, because the real disk may hang, too: only the test decides when.
    sys.exit(run(settings, HangingFiles(UnsyncedFiles(), switch)))
