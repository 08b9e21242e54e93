"""Structures by name, for programs without a class of their own.

`structures` is the state machine of a ready member, with `queue_commands`, on top of the `registry`. That
holds batteries of opaque bytes (`kinds`, `queue_kind`), whose `schemas` are stored once. `operations` has the
decorator that declares each method. `by_name`, `handles` and `queue_handles` have the calls of a client,
which `values` encodes and validates. `unknown_fields` keeps track of the values that a client with older
classes has read.

A client collects a `transaction` with `step_handles` and `queue_steps`. A member runs its `steps` after a
`rehearsal`, which also tells whether a write fits into a budget. `ordered_keys` is the index for pages.

`job_queue` is the battery with a history, and `named_job` a worker's side of it. `consumer` is the client of
`consumer_commands`, whose state is in `consumer_table` and `channels`. It holds a `consumer_lease`, chooses
among its `consumer_queues`, and hands out each job as a `delivery`.
"""
