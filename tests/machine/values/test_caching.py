"""Types can be prepared in any thread, even while another one forks."""

import subprocess
import sys
import threading

import pytest

from oarlock.machine.evolution.stored_types import StoredTypes
from tests.polling import PATIENCE

FORKING = """
import os, signal, threading
from oarlock import decoders
from oarlock.machine.encoding.type_tree import tree_of

entered, forking, forked = threading.Barrier(3), threading.Event(), threading.Event()
os.register_at_fork(before=forking.set)  # The latest hook runs first.

def prepare():
    with decoders._preparing():
        entered.wait()
        forking.wait()
        forked.wait(0.05)

def walk():
    entered.wait()
    forked.wait()
    return []

tree = tree_of(int)
tree.walk = walk
threading.Thread(target=prepare).start()
threading.Thread(target=lambda: tree.records).start()
entered.wait()
if not os.fork():
    signal.alarm(30)
    os._exit(tree_of(str).native(b"\\xa1a") != "a" or tree_of(str).records != [])
forked.set()
assert os.wait()[1] == 0
"""


@pytest.mark.processes
def test_a_child_can_build_decoders_although_it_was_forked_while_other_threads_did() -> None:
    """A client works out a method's signature when it first calls the method, in any thread."""
    subprocess.run([sys.executable, "-c", FORKING], check=True, timeout=60)


def test_a_handle_can_write_while_another_one_works_out_its_types() -> None:
    """Otherwise, a child that is forked at that time inherits a held lock, and hangs in its first write."""
    first, second = StoredTypes(int), StoredTypes(str)
    other = threading.Thread(target=lambda: second.untagged)

    def encode(classes: object) -> bytes:
        other.start()
        other.join(PATIENCE)
        assert not other.is_alive()
        return b""

    first._encoded = encode
    assert first.untagged == b""
