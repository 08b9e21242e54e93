"""How the background thread learns that a `with` block has ended."""

from contextlib import ExitStack

import pytest

from oarlock.sync.held import Block


class Witness(Block):
    _async_advice, _is_released = "", False

    def _enter(self, method):
        self.method = method

    def _leave(self):
        self.seemed_over = self.method() is None


def use_with(block):
    with block:
        assert block.method() is not None


def use_exit_stack(block):
    with ExitStack() as stack:
        assert stack.enter_context(block).method() is not None


@pytest.mark.parametrize("use", [use_with, use_exit_stack])
def test_a_block_counts_as_over_only_once_its_exit_has_returned(use):
    """Otherwise, the background thread would release the resource too, and one of the two would fail."""
    for _ in range(100):  # The interpreter specializes calls that it has seen often.
        use(block := Witness(None))
        assert not block.seemed_over
        assert block.method() is None
