"""`SqliteMachine`: a state machine whose state is a SQLite database.

Reading order: `machine` (the application's API), `backend` (what the dispatcher calls), `store` (where the
database lies), `working_copy` (transactions), `connection` (statements and their errors) and `rules` (which
SQL is refused). The leader runs each of its `calls` in a transaction of `drafts`, `writer` notes the
statements in a `recording`, and `statement_log` replays them on every member. `volatile`, `savepoints`,
`full_text` and `returned_rows` make SQL's features replay alike.

`capture` copies the database for snapshots, and `checksums` reads such a copy. `keeper` and `kept_copy` keep
the database across a clean stop. `schema` notices an edited schema, and `upgrade_checksums` an edited
upgrade. `plain` imports and exports files. The other modules are helpers for these.
"""
