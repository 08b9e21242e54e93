"""`SqliteMachine`: a state machine whose state is a SQLite database.

Reading order: `machine` (the application's API), `backend` (what the dispatcher calls), `store` (where the
database lies), `working_copy` (transactions), `connection` (statements and their errors) and `rules` (which
SQL is refused). `capture` copies the database for snapshots, `checksums` reads such a copy, and `schema`
notices an edited schema. `savepoints` and `full_text` make those features replay alike. `statements`,
`migrations`, `resources` and `write_back` are helpers.
"""
