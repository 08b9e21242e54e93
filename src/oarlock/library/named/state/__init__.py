"""The state machine of a ready member. Its methods and its snapshots are a stored format.

`structures` has the methods, with `queue_commands` and `consumer_commands`, and `operations` the decorator
that declares each one. The `registry` holds batteries of opaque bytes (`kinds`, `queue_kind`), whose
`schemas` are stored once. `ordered_keys` is the index for pages.

A member runs the `steps` of a transaction after a `rehearsal`, which also tells whether a write fits into a
budget.

`job_queue` is the battery with a history. The state of consumers is in `consumer_table` and `channels`.
`job_messages`, `job_info` and `summaries` describe what clients and operators get to see.
"""
