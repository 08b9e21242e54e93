"""`Setup`: the settings of the member under test."""

from typing import NamedTuple


class Setup(NamedTuple):
    build: bool = False
    standby: bool = False
    """Whether the other members have another build, so that this one forwards its calls."""
    shared: bool = False
    sqlite: bool = False

    @property
    def has_local_state(self) -> bool:
        return not (self.shared or self.standby)

    def __str__(self) -> str:
        return "+".join(name for name in self._fields if getattr(self, name)) or "plain"


PLAIN = Setup()
PAIRS = (
    PLAIN,
    Setup(build=True),
    Setup(build=True, standby=True, sqlite=True),
    Setup(shared=True, sqlite=True),
    Setup(build=True, shared=True, sqlite=True),
    Setup(build=True, standby=True, shared=True),
)
"""Six of the twelve combinations, in which each value of a setting meets each value of every other."""
