"""The client's side of the protocol, without I/O: no sockets, threads, event loop or clock.

A *driver* supplies those. `oarlock.library.remote.link` is the driver for asyncio, and
`oarlock.library.remote.lane` the one for blocking calls. Coroutines here only await their driver, so they
need no event loop if the driver blocks instead of suspending them.

Reading order: `conversation` (one connection: frames, and when to stop waiting), `seen` (what a client
remembers), `caller` (requests and sessions), `failover` (the verdict on a handshake, and the choice of a
member) and `survey` (whether all endpoints serve one cluster). `oarlock.library.exactly_once` has the retries
of a command.
"""
