"""One member for all processes of a machine that use the same data directory: ``Replica(…, shared=True)``.

Only one process can run the member of a data directory. If that were a web server's worker, the member would
exit with the worker, so the member runs in a separate process. The workers are its clients: they speak the
protocol of `oarlock.library.remote`, over a Unix socket that only their user can open.

Reading order: `access` (what a `Replica` uses in a worker), `rendezvous` (finds or starts the member's
process), `process` and `service` (run the member and serve the workers), and `messages` (the greeting).
`type_reference` names a state machine's class, so that the member's process can instantiate it.
"""
