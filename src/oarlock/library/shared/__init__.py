"""Lets all processes on a host that use one data directory share a member: ``Replica(…, shared=True)``.

Only one process can run the member of a data directory. The member runs in a dedicated process, so that it
survives the exit of any web server worker. The workers are clients of the member's process: they speak the
protocol of `oarlock.library.remote`, over a Unix socket that only their user can open.

Reading order: `access` (what a `Replica` uses in a worker), `loop_channel` and `loop_commands` (calls on the
worker's own loop), `rendezvous` (finds or starts the member's process), `process` and `service` (run the
member and serve the workers), `messages` (the handshake), and `readers` (the member's processes for heavy
queries on SQLite).
"""
