"""The invariants of every simulation, such as Raft's safety properties and linearizability.

`checkers` dispatches each event to `archive`, `clock`, `logs`, `machines`, `durability` and `reads`.
`history` records what clients observed, and checks it for linearizability. `large_command` checks liveness on
slow links.
"""
