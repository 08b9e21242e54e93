"""Analyzes a program without running it: which code a method reaches, and what that code does.

`reach` finds the functions that a state machine can call, `uses` reads their bytecode, and `contents` looks
into the values that they refer to. `randomness` finds what `__init__` computes anew each time, and `sources`
what makes a command differ between members, also in the `hooks` of its records. Both know the same
`source_names`. `writes` finds what a query may change in place.

Snapshots use this to tell state from settings, and the library to find commands that are not deterministic.
"""
