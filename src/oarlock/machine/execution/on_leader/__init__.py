"""On a database, only the leader runs a command, and the log carries its statements and its outcome.

1. The leader runs commands and upgrades on the state after its whole log (`oarlock.library.sequencing`).
2. An entry has the call, the statements that wrote, and the outcome (`oarlock.machine.backends.entries`).
3. Applying runs the statements, without any condition (`applying`). Retries, expired sessions, versions and
   void calls are decided before a command runs (`executor`).
4. Nobody sees a transaction before its entry is committed. The leader rolls it back, and applies the entry
   like any member. It logs a failure, too, because a deposed leader may have refused a call on old data.

Raft's log matching then guarantees that every member runs the statements on the state from which they came.

Reading order: `executor`, `applying` (with the class `OnLeader`), `signatures` and `operator_sql`.
"""
