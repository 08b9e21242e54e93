"""`NoState`: the state machine of a `Replica` that is created without one."""

from __future__ import annotations

from oarlock.machine import StateMachine


class NoState(StateMachine):
    """A state machine without commands, for a cluster that only elects a leader, or only has locks."""

    # Only a class with an annotation gets derived snapshots, which bound the log. This attribute is never
    # set, so the snapshots are empty, and a class that the program adds later can load them.
    nothing: None
