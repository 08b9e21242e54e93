"""The `statements` workload: a real SQLite database whose commands only the leader runs.

`ledgers` is the program, and `members` runs it, with `turns` for the commands that take virtual time.
`workload` adds the clients, whose answers `audit` checks.
"""
