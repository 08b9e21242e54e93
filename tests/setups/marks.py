"""The usual reasons for which a test runs in fewer setups."""

import pytest

plain_only = pytest.mark.not_with("build", "shared", "sqlite")
"""The settings have no bearing on what the test checks, or it chooses them itself."""
in_process = pytest.mark.not_with("shared")
"""The test patches or inspects its member, reads its log messages, or has a class that cannot be imported."""
executes = pytest.mark.not_with("standby")
"""The member under test has to lead, to be the only one, or to have the state."""
local_state = pytest.mark.not_with("shared", "standby")
"""Both `in_process` and `executes`, as for `peek` and `leadership`."""
