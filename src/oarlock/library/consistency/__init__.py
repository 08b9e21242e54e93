"""Detects and repairs a state that differs from what was acknowledged.

`checked_machine` verifies a replay against `checksum_files`, and `replay` does so offline. `replica_check`
compares the members, and `repair` replaces the state of one that differs. `watchdog` reports slow commands.
"""
