"""Several threads may use a type for the first time at once, without a crash of the process."""

import subprocess
import sys

import pytest

PROGRAM = """
import sys, threading
import msgspec
from oarlock import decoders

name = sys.argv[1]
content = getattr(msgspec, name).encode({"inner": {"number": 5}})
decode = getattr(decoders, f"{name}_decoder")
begun, other = threading.Event(), threading.Event()

def number():
    '''Evaluated while the first thread prepares `Outer`.'''
    begun.set()
    other.wait(0.2)
    return int

class Inner(msgspec.Struct):
    number: "number()"

class Outer(msgspec.Struct):
    inner: Inner

def second():
    begun.wait()
    answers.append(decode(Outer).decode(content))
    other.set()

answers = []
thread = threading.Thread(target=second)
thread.start()
answers.append(decode(Outer).decode(content))
thread.join()
assert answers == [Outer(Inner(5))] * 2
"""


@pytest.mark.processes
@pytest.mark.parametrize("name", ["json", "msgpack"])
def test_two_threads_use_a_type_for_the_first_time(name: str) -> None:
    done = subprocess.run([sys.executable, "-c", PROGRAM, name], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")
