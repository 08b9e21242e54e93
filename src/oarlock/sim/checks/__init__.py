"""Checks of what must hold in every simulation, such as Raft's guarantees and linearizability.

`checkers` passes each event to `clock`, `logs`, `machines`, `durability` and `reads`. `history` records what
clients saw, and decides whether it is linearizable.
"""
