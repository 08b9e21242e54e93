"""`SqliteMachine`: a state machine whose state is a SQLite database.

Reading order: `machine` (the application's API), `backend` (what the dispatcher calls), `store` (where the
database lies), `working_copy` (transactions), `connection` (statements and their errors), `statements` (what
a statement does), `templates` (t-strings) and `rules` (which SQL is refused). The other modules, by job:

- **Commands.** The leader runs each of its `calls` in a transaction of `drafts`, and `writer` notes the
  statements in a `recording`, or a large one in a `spool`. `epilogues`, `deferred_keys` and `written_tables`
  end a command, and `interrupter` ends a slow one. `statement_log` replays it on every member.
- **An operator's statements** run through `operator_sql`, as a query or as a command.
- **Hooks in other libraries** find their command through `commands`. `other_databases` refuses its writes
  elsewhere.
- **Equal replays.** `volatile`, `clock_guards`, `savepoints`, `full_text` and `returned_rows` make SQL's
  features give the same rows on all members. `portability` finds what may differ between versions of SQLite,
  which is all but the `equal_functions`.
- **Reading beside commands.** `pin` keeps one state for a slow query, `capture` copies it for a snapshot, and
  `checksums` reads such a copy. `outside` reads the database from another process.
- **Upgrades.** `migrations` keeps the tables sound. `schema` notices an edited schema, which `table_facts`
  describes, and `upgrade_checksums` notices an edited upgrade.
- **Stops and starts.** `keeper` and `kept_copy` keep the database across a clean stop, and `file_check`
  verifies it afterwards.
- **The file.** `space` and `rebuild` give free pages back, `damage` and `write_back` notice errors of the
  disk, and `resources` closes and deletes. `plain` imports and exports ordinary SQLite files.
- **Without the application's class,** `stand_in` applies the logged statements.
"""
