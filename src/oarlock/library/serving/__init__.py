"""The member's side of a call, for callers in its process, for workers and for remote clients.

`frontend` has the parts that all callers share. A command is a ticket (`replies`) that passes `admission`,
with the limits of `overload` and `disk_limit`, and `proposer` batches it. `reads` runs queries, with
`queries` and `slow_queries`. `waits` parks callers until a result changes, with `rounds` and `queue_lists`,
and `feed` records commands for listeners. `routing` says whether another member has to run a call.

`service` is the member's end of the client protocol, on a `connection`, and `retries` holds back repeated
commands. `listener` offers it over TCP, with quotas on its `opened_sessions`.
"""
