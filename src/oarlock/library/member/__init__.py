"""A library member: what runs in the process that has the log and the state.

`local` starts and stops the member, `assembly` puts it on a `Node`, and `components` connects the rest.
`safeguards` runs its checks.
`admission` validates commands, `retries` holds back repeated ones, `proposer` batches the others, and
`features` logs what has to precede them. `reads` runs queries, and `waits` parks callers until a result
changes. `reachability` notices silent peers. `service` is the member's end of the client protocol, and
`listener` offers it over TCP, with quotas on its `opened_sessions`.
"""
