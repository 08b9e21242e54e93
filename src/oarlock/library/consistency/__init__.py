"""Detects and repairs a state that differs from what was acknowledged.

`checked_machine` verifies a replay against `checksum_files`, and `replay` does so offline. `replica_check`
compares the members by `replica_rules`, and `repair` replaces the state of one that differs. `peer_code`
tracks the members' classes, and `code_rules` says what follows from them. `watchdog` reports slow commands.
"""
