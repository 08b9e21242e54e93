"""`oarlock serve` with a bug: it cannot apply a command that contains `POISON`. Runs on any release."""

import os
import struct
import sys

from oarlock.server.kv import store
from oarlock.server.serve import run
from oarlock.server.settings import load_settings

POISON = "poison"

if __name__ == "__main__":
    execute = store.execute

    def execute_with_bug(writer, command):
        if POISON.encode() in bytes(command.data):
            raise struct.error("a number is out of range")  # which a damaged store can raise, too
        return execute(writer, command)

    store.execute = execute_with_bug
    sys.exit(run(load_settings(sys.argv[1:], os.environ)))
