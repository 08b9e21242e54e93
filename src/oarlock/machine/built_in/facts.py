"""`Facts`: what a client may ask any member about its cluster."""

from __future__ import annotations

from oarlock.machine.built_in.extensions import Extensions
from oarlock.machine.declare import StateMachine, query


class Facts(StateMachine):
    """The queries that every member answers, whatever its class is. Their prefix is `BUILT_IN`."""

    def __init__(self, extensions: Extensions) -> None:
        self._extensions = extensions

    @query
    def feature_level(self) -> int:
        """Return the feature level of the cluster."""
        return self._extensions.level
