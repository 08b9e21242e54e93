"""A client's side of the named structures: handles, jobs, consumers, transactions and values.

`by_name`, `handles`, `queue_handles` and `channel_handles` have the calls, whose values `values` encodes and
validates. `unknown_fields` keeps track of the values that a client with older classes has read. A client
collects a `transaction` with `step_handles` and `queue_steps`.

`named_job` is a worker's side of a job. A `consumer` holds a `consumer_lease`, chooses among its
`consumer_queues`, and hands out each job as a `delivery`.

`json_values`, `resemblance` and `raw_calls` serve the tools that lack a program's classes.
"""
