"""Applies a member's log again, offline: to get an earlier state, or to try new code.

`replay` has the public function, and `past` computes a state from the snapshots, the log and the archive.
`points` finds the index that a user means, with `typed_times` and `dates`. `repeated_calls` runs the calls of
a database again, and `randomness_watch` notices whether code uses randomness meanwhile.
"""
