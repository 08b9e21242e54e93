"""One member for all processes of a machine that use the same data directory: ``Replica(…, shared=True)``.

Only one process can run the member of a data directory. If this were a worker of a web server, the member
would end with the worker. So the member runs in a process of its own. The workers are its clients, over a
Unix socket that only their user can open::

    worker ── access ── link ──┐
    worker ── access ── link ──┼── SOCKET ── service ── LocalAccess ── the cluster
    worker ── access ── link ──┘

Reading order: `access` (what a `Replica` uses in a worker), `link` (keeps the worker connected), `rendezvous`
(finds the member's process, or starts it), `process` and `service` (run the member and answer the workers),
and `messages` (what they send to each other). `type_reference` describes a state machine, so that the
member's process can build it. `methods` has its commands and queries by name, `failures` passes on
exceptions, and `state_guard` raises an error if a worker reads the state machine's attributes, because it
does not have the state.
"""
