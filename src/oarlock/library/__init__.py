"""The library: replicates a state machine inside the processes of an application.

`replica` and `remote` have the entry points, `Replica` and `connect`. Both offer the calls of `handle`,
`requests` and `session`, and the `recipes`. These calls reach a member through the interface in `access`:
`member` runs one in this process, `shared` in a process of its own, and `remote` finds one over the network.

`member` connects the parts of a member, which have a package for each job: `versions`, `builds`,
`consistency`, `past`, `backup`, `serving` and `deployment`. None of these imports a later one, and a remote
client imports none at all. The modules beside them are what several packages share, such as the format of
`backups`.
"""
