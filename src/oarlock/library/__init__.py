"""The library: replicates a state machine inside the processes of an application.

`replica` and `remote` have the entry points, `Replica` and `connect`. Both offer the calls of `handle`,
`requests` and `session`, and the `recipes`. These calls reach a member through the interface in `access`:
`member` runs one in this process, `shared` in a process of its own, and `remote` finds one over the network.
`consistency` checks a member's state. A remote client imports neither `member` nor `consistency`.
"""
