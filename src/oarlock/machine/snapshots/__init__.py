"""Snapshots and checksums of a `StateMachine`'s state.

The `writer` encodes the state in the `format` that is stored, and the `reader` restores it. Both use the
class's own `methods`, or `derived` ones. `verification` judges the trial restore. `state_capture` freezes
large batteries for a worker thread, and `state_sums` names the checksums that members compare.

`large_states` captures a large state in steps. The `census` weighs it and finds its shared objects, `shells`
cuts its large containers out, the `slicer` encodes those into a `sliced_state`, and `slice_check` verifies
each slice.

`initial` provides the fresh instance into which a snapshot is loaded. It makes `copies`, with `stand_ins` for
connections, resets the caches, and keeps their `anchors` in the state. `settings` decides what commands could
change, with `oarlock.machine.analysis`. Where that is unclear, `advice` tells the user what to declare.
"""
