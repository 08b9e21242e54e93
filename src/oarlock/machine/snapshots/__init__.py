"""Snapshots and checksums of a `StateMachine`'s state.

`methods` encodes and restores the state, with the class's own methods or with `derived` ones, in the `format`
that is stored. `verification` makes the trial restore. `incremental` and `state_capture` freeze large
batteries for a worker thread, and `state_sums` names the checksums that members compare.
"""
