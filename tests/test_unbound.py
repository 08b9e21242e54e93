"""A callback that nobody has bound fails when it is called."""

import pytest

from oarlock.errors import InvariantViolated
from oarlock.unbound import unbound


def test_an_unbound_callback_fails_with_its_name_whatever_its_arguments() -> None:
    callback = unbound("Part.on_event")
    with pytest.raises(InvariantViolated, match=r"Part\.on_event was called before it was bound"):
        callback(1, reason="any")
