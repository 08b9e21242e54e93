"""The state backends of the dispatcher: `objects` for a `StateMachine`, and `bytes` for a `Machine`.

That of a `SqliteMachine` uses files, and so is in `oarlock.sqlite`. `entries` has the log entries that carry
its statements. `query_changes` keeps queries from changing a state of objects.
"""
