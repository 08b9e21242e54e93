"""The state that Oarlock replicates beside the application's.

`sessions` executes a command exactly once. `extensions` holds the feature level, the epoch, the locks
(`lock_table`) and the TTLs of keys. `deadlines`, `timeline` and `cleanup` expire and free any number of keys
in short steps.
"""
