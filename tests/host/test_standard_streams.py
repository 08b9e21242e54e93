import subprocess
import sys

import pytest

SCRIPT = """
import os, sys
from oarlock.host.standard_streams import fill_standard_streams
fill_standard_streams()
print("printed")
print("complaint", file=sys.stderr)
assert sys.stdin.read() == ""
opened = os.open("/dev/zero", os.O_RDONLY)
assert opened > 2, opened
assert all(os.get_inheritable(number) for number in range(3))
"""


@pytest.mark.processes
def test_no_other_file_takes_the_number_of_a_missing_standard_stream():
    for closed in ("<&-", ">&-", "2>&-", "<&- >&- 2>&-"):
        done = subprocess.run(
            ["sh", "-c", f'exec "$0" -c "$1" {closed}', sys.executable, SCRIPT],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
        )
        assert done.returncode == 0, (closed, done)
        assert done.stdout == ("" if ">&-" in closed.split() else "printed\n")
        assert done.stderr == ("" if "2>&-" in closed.split() else "complaint\n")
