"""Detects and repairs a state that differs from what was acknowledged.

`checked_machine` records `checksum_files`, by which `replay_check` verifies a replay. `replica_check`
compares the members by `replica_rules`, and `repair` replaces the state of one that differs.
`deployment_watch`, `new_members` and `same_code` cover the edits that a program has not declared.
`randomness_in_commands` and `blame` refuse commands that are not deterministic. `outside_state` and
`watchdog` report those that use other state, or are slow.
"""
